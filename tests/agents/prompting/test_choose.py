"""Choosing among the admissible commands: the sampler, the store and the learner agree."""

import json
from dataclasses import replace

import numpy as np
import pytest
import torch

from pz_agents.algorithms.losses import token_log_probs
from pz_agents.algorithms.rows import rows_of
from pz_agents.errors import ModelError
from pz_agents.learner import policy
from pz_agents.models import load_model
from pz_agents.models._choices import allowed_along
from pz_agents.models._cpu import learning
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot
from pz_agents.prompting._rescoring import rescore
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.rollout.programs import single
from pz_agents.rollout.store import decode, encode
from pz_agents.training.run import settings_of, train
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome, TextEnv

pytestmark = pytest.mark.timeout(180)

COMMANDS = ("go", "go north", "go south", "take the lamp")


class Hall(TextEnv):
    """Three turns; the second lists no commands."""

    family = "hall"

    def _start(self, seed, options):
        self._task_id, self._max_score, self._instruction, self.turn = "hall", 1.0, "Go.", 0
        return Outcome("A hall.", 0.0, admissible_commands=COMMANDS)

    def _advance(self, command):
        self.turn += 1
        commands = None if self.turn == 1 else COMMANDS
        return Outcome("On.", 0.0, terminated=self.turn == 3, admissible_commands=commands)


@pytest.fixture(scope="module")
def model():
    return load_model("tiny")


def play(model, temperature=1.0, template="brief", count=6, choose=True):
    agent = ZeroShot(model, temperature, max_new_tokens=3, template=template, choose=choose)
    context = RolloutContext(agent, lambda _: Hall(), Limits(turns=3), 0, group_size=count)
    return sorted(single(context, [Task("hall", 0, "g")]), key=lambda item: item.key)


def test_the_allowed_tokens_are_the_children_in_the_trie():
    allowed = allowed_along(((5, 9), (5, 6, 9), (2, 9)), np.array([5, 6, 9]))
    assert [ids.tolist() for ids in allowed] == [[2, 5], [6, 9], [9]]


@pytest.mark.parametrize(
    ("template", "form"), [("brief", "{}"), ("compact", "<action>{}</action>")]
)
def test_replies_are_whole_commands_and_free_where_none_are_listed(model, template, form):
    for item in play(model, template=template):
        first, free, _ = item.steps
        listed = {step.action for step in item.steps if step.admissible_commands}
        assert listed <= {form.format(command) for command in COMMANDS}
        assert (first.sample.finish, free.sample.allowed) == ("stop", ())
        assert len(free.sample.token_ids) <= 3


@pytest.mark.parametrize("choose", [True, "whole"])
def test_the_commands_probabilities_add_up_to_1(model, choose):
    played = play(model, 50.0, count=40, choose=choose)
    found = {item.steps[0].action: item.steps[0].sample for item in played}
    assert found.keys() == set(COMMANDS)
    samples = rescore(model, [*found.values()])
    assert sum(np.exp(sample.log_probs.sum()) for sample in samples) == pytest.approx(1, abs=1e-5)


@pytest.mark.parametrize(("packed", "logits"), [(False, 2**24), (True, 2**24), (False, 2000)])
def test_the_learner_has_the_samplers_log_probs_after_store_and_transport(
    model, packed, logits, monkeypatch
):
    monkeypatch.setattr("pz_agents.models.network.architecture.LOGITS", logits)
    stored = [decode(encode(item)) for item in play(model, 2.0)]
    rows = [row for n, item in enumerate(stored) for row in rows_of(item, 1.0, first_turn=n % 3)]
    rows, _ = policy.unpack_rows(policy.pack_rows(rows))
    batch = policy.micro_batch(rows, np.arange(len(rows))[::-1].copy(), [0] * len(rows))
    with torch.no_grad():
        own, entropy = policy.log_probs_of(model.network, batch, 2.0, packed=packed)
    torch.testing.assert_close(own[batch.mask], batch.log_probs[batch.mask], atol=2e-3, rtol=0)
    forced = (batch.allowed >= 0).sum(-1) == 1
    assert forced.any()
    assert not entropy[forced].any()


