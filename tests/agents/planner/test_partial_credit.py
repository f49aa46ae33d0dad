"""The planner plays to win where an early defeat pays, and keeps partial credit elsewhere."""

from contextlib import closing

import pytest

from pz_agents.planner.partial_credit import pays_for_early_defeat
from pz_agents.planner.replay import Episode
from pz_agents.planner.trainer import PlannerTrainer
from pz_agents.training.run import settings_of

LADDER = """
from pz_envs import Outcome, TextEnv
class Ladder(TextEnv):
    def _start(self, seed, options):
        self.rung = -1
        return self._advance("climb")
    def _advance(self, command):
        self.rung += command == "climb"
        paid = 0.9 if command == "jump" else float(self.rung == 4)
        text = f"You are at the {['foot', 'first', 'middle', 'last', 'top'][self.rung]}."
        return Outcome(text, paid, paid, paid > 0, paid == 1, True, ("climb", "jump"))
"""


def ended(turns, reward, won=False):
    return Episode("", [], [], ["a"] * turns, [0] * (turns - 1) + [reward], [], True, won)


@pytest.mark.parametrize(
    ("defeat", "wins", "expected"),
    [
        ((3, 0.5), 1, True),
        ((3, 0.5), 0, False),
        ((6, 0.5), 1, False),
        ((3, 0), 1, False),
        ((3, 2), 1, False),
    ],
)
def test_credit_deceives_if_it_comes_sooner_than_a_better_win(defeat, wins, expected):
    assert pays_for_early_defeat([ended(6, 1, True)] * wins + [ended(*defeat)] * 8) == expected


@pytest.mark.parametrize("drops", [True, False])
def test_it_climbs_only_without_the_credit_also_after_a_resume(drops, tmp_path, seed, expect):
    (tmp_path / "game.py").write_text(LADDER)
    values = {"algorithm": "planner", "env": f"{tmp_path}/game.py:Ladder", "width": 8, "layers": 1}
    tuning = {"drop_partial_credit": drops, "kept_graph": False, "policy_loss": 0}
    # The first step must find a win, which chance does once in 16 episodes.
    values |= {"warm_start": "none", "tuning": tuning, "episodes_per_step": 128, "seed": seed}
    settings, saved = settings_of(values), None
    for step in (1, 2, 3):
        with closing(PlannerTrainer(settings, tmp_path, saved)) as trainer:
            trainer.collect(step)
            trainer.learn(step)
            trainer.save(saved := tmp_path / str(step))
            (played,) = trainer.play_held_out([0])
    expect(played.score, ">=", 1 if drops else 0.9)
    assert played.success == drops
    assert any(0.9 in episode.rewards for episode in trainer.planner.episodes) != drops
