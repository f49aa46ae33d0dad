"""The preset `tasks`: relations, the search, and the trust that the world model earns."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from pz_agents.acting.collector import Played
from pz_agents.acting.policy_files import load_weights
from pz_agents.acting.root_prior import ActionScores
from pz_agents.baselines.lookahead.relations import PastTurn, describe_commands, describe_state
from pz_agents.baselines.lookahead.trust import Trust
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.unizero.agent import load_unizero
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.policy_files import make_world_model
from pz_agents.unizero.replay_files import read_episodes
from pz_agents.unizero.settings import LatentSettings
from pz_envs.errors import ConfigError
from tests.support.errands import ERRANDS, Errands
from tests.support.written_out import written_out

pytestmark = pytest.mark.timeout(280)


def settings(preset="tasks", **changes):
    values = {
        "env": ERRANDS,
        "steps": 6,
        "max_turns": 6,
        "replay_ratio": 0.3,
        "network": {"embed": 32, "buckets": 512},
        "learner": {"learning_rate": 5e-3, "target_rate": 0.1},
        "replay": {"horizon": 2},
    }
    return written_out(LatentSettings, {"preset": preset, **values, **changes})


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tasks")
    train(settings(), folder)
    return folder


class FixedPrior:
    """Gives every state the same scores."""

    settings = SimpleNamespace(history=0, reasoning=False)

    def __init__(self, *scores):
        self.scores = np.array(scores, float)

    def score_actions(self, moments):
        return [ActionScores(self.scores) for _ in moments]


def at_the_shelf(given, policy=None, **kwargs):
    """Return an actor's choice behind the door, and the index of the command that wins."""
    model, texts = make_world_model(given)
    if policy:
        load_weights(model, policy)
    actor = make_method(given).actor(model.eval(), texts, slots=1, explore=False, **kwargs)
    env = Errands()
    first = actor.position(0, *env.reset(seed=12345), None)
    observation, *_, info = env.step("open door")
    position = actor.position(0, observation, info, first.commands[1])
    [choice] = actor.choose([position], [np.random.default_rng(0)])
    right = position.prior_input.commands.index(f"take {info['task_id']}")
    return choice, position.commands.index(choice.command), right


def test_a_command_is_described_by_relations_that_hold_for_other_objects():
    def relations(wanted, other):
        commands = (f"take {wanted} 1", f"take {other} 2")
        return describe_commands(f"Put a {wanted} away.", "A desk.", commands, [])

    wanted, other = relations("mug", "pen")
    assert [wanted, other] == relations("äpfel", "книга")
    assert (wanted[0], other[0]) == ("take _ GOAL _", "take _ _ _")


def test_the_episode_and_the_observation_change_a_description():
    commands, page = (
        ("click[b1]", "click[b2]", "+"),
        "[b1] a red hat\n" + "- x " * 30 + "[b2] a cap",
    )
    fresh = describe_commands("Buy red hat", page, commands, [])
    assert "click _ _ context 2" in fresh[0]
    assert "click _ _ context 0" in fresh[1]
    assert fresh[2][0] == "+ _"
    past = [PastTurn(commands[0], fresh[0], commands)]
    again = describe_commands("Buy red hat", page, commands, past)
    assert {"played 1", "here True", "loop"} <= set(again[0]) - set(again[1])
    assert describe_state("Any text", again, past) == (
        "can + _",
        "can click _ _",
        "did click _ _ 1",
        "did click _ _ context 2",
        "did click _ _ rank 0",
    )
    assert describe_commands("Buy red hat", page, commands, past * 3)[0].count("loop") == 3


def test_a_phrase_of_the_instruction_has_a_shape_of_its_own():
    commands = ("click[x-large]", "click[large]", "click[dark red]", "click[red dark]")
    described = describe_commands("Size: x-large, colour: dark red.", "", commands, [])
    shapes = ["click QUOTE", "click _ _", "click QUOTE", "click _ GOAL GOAL"]
    assert [features[0] for features in described] == shapes


def test_a_state_tells_the_kind_of_task_and_reads_only_a_board_as_it_is():
    def state(instruction, observation, command):
        described = describe_commands(instruction, observation, (command,), [])
        return describe_state(observation, described, [])

    one = state("Put a mug away.", "A desk.", "take mug 1")
    assert one == state("Put a pen away.", "A shelf.", "take pen 2")
    assert one != state("Put two mug away.", "A desk.", "take mug 1")
    assert state("", "# @#", "left") != state("", "#@ #", "left")