def test_only_allowed_tokens_get_gradient_also_from_the_entropy():
    logits = torch.tensor([[0.0, 1.0, 2.0, 3.0]] * 2, requires_grad=True)
    allowed = torch.tensor([[1, 2, -1], [-1, -1, -1]])
    chosen, entropy = token_log_probs(
        logits, torch.tensor([1, 1]), 1.0, entropy_gradient=True, allowed=allowed
    )
    expected = [1 - np.logaddexp(1, 2), 1 - np.logaddexp.reduce([0.0, 1, 2, 3])]
    assert chosen.tolist() == pytest.approx(expected)
    (chosen + entropy).sum().backward()
    assert logits.grad.isfinite().all()
    assert (logits.grad != 0).tolist() == [[False, True, True, False], [True] * 4]


def test_a_backend_that_cannot_choose_refuses_by_name():
    scripted = ScriptedModel(["go"], name="parrot")
    with pytest.raises(ModelError, match="`choose` does not work with parrot"):
        ZeroShot(scripted, choose=True)
    with pytest.raises(ModelError, match="`choose` does not work with parrot"):
        scripted.generate([GenerateRequest(np.array([1]), 4, 0, choices=((1, 256),))])


@pytest.mark.parametrize(
    ("choose", "correction"),
    [(True, "none"), (True, "token_truncate"), ("whole", "token_truncate")],
)
def test_r3l_trains_on_chosen_commands_without_a_gap_to_the_sampler(tmp_path, choose, correction):
    settings = TrainSettings(
        env="pz/NumberLine-v0",
        algorithm="r3l",
        options={"reflector": "expert", "beta": 0.01},
        choose=choose,
        correction=correction,
        steps=1,
        groups_per_step=4,
        group_size=4,
        max_turns=4,
        max_new_tokens=12,
    )
    train(settings, tmp_path)
    metrics = json.loads((tmp_path / "metrics.jsonl").read_text().splitlines()[-1])
    assert metrics["retries"] > 0
    assert metrics["engine_gap"] < 2e-3
    assert abs(metrics["kl"]) < 1e-6
    assert 0 < metrics["entropy"] < np.log(3)


@pytest.fixture(scope="module")
def mini():
    return load_model("mini")


def command_scores(network, sample):
    """Return the summed log-prob of each command, from one plain pass for each."""
    sums = []
    for ids in sample.choices:
        text = torch.tensor([[*sample.prompt_ids.tolist(), *ids]])
        log_probs = network(text).logits[0, len(sample.prompt_ids) - 1 : -1].log_softmax(-1)
        sums.append(log_probs[range(len(ids)), ids].sum())
    return torch.stack(sums)


def test_a_whole_command_is_the_likeliest_one_or_drawn_by_the_softmax(model):
    (greedy,) = play(model, 0.0, count=1, choose="whole")
    with torch.no_grad():
        scores = command_scores(model.network, greedy.steps[0].sample)
    assert greedy.steps[0].action == COMMANDS[int(scores.argmax())]
    drawn = [item.steps[0].action for item in play(model, 30.0, count=80, choose="whole")]
    shares = [drawn.count(command) / len(drawn) for command in COMMANDS]
    assert shares == pytest.approx((scores / 30).softmax(0).tolist(), abs=0.15)


@pytest.mark.parametrize(("packed", "logits"), [(False, 2**24), (True, 2**24), (True, 5000)])
def test_the_learner_has_the_log_probs_and_gradients_of_the_softmax_over_whole_commands(
    mini, packed, logits, monkeypatch
):
    monkeypatch.setattr("pz_agents.models.network.architecture.LOGITS", logits)
    monkeypatch.setenv("PZ_SAMPLER", "auto" if packed else "transformers")
    network = mini.network
    stored = [decode(encode(item)) for item in play(mini, 3.0, count=3, choose="whole")]
    rows = [row for n, item in enumerate(stored) for row in rows_of(item, 1.0, first_turn=n)]
    rows, _ = policy.unpack_rows(policy.pack_rows(rows))
    batch = policy.micro_batch(rows, np.arange(len(rows)), [0] * len(rows))
    own, entropy = policy.log_probs_of(network, batch, 3.0, packed=packed)
    torch.testing.assert_close(own, batch.log_probs * batch.mask, atol=2e-3, rtol=0)
    assert entropy.shape == (batch.mask.sum(),)

    chosen = torch.zeros_like(batch.mask)
    for index, row in enumerate(rows):
        for start, _ in row.choices:
            chosen[index, start:] |= batch.mask[index, start:].cumprod(0).bool()
    samples = [step.sample for n, item in enumerate(stored) for step in item.steps[n:]]
    expected = sum(
        (command_scores(network, sample) / 3).log_softmax(0)[
            sample.choices.index(tuple(sample.token_ids.tolist()))
        ]
        for sample in samples
        if sample.choices
    )
    weights = list(network.parameters())
    torch.testing.assert_close(
        torch.autograd.grad(own[chosen].sum(), weights),
        torch.autograd.grad(expected, weights),
        atol=2e-4,
        rtol=1e-3,
    )


