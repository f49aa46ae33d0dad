"""A credit rule's own values, tokens that were not sampled, and scoring with the policy."""

import contextlib
import copy
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from pz_agents.algorithms import load_algorithm, ppo
from pz_agents.algorithms.context import CreditContext
from pz_agents.algorithms.losses import Loss, imitation_loss
from pz_agents.algorithms.rows import rows_of
from pz_agents.errors import AlgorithmError
from pz_agents.learner.packing import pack_rows, unpack_rows
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.collector import Player
from pz_agents.rollout.store import decode, encode
from pz_agents.training.run import settings_of

EXAMPLES = Path(__file__).parents[3] / "examples"
PREFIX = f"{EXAMPLES}/expert_prefix.py:PREFIX"
SELF_DISTILL = f"{EXAMPLES}/self_distill.py:SELF_DISTILL"
SMALL = {"groups_per_step": 3, "group_size": 2, "max_turns": 4, "max_new_tokens": 5}


@pytest.fixture(scope="module")
def micro(micro, tmp_path_factory):
    """The one-layer model, with room for a whole conversation."""
    folder = shutil.copytree(micro, tmp_path_factory.mktemp("roomy") / "model")
    for name in ("config.json", "tokenizer_config.json"):
        (folder / name).write_text((folder / name).read_text().replace(": 128", ": 512"))
    return folder


def play(micro, loss=None, **changes):
    """Return a batch of episodes, the learner of the model that played them, and a context."""
    values = {"env": "pz/NumberLine-v0", "model": str(micro), "precision": "float32", **SMALL}
    settings = settings_of({"preset": "none", "steps": 1, **values, **changes}, __name__)
    with contextlib.closing(Player(settings)) as player:
        episodes = [decode(encode(item)) for item in player.play(1)]
    learner = PolicyUpdater(player.policy.network, settings, loss)
    return episodes, learner, CreditContext(1, None, lambda: player.policy, learner.score_rows)


def score(network, ids):
    """Return the log-prob [L] of each token from one plain pass, 0 for the first."""
    ids = torch.as_tensor(np.asarray(ids)).long()
    log_probs = network(ids[None]).logits[0, :-1].log_softmax(-1)
    return torch.nn.functional.pad(log_probs.gather(1, ids[1:, None])[:, 0], (1, 0))


def read_gradient(network):
    gradient = torch.cat([p.grad.flatten() for p in network.parameters() if p.grad is not None])
    network.zero_grad()
    return gradient


def assert_same_gradient(learner, step, expected_loss):
    network = copy.deepcopy(learner.module)
    expected_loss(network).backward()
    expected = read_gradient(network)
    learner.accumulate(step)
    assert (read_gradient(learner.module) - expected).norm() < 1e-4 * expected.norm()


@pytest.mark.parametrize("choose", [False, True, "whole"])
def test_log_probs_are_those_of_the_sampler(micro, choose):
    episodes, _, context = play(micro, choose=choose, temperature=0.7, template="brief")
    for item, turns in zip(episodes, context.log_probs(episodes), strict=True):
        for step, log_probs in zip(item.steps, turns, strict=True):
            np.testing.assert_allclose(log_probs, step.sample.log_probs, atol=1e-4)


def test_hint_ends_the_last_message(micro):
    episodes, learner, context = play(micro, template="compact")
    model, item = context.model, episodes[0]
    (turns,) = context.log_probs([item], lambda item, turn: f"\nTry {turn}")
    for turn, step in enumerate(item.steps):
        message = f"{step.observation}\n1 -\n2 +"
        assert np.array_equal(
            model.render([{"role": "user", "content": message}]), step.sample.prompt_ids
        )
        prompt = model.render([{"role": "user", "content": f"{message}\nTry {turn}"}])
        expected = score(learner.module, [*prompt, *step.sample.token_ids])[len(prompt) :]
        np.testing.assert_allclose(turns[turn], expected.detach(), atol=1e-4)


def test_hint_is_cut_at_the_context(micro):
    episodes, _, context = play(micro, template="compact")
    long, longer = (context.log_probs(episodes[:1], lambda *_, n=n: "x " * n) for n in (500, 900))
    np.testing.assert_array_equal(long[0][0], longer[0][0])


def test_self_distillation_has_its_gradient_in_a_second_update(micro):
    options = {"weight": 1.0, "clip_low": 0.01, "clip_high": 0.01}
    episodes, learner, context = play(
        micro, algorithm=SELF_DISTILL, options=options, iterations=2, learning_rate=0.01
    )
    episodes = [replace(item, reward=float(item.attempt)) for item in episodes]
    algorithm = load_algorithm(SELF_DISTILL)
    rows = algorithm.credit(episodes, algorithm.defaults, context).rows
    step = learner.step_rows(rows)
    learner.take_one(step)
    clipped = []

    def expected_loss(network):
        terms = []
        for row in rows:
            now = score(network, row.ids)[row.mask]
            old, advantages, teacher = (
                torch.from_numpy(values[row.mask])
                for values in (row.log_probs, row.advantages, row.extra["teacher"])
            )
            ratios = (now - old).exp()
            clipped.append(bool(((ratios - 1).abs() > 0.01).any()))
            policy = -torch.minimum(ratios * advantages, ratios.clamp(0.99, 1.01) * advantages)
            terms.append(policy - torch.sigmoid(5 * (teacher - now)).detach() * now)
        return torch.cat(terms).mean()

    assert_same_gradient(learner, step, expected_loss)
    assert any(clipped)