def test_an_untrained_model_plays_the_prior_and_keeps_every_command_possible():
    given = settings(root={"llm_prior_weight": 0.9})
    choice, played, _ = at_the_shelf(given, prior=FixedPrior(-90, -3, -2.999, -90))
    assert played == 2
    assert choice.policy == pytest.approx([0.025, 0.475, 0.475, 0.025], abs=1e-3)


def test_the_hand_rule_adds_to_the_prior():
    given = settings(tasks={"goal_bonus": 2.0})
    _, played, right = at_the_shelf(given, prior=FixedPrior(-1, -2, -2, -2), alone=True)
    assert played == right
    _, played, _ = at_the_shelf(given, prior=FixedPrior(1, -2, -2, -2), alone=True)
    assert played == 0


def test_it_wins_tasks_that_it_has_never_seen(run, tmp_path, seed, expect):
    if seed:
        train(settings(seed=seed), run := tmp_path)
    lines = read_metrics(run / "metrics.jsonl")
    expect(lines[0]["success"], "<", 0.6)
    expect(lines[-1]["evaluator_step/success"], ">=", 1.0)
    assert (lines[0]["collector_iter/trust"], lines[-1]["collector_iter/trust"] > 0) == (0, True)
    assert next(read_episodes(run))["commands"][0] == ["wait", "open door"]


@pytest.mark.quick
def test_without_search_the_same_network_learns_too(tmp_path, seed, expect):
    train(settings("tasks,no-search", steps=4, seed=seed), tmp_path)
    last = read_metrics(tmp_path / "metrics.jsonl")[-1]
    assert last["collector_iter/searched_nodes_mean"] == 0
    expect(last["evaluator_step/success"], ">=", 1.0)


def test_an_imagined_win_is_worth_its_reward_and_nothing_more(run):
    choice, played, right = at_the_shelf(settings(), run / "policy")
    assert played == right
    assert choice.value == pytest.approx(1.0, abs=0.15)


def test_the_search_goes_deeper_only_behind_a_likely_command_that_keeps_the_list(run):
    def nodes(depth, *scores):
        given = settings(tasks={"depth": depth}, root={"mode": "replace"})
        choice, _, _ = at_the_shelf(given, run / "policy", prior=FixedPrior(*scores))
        return choice.statistics["searched_nodes"]

    waits, takes = (0, -50, -50, -50), (-50, 0, 0, 0)
    assert [nodes(1, *waits), nodes(2, *waits), nodes(2, *takes)] == [1, 2, 1]


def test_the_search_moves_the_policy_by_a_bounded_gain(run):
    def log_policy(**tasks):
        choice, _, right = at_the_shelf(settings(tasks=tasks), run / "policy")
        return np.log(choice.policy), right

    (plain, right), (searched, _) = log_policy(depth=0), log_policy(max_gain=0.5)
    gains = searched - plain
    assert gains.argmax() == right
    assert 0.4 < np.ptp(gains) <= 1.0 + 1e-6


def episodes(wins, losses, *, foresees):
    rewards = [1.0] * wins + [0.0] * losses
    return [
        Played(
            rewards=(0.0, reward),
            values=(foresees * reward / 2, foresees * reward),
        )
        for reward in rewards
    ]


@pytest.mark.parametrize(
    ("wins", "foresees", "level", "can_teach"),
    [(60, 1, 1.0, True), (36, 1, 1.0, False), (60, 0, 0.0, False), (60, -1, 0.0, False)],
)
def test_trust_needs_good_predictions_and_teaching_needs_progress(wins, foresees, level, can_teach):
    trust = Trust(discount=0.5)
    trust.observe([*episodes(16, 16, foresees=0), Played(error="lost")])
    assert (trust.nats_per_value(0.1), trust.can_teach()) == (0.0, False)
    trust.observe(episodes(wins, 64 - wins, foresees=foresees))
    assert (trust.level, trust.can_teach()) == (pytest.approx(level), can_teach)
    assert trust.can_teach(has_begun=True) == bool(level)


def test_settings_of_the_tree_search_are_refused(run):
    with pytest.raises(ConfigError, match="`search` has no effect with `tasks`"):
        settings(search={"simulations": 3})
    with pytest.raises(ConfigError, match="`frontier` has no effect with `tasks`"):
        settings("frontier,no-search")
    with pytest.raises(ConfigError, match="leave `simulations` out"):
        load_unizero(folder=str(run), simulations=4)
