"""The formulas of `root.mode=improve`, by hand."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from pz_agents.algorithms.targets import ReplyTarget
from pz_agents.learner.command_imitation import Imitation, _improve
from pz_agents.learner.packing import pack_rows, unpack_rows
from pz_agents.models.hidden_states import HiddenStates
from pz_agents.priors.hidden_states import pool_states
from pz_agents.priors.training.rows import make_reply_row
from pz_agents.priors.training.targets import ReplyExample
from pz_agents.priorzero.heads.features import read_features
from pz_agents.priorzero.heads.regression import CrossValidatedRidge, fit_ridge, gae, trusted_slope
from pz_agents.unizero.root import RootInput, SearchOutput, Trust, make_root_policy
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.encoders import HiddenStateEncoder
from pz_agents.worldmodel.texts import StateText
from tests.support.written_out import written_out

IMPROVE = {"mode": "improve", "llm_prior_weight": 1.0}
PRIOR = np.array([0.8, 0.2])
ROOT = RootInput(
    PRIOR[::-1],
    0.0,
    np.log(PRIOR),
    np.zeros(2),
    False,
    repeats=np.zeros(2),
    advantages=np.array([0, 0.3]),
)
SEARCH = SearchOutput(PRIOR, np.array([5.0, 5.0]), np.array([0, 0.6]), PRIOR, 0)


def settings(root=IMPROVE):
    return written_out(LatentSettings, env="pz/NumberLine-v0", root=root, loop_penalty=2.0)


def select(**changes):
    return make_root_policy(settings()).select(
        replace(ROOT, **changes), SEARCH, np.random.default_rng(0)
    )


def test_root_without_trust_is_the_prior():
    selection = select()
    assert selection.policy_target == pytest.approx(PRIOR)
    assert (selection.played, selection.reason) == (0, "")


@pytest.mark.parametrize(
    ("changes", "term"),
    [
        ({"trust": Trust(head=1.0)}, "advantage head"),
        ({"trust": Trust(tree=0.5)}, "tree"),
        ({"repeats": np.array([1.0, 0.0])}, "loop penalty"),
    ],
)
def test_root_names_the_term_that_overrules(changes, term):
    selection = select(**changes)
    first, second = selection.policy_target
    assert second / first == pytest.approx(np.exp(2) / 4)
    assert (selection.played, selection.reason) == (1, f"prior -1.4, {term} +2.0 nats")


def test_training_draws_with_half_the_advantage():
    first, second = select(trust=Trust(head=1.0), explore=True).behaviour
    assert second / first == pytest.approx(np.e / 4)


def test_prior_rules_out_no_command():
    assert select(scores=np.array([0, -np.inf])).policy_target[1] == pytest.approx(1e-4, rel=1e-3)


def test_unizero_guard_breaks_ties_and_leaves_loops():
    policy, root = make_root_policy(settings({})), replace(ROOT, scores=None)
    rng, tie = np.random.default_rng(0), SEARCH._replace(prior=np.full(2, 0.5))
    assert {policy.select(root, tie, rng).played for _ in range(20)} == {0, 1}
    sure = tie._replace(visits=np.array([10.0, 0.0]))
    played = [
        policy.select(replace(root, repeats=np.array([n, 0])), sure, rng).played for n in (0, 2)
    ]
    assert played == [0, 1]


def test_gae_stops_at_an_episodes_end():
    rewards, values = np.array([0.0, 1.0, 0.0]), np.array([0.1, 0.4, 0.3])
    assert gae(rewards, values, np.array([0, 0, 1]), 0.5, 0.5) == pytest.approx([0.25, 0.6, -0.3])


def test_trust_counts_episodes_and_not_turns():
    forecasts = np.ones(16)
    assert trusted_slope(forecasts, forecasts / 2, np.arange(16)) == pytest.approx(0.5 * 0.75)
    assert trusted_slope(forecasts, forecasts / 2, np.arange(16) // 4) == 0
    assert trusted_slope(forecasts, -forecasts, np.arange(16)) == 0


def test_value_does_not_see_its_own_episode():
    rows, targets = np.eye(10, dtype=np.float32), np.arange(10.0)
    assert CrossValidatedRidge(rows, np.arange(10), 0.01).predict(targets) == pytest.approx(4.5)


def test_long_list_is_pooled_like_its_parts():
    rng = np.random.default_rng(0)
    log_probs = list(-rng.random((600, 3), np.float32))
    tokens = rng.normal(size=(1200, 3, 8)).astype(np.float32)
    whole = pool_states(HiddenStates(log_probs, tokens[0, 0], tokens))
    end = pool_states(HiddenStates(log_probs[500:], tokens[0, 0], tokens[1000:]))
    np.testing.assert_allclose(whole.commands[500:], end.commands, atol=1e-5)


def test_head_fits_a_width_of_4096():
    rng = np.random.default_rng(0)
    is_good, direction = rng.random(200) < 0.5, rng.normal(size=4096)
    tokens = (rng.normal(size=(200, 3, 4096)) + is_good[:, None, None] * direction).astype(
        np.float32
    )
    hidden = pool_states(HiddenStates([np.zeros(2, np.float32)] * 200, tokens[0, 0], tokens))
    root = RootInput(np.ones(200), 0.0, None, np.zeros(200), False, repeats=np.zeros(200))
    state = StateText("", (), "", hidden)
    rows = read_features(HiddenStateEncoder(128), state, [""] * 200, [], root, settings()).commands
    rows -= rows.mean(0)
    assert rows.shape == (200, 5 * 128 + 5)
    assert (
        (rows[100:] @ fit_ridge(rows[:100], is_good[:100] - 0.5, 3.0) > 0) == is_good[100:]
    ).all()


@pytest.mark.parametrize(
    ("is_listed", "probability", "ratio"), [(True, 0.75, 1.2), (False, 0.3, 0.6)]
)
def test_reply_loss_after_the_way_to_a_rank(is_listed, probability, ratio):
    parts = np.array([[1, 0], [2, 0], np.log([0.5, 0.5])], np.float32)
    target = ReplyTarget(*parts, np.array(is_listed))
    example = ReplyExample(np.array([1]), [np.array([2]), np.array([3])], 0, target)
    rows, _ = unpack_rows(pack_rows([make_reply_row(example, has_kl=False)]))
    terms = _improve(rows, torch.tensor([0.3, 0.1]).log(), Imitation(1, "sum", 1, 1, 0.2), 1)
    assert float(terms["sft_loss"]) == pytest.approx(-np.log(probability))
    assert float(terms["rft_loss"]) == pytest.approx(-2 * ratio)