@pytest.mark.parametrize("correction", ["none", "token_truncate"])
def test_quotes_have_no_ratio(micro, correction):
    episodes, learner, _ = play(micro, algorithm=PREFIX, correction=correction)
    rows = [row for item in episodes for row in rows_of(item, 1.0)]
    assert any(row.quoted is not None for row in rows)

    def expected_loss(network):
        return -torch.cat([score(network, row.ids)[row.mask] for row in rows]).mean()

    assert_same_gradient(learner, learner.step_rows(rows), expected_loss)


@pytest.mark.parametrize("imitate", ["quotes", "observations"])
@pytest.mark.parametrize("template", ["brief", "compact"])
def test_imitated_tokens_have_their_own_mean(micro, imitate, template):
    def loss(tokens):
        return Loss(imitation_loss(tokens), {})

    episodes, learner, _ = play(
        micro, loss, algorithm=PREFIX, template=template, max_tokens_per_microbatch=64
    )
    rows = [row for item in episodes for row in rows_of(item, 1.0, imitate=imitate)]
    imitating = [row for row in rows if row.imitated is not None]

    def expected_loss(network):
        return -torch.cat([score(network, row.ids)[row.imitated] for row in imitating]).mean()

    step = learner.unpack(learner.pack(learner.step_rows(rows)))  # as a learner rank gets it
    assert_same_gradient(learner, step, expected_loss)


def test_observations_are_what_follows_each_reply(micro):
    episodes, _, context = play(micro, template="brief", max_turns=2)
    (row,) = rows_of(episodes[0], 0.0, imitate="observations")
    assert episodes[0].steps[1].observation in context.model.decode(row.ids[row.imitated])
    assert not row.imitated[: row.prompt_length].any()
    assert (row.imitated | row.mask)[row.prompt_length :].all()


@pytest.mark.parametrize("imitate", [(), ("quotes", "observations")])
def test_unsampled_tokens_stay_out_of_the_samplers_metrics(micro, imitate):
    episodes, learner, _ = play(micro, algorithm=PREFIX, learning_rate=1e-12)
    rows = [row for item in episodes for row in rows_of(item, 1.0, imitate=imitate)]
    sampled = [
        row if row.quoted is None else replace(row, mask=row.mask & ~row.quoted) for row in rows
    ]
    sampled = [replace(row, imitated=None, quoted=None) for row in sampled if row.mask.any()]
    mixed, plain = (
        learner.step_metrics(learner.take(learner.step_rows(r))) for r in (rows, sampled)
    )
    assert mixed["tokens"] > plain["tokens"] == sum(item.sampled_tokens for item in episodes)
    assert mixed["entropy"] == pytest.approx(plain["entropy"])
    assert mixed["engine_gap"] < 1e-4


def test_rows_keep_their_values_when_packed_or_cut(micro):
    episodes, learner, _ = play(micro, template="brief")
    turns = [np.arange(len(step.sample.token_ids)) + 1 for step in episodes[0].steps]
    rows = [*rows_of(episodes[0], turns, extra={"own": turns}), *rows_of(episodes[1], 1.0)]
    np.testing.assert_array_equal(rows[0].extra["own"], rows[0].advantages)
    assert rows[0].advantages[rows[0].mask][0] == 1
    unpacked, _ = unpack_rows(pack_rows(rows))
    np.testing.assert_array_equal(unpacked[0].extra["own"], rows[0].extra["own"])
    step = learner.step_rows(rows)
    learner.cut(step, rows[0].prompt_length + 1)
    assert step.rows[0].extra["own"][-1] == 1
    assert not step.rows[-1].extra["own"].any()


PLANNER = """
from pz_agents.models import GenerateRequest
from pz_agents.prompting import ZeroShot

class Planner(ZeroShot):
    def act(self, turns):
        prompt = self.model.render([{"role": "user", "content": "Plan."}])
        self.model.generate([GenerateRequest(prompt, 3, turn.seed) for turn in turns])
        return super().act(turns)
"""


def test_command_is_trained_beside_other_calls(micro, tmp_path):
    (tmp_path / "planner.py").write_text(PLANNER)
    agent = f"{tmp_path}/planner.py:Planner"
    episodes, _, context = play(micro, agent=agent, choose="whole", template="brief", max_turns=2)
    item = next(item for item in episodes if len(item.steps) == 2)
    assert all(step.sample.choices and len(step.other_samples) == 1 for step in item.steps)
    rows = rows_of(item, 0.0, imitate="observations")
    (imitated,) = (row.ids[row.imitated] for row in rows if row.imitated is not None)
    assert context.model.decode(imitated).count("Target") == 1


def test_critic_takes_a_step_of_imitation_alone(micro):
    episodes, _, _ = play(micro, algorithm=PREFIX, max_turns=1)
    rows = [row for item in episodes for row in rows_of(item, 1.0, imitate="quotes")]
    rows = [row for row in rows if not row.mask.any()]
    estimate = ppo.estimate(rows, [row.advantages for row in rows], {}, ppo.PPO.defaults)
    assert estimate.rows == rows != []


def test_values_must_fit_the_turns(micro):
    item = play(micro)[0][0]
    with pytest.raises(AlgorithmError, match=r"`own` of episode .* turn 0 has \d+ tokens, and 99"):
        rows_of(item, 0.0, extra={"own": [np.zeros(99) for _ in item.steps]})
    with pytest.raises(AlgorithmError, match="allowed are"):
        rows_of(item, 0.0, imitate="expert")
