"""Players are compared in the tasks that both have played."""

import json

import pytest

from pz_agents.acting.collector import Played
from pz_agents.acting.comparison import Comparison
from pz_agents.acting.reward_scales import RewardScales

UNIT = RewardScales([1.0])


def compare(**rewards):
    """Return the comparison of players with these rewards, task by task."""
    comparison = Comparison(rewards)
    for player, row in rewards.items():
        played = [Played(rewards=(reward,), env_seed=seed) for seed, reward in enumerate(row)]
        comparison.add(player, 0, played)
    return comparison


@pytest.mark.parametrize(("win", "lead"), [((-0.5, 0.25), 0.75), ((0.0, -0.25), -0.25)])
def test_lead_counts_a_wins_prize(win, lead):
    comparison = Comparison("ab")
    comparison.add("a", 0, [Played(rewards=(0.0,))])
    comparison.add("b", 0, [Played(rewards=win, success=True)])
    assert comparison.find_leads("b", over="a", scales=UNIT) == [lead]


def test_pair_of_format_9_keeps_its_bonus():
    comparison = Comparison("ab")
    stored = {"prior": {"0/0": [0, 0.0, False]}, "search": {"0/0": [0, -0.25, True]}}
    comparison.load_pair(stored, "a", "b")
    assert comparison.find_leads("b", over="a", scales=UNIT) == [0.75]


def test_lead_has_only_shared_tasks():
    comparison = compare(a=[2, 4, 0], b=[4, 3])
    assert comparison.find_leads("b", over="a") == [0.5, -0.25]  # of the largest return
    assert comparison.list_unplayed("b", 0, range(4)) == [2, 3]


@pytest.mark.parametrize(
    ("options", "leader"),
    [({}, "c"), ({"z": 2.0}, "a"), ({"min_lead": 0.5}, "c"), ({"min_lead": 0.8}, "a")],
)
def test_leader_needs_a_clear_lead(options, leader):
    comparison = compare(a=[0, 0, 0, 0], b=[1, 1, 0, 0], c=[1, 1, 1, 0])  # z is 1.41 and 1.73
    assert comparison.leader(ties_to="a", **options) == leader


@pytest.mark.parametrize("player", "ab")
def test_tie_goes_to_the_named_player(player):
    assert compare(a=[1, 0], b=[0, 1]).leader(ties_to=player) == player


def test_pair_survives_json():
    comparison, resumed = compare(a=[1, 0], b=[0.5]), Comparison("ab")
    resumed.load_pair(json.loads(json.dumps(comparison.pair_state("a", "b"))), "a", "b")
    assert (resumed["a"], resumed["b"]) == (comparison["a"], comparison["b"])
