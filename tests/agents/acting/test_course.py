"""The rule that ends a search."""

import json
from types import SimpleNamespace

import pytest

from pz_agents.acting.collector import Played
from pz_agents.acting.comparison import Outcome
from pz_agents.acting.course import SearchCourse
from pz_agents.acting.root_prior import PriorInput
from pz_agents.migrate import upgrade_warm_start_phase
from pz_agents.training.stopping import TASKS

POSITION = SimpleNamespace(prior_input=PriorInput("A room.", "", ("go",)))


def play(wins, count):
    outcomes = [n < round(wins * count) for n in range(count)]
    return [Played((POSITION,), rewards=(float(won),), success=won, won=won) for won in outcomes]


def follow(curve, **facts):
    """Return the step at which a run with these win rates ends, and why."""
    course = SearchCourse(1)
    for step, wins in enumerate(curve, 1):
        episodes, _ = course.record([play(wins, 32)])
        validated = play(wins, TASKS)
        course.add_validation([episode.won for episode in validated])
        playing = {str(n): Outcome(0, one.rewards[0], one.won) for n, one in enumerate(validated)}
        if stop := course.find_stop(episodes, playing, **facts):
            return step, stop
    return None


def test_run_ends_once_validation_is_won():
    assert follow([0.2, 0.9, 1.0]) == (3, ("solved", "it wins all 48 validation tasks"))


def test_memorized_wins_solve_nothing():
    assert follow([1.0] * 5, is_memorized=True) is None


def test_rising_curve_never_ends_a_run():
    assert follow([0.2 + 0.003 * step for step in range(200)]) is None


@pytest.mark.parametrize("facts", [{}, {"plays_alone": True, "warm_start_wins": 0.75}])
def test_plateau_needs_more_steps_the_more_is_lost(facts):
    step, stop = follow([0.75] * 200, **facts)
    assert (step, stop.reason) == (50, "plateau")
    assert "the last 25 steps" in stop.text
    assert "wins 36 of 48" in stop.text
    assert follow([0.25] * 200)[0] == 80


def test_stop_survives_a_checkpoint():
    course, resumed = SearchCourse(1), SearchCourse(1)
    _, course.stop = follow([1.0])
    resumed.load_state(json.loads(json.dumps(course.state())))
    assert resumed.stop.reason == "solved"


@pytest.mark.parametrize("has_ended", [True, False])
def test_search_of_format_13_keeps_its_end_and_its_trend(has_ended):
    progress = {"is_learning": False, "has_search_ended": has_ended, "returns": [[1]], "wins": []}
    state = upgrade_warm_start_phase({"progress": progress, "scales": []}, 1)
    course = SearchCourse(1)
    course.load_state(state)
    assert (state["progress"], course.training.returns) == ({"is_learning": False}, [[1]])
    assert bool(course.stop) == has_ended