def test_rollouts_that_are_alike_are_read_once_with_the_same_gradient(mini, monkeypatch):
    played = play(mini, 3.0, count=2, choose="whole")
    rows = [row for item in [*played, played[0]] for row in rows_of(item, 1.0)]
    sizes, states = [], learning.CompiledPass.states
    monkeypatch.setattr(
        learning.CompiledPass, "states", lambda *a: sizes.append(len(a[1].ids)) or states(*a)
    )

    def gradient(rows, packed):
        monkeypatch.setenv("PZ_SAMPLER", "auto" if packed else "transformers")
        batch = policy.micro_batch(rows, np.arange(len(rows)), [0] * len(rows))
        own, _ = policy.log_probs_of(mini.network, batch, 3.0, packed=packed)
        return torch.autograd.grad(own.sum(), list(mini.network.parameters()))

    torch.testing.assert_close(gradient(rows, True), gradient(rows, False), atol=2e-4, rtol=1e-3)
    gradient(rows[:-1], True)
    assert len(set(sizes)) == 1


def test_a_row_is_cut_to_fit_with_the_commands_it_chose_among(mini):
    settings = TrainSettings(env="pz/NumberLine-v0", steps=1, choose="whole")
    updater = policy.PolicyUpdater(load_model("mini").network, settings)
    step = updater.step_rows(rows_of(play(mini, count=1, choose="whole")[0], 1.0))
    (row,) = step.rows
    assert updater.length(row) > len(row.ids)
    updater.cut(step, updater.length(row) - 1)
    assert len(step.rows[0].choices) == len(row.choices) - 1
    assert updater.take(step)[0]["engine_gap"] < 2e-3


def test_any_backend_that_scores_chooses_whole_commands():
    (played,) = play(ScriptedModel(["go"]), 0.0, count=1, choose="whole")
    assert played.status == "ok"
    assert played.steps[0].action in COMMANDS


@pytest.mark.parametrize("value", ["hole", "token", 2])
def test_an_unknown_way_of_choosing_is_refused(model, value):
    with pytest.raises(ConfigError, match="whole"):
        ZeroShot(model, choose=value)
    with pytest.raises(ConfigError, match="whole"):
        settings_of({"env": "pz/NumberLine-v0", "model": "tiny", "choose": value}, "test")


@pytest.mark.parametrize("choose", [True, "whole"])
def test_a_command_of_two_lines_reaches_the_environment_whole(model, choose):
    heard = []

    class Letter(Hall):
        def _start(self, seed, options):
            return replace(super()._start(seed, options), admissible_commands=("dear\nsir",))

        def _advance(self, command):
            heard.append(command)
            return super()._advance(command)

    agent = ZeroShot(model, template="brief", choose=choose)
    list(
        single(
            RolloutContext(agent, lambda _: Letter(), Limits(turns=1), 0, group_size=1),
            [Task("hall", 0, "g")],
        )
    )
    assert [command.split() for command in heard] == [["dear", "sir"]]


@pytest.mark.parametrize("name", ["tiny", "mini"])
@pytest.mark.parametrize("choose", [False, "whole"])
def test_a_model_with_a_nan_weight_fails_its_episodes_by_name(name, choose):
    broken = load_model(name)
    with torch.no_grad():
        broken.network.model.norm.weight[0] = torch.nan
    assert "NaN" in play(broken, 0.0, count=1, choose=choose)[0].error


@pytest.mark.parametrize(
    ("env", "given", "choose"),
    [
        ("pz/NumberLine-v0", {}, "whole"),
        ("pz/NumberLine-v0", {"learner_ranks": 2}, True),
        ("pz/NumberLine-v0", {"runtime": "ray"}, True),
        ("pz/ALFWorld-v0", {"learner_ranks": 2, "env_kwargs": {"source": "generated"}}, True),
    ],
)
def test_default_is_a_way_of_choosing_that_trl_can_follow(env, given, choose):
    assert settings_of({"env": env, "model": "mini", "backend": "trl", **given}).choose == choose
