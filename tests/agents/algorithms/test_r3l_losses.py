"""R3L's options `retry_losses` and `train_win_reports`, and the figures on retries."""

from dataclasses import replace

import pytest
from doors import SavedDoors, kinds, mind, options_of, play, report

from pz_agents.algorithms import r3l
from pz_agents.llm_rl.episode_metrics import episode_metrics
from pz_agents.models import load_model
from pz_agents.prompting import ZeroShot
from pz_agents.training.metrics import step_line

RETRYING = {"retry_losses": True, "fill_groups": True}


class ListedDoors(SavedDoors):
    def _start(self, seed, options):
        return replace(super()._start(seed, options), admissible_commands=("left", "right"))

    def _advance(self, command):
        return replace(super()._advance(command), admissible_commands=("left", "right"))


def figures_of(played):
    return r3l.credit(list(played.values()), options_of()).stats


@pytest.mark.slow
@pytest.mark.parametrize("model", ["mini", "tiny"])
def test_report_on_a_loss_is_readable(model):
    agent = ZeroShot(load_model(model), choose=True, temperature=3.0)
    figures = figures_of(play(make_env=ListedDoors, agent=agent, turns=3, options=RETRYING))
    assert figures["reflection_failures"] == 0
    assert (figures["lost_attempts"], figures["retries_per_loss"]) == (4, 1)


@pytest.mark.parametrize("game", [ListedDoors, SavedDoors])
def test_unreadable_report_gets_a_retry_and_is_not_trained(game):
    played = play(mind(reflection="?"), game, options=RETRYING)
    assert kinds(played) == {"base": 4, "reflection": 4, "retry": 4}
    figures = figures_of(played)
    assert (figures["retries_per_loss"], figures["reflection_failures"]) == (1, 4)
    assert figures["meta_rows"] == 0


@pytest.mark.slow
def test_report_on_a_free_reply_is_readable():
    agent = ZeroShot(load_model("mini-math"), max_new_tokens=8)
    figures = figures_of(play(agent=agent, turns=1, options=RETRYING))
    assert (figures["reflection_failures"], figures["retries_per_loss"]) == (0, 1)


def test_reports_on_wins_can_stay_untrained():
    options = {"train_win_reports": False}
    winner = mind(reflection=report(outcome="success"), wrong_at=9)
    assert figures_of(play(winner, options=options))["meta_rows"] == 0
    assert figures_of(play(options=options))["meta_rows"] == 8


def test_copy_of_a_retry_is_no_episode():
    metrics = episode_metrics(list(play().values()), 0)
    assert (metrics["episodes"], metrics["played_turns"]) == (8, 4 * 4 + 4 * 2)


def test_step_line_shows_retries():
    line = step_line({**figures_of(play()), "seconds": 1.0})
    assert "retries/loss 1.00 improve 1.00" in line
