"""Exploration in games whose facts must be looked up at a cost."""

from contextlib import closing
from pathlib import Path

import pytest

from pz_agents.planner.looks import find_looks
from pz_agents.planner.replay import Episode
from pz_agents.planner.trainer import GuidedPlannerTrainer
from pz_agents.training.run import settings_of

CLINIC = Path(__file__).parents[3] / "benchmarks/games/clinic.py:Clinic"
ALL = ("test", "swap", "start", "wait")


def test_look_neither_changes_the_list_nor_ends_the_game():
    def episode(commands, lists, **end):
        return Episode("", [""] * len(lists), lists, commands, [0.0] * len(commands), **end)

    swapped = episode(["swap", "test", "swap", "wait"], [ALL] * 3 + [ALL[::2], ()], terminated=True)
    started = episode(["wait", "start"], [ALL, ALL, ()], terminated=True)
    failed = episode(["start", "test"], [ALL] * 3)
    assert find_looks([swapped, started, failed]) == {"test", "wait"}


@pytest.mark.slow
@pytest.mark.parametrize("is_on", [True, False])
def test_some_episodes_begin_with_looks(is_on, tmp_path):
    values = {"algorithm": "planner", "env": str(CLINIC), "warm_start": {"steps": 0}}
    values |= {"width": 8, "layers": 1, "updates": 1, "episodes_per_step": 120}
    settings = settings_of(values | {"tuning": {"ignore_losses": is_on}})
    with closing(GuidedPlannerTrainer(settings, tmp_path, None)) as trainer:
        trainer.collect(1)
        trainer.learn(1)
        trainer.collect(2)
        (actor,) = trainer._explorers
    looks = {"examine patient", "read chart", "wash hands"}
    assert actor.looks == (looks if is_on else set())
    looking = [
        play.episode.commands
        for play in actor.finished
        if not (play.exploration.is_by_scores or play.exploration.is_random)
    ]
    assert all(commands[0] in looks for commands in looking)
    assert any(set(commands[:3]) == looks for commands in looking) == is_on
