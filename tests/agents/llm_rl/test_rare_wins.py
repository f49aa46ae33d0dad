"""`replay_wins`, and the rule that ends a language model's run."""

from types import SimpleNamespace

import numpy as np
import pytest

from pz_agents.algorithms.rows import TrainRow
from pz_agents.llm_rl.course import ROUND, RoundCourse
from pz_agents.llm_rl.win_replay import WinReplay
from pz_agents.training.stopping import TASKS


def play(share, count, step=0, reward=1.0):
    wins = [n < round(share * count) for n in range(count)]
    return [
        SimpleNamespace(key=f"{step}/{n}", kind="base", status="ok", success=w, reward=reward * w)
        for n, w in enumerate(wins)
    ]


def make_row(episode, advantage):
    mask, turns = np.array([False, True]), np.array([-1, 0], np.int32)
    ids, zeros = np.array([3, 4], np.int32), np.zeros(2, np.float32)
    return TrainRow(ids, mask, zeros, turns, turns, zeros + advantage * mask, episode.key, "group")


def fill(steps, advantage=0.75):
    replay = WinReplay(4, seed=0)
    for step in range(steps):
        episodes = play(0.25, 4, step)
        replay.add(episodes, [make_row(episode, advantage) for episode in episodes])
    return replay


def test_only_wins_are_replayed_and_without_a_ratio():
    [row] = fill(1).draw(2, play(0, 4))
    assert (row.trajectory_id, row.advantages.tolist()) == ("0/0", [0, 0.75])
    assert row.quoted.tolist() == row.mask.tolist()


def test_win_that_the_reward_punishes_is_not_replayed():
    assert fill(3, advantage=-0.75).draw(4, play(0, 4)) == []


def test_replay_ends_once_half_of_the_episodes_are_won():
    assert len(fill(9).draw(10, play(0.25, 4))) == 2
    assert fill(9).draw(10, play(0.5, 4)) == []


def test_old_wins_give_way():
    replay = fill(20)
    drawn = {row.trajectory_id for step in range(200) for row in replay.draw(step, play(0, 4))}
    assert drawn == {f"{step}/0" for step in range(4, 20)}


@pytest.mark.parametrize("steps", [0, 9])
def test_wins_survive_a_checkpoint(steps, tmp_path):
    def describe(replay):
        names = "ids", "mask", "advantages", "turns", "quoted", "trajectory_id", "group_id"
        rows = replay.draw(10, play(0, 4))
        return [[np.asarray(getattr(row, name)).tolist() for name in names] for row in rows]

    fill(steps).save(tmp_path / "wins.npz")
    resumed = WinReplay(4, seed=0)
    resumed.load(tmp_path / "wins.npz")
    assert describe(resumed) == describe(fill(steps))


def follow(curve, validate=lambda share: play(share, TASKS)):
    """Return the step at which a run with these win rates ends; it is resumed at every step."""
    course = RoundCourse(1)
    for step, share in enumerate(curve, 1):
        course.record(play(share, 64))
        if step % ROUND == 0:
            course.end_round(validate(share))
        state, course = course.state(), RoundCourse(1)
        course.load_state(state)
        if course.stop:
            return step, course.stop
    return None


def test_run_ends_once_validation_is_won():
    assert follow([0.5] * 15 + [1.0] * 50) == (20, ("solved", "it wins all 48 validation tasks"))


def test_unequal_wins_go_on_while_training_gains():
    def validate(_):
        return play(1, TASKS // 2) + play(1, TASKS // 2, reward=0.9)

    assert follow(np.linspace(0.2, 1, 100), validate) is None


def test_rising_curve_never_ends_a_run():
    assert follow(np.linspace(0.2, 0.6, 300)) is None


def test_slow_start_is_not_stopped():
    assert follow([0.03] * 20 + [0.01] * 100 + [0.1] * 20) is None


def test_plateau_is_named_with_its_span():
    step, stop = follow([0.75] * 300)
    assert (step, stop.reason) == (140, "plateau")
    assert "the last 70 steps" in stop.text
    assert "wins 36 of 48" in stop.text
