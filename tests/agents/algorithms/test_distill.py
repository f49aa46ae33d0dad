"""On-policy distillation: its gradient against plain passes of student and teacher."""

from functools import cache

import pytest
import torch
from torch.nn.functional import kl_div

from pz_agents.algorithms import distill
from pz_agents.algorithms.teacher import have_one_tokenizer, load_tokens
from pz_agents.errors import ModelError
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.models import load_model
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome, TextEnv

COMMANDS = ("go north", "go south", "take the lamp")
FIRST_TURN = [{"role": "system", "content": "Go."}, {"role": "user", "content": "A hall."}]
model = cache(load_model)


class Hall(TextEnv):
    family = "hall"

    def _start(self, seed, options):
        self._task_id, self._instruction = "hall", "Go."
        return Outcome("A hall.", 0.0, admissible_commands=COMMANDS)

    def _advance(self, command):
        return Outcome("On.", 0.0, admissible_commands=COMMANDS)


@pytest.fixture(scope="module")
def relative(tmp_path_factory):
    """Another model with the tokenizer of `mini`."""
    other, folder = load_model("mini"), tmp_path_factory.mktemp("teacher")
    torch.manual_seed(0)
    for weight in other.network.parameters():
        weight.data += 0.02 * torch.randn_like(weight)
    other.save(folder)
    return str(folder)


def log_probs(scorer, prompt, reply, temperature=1.0):
    return next_token_log_probs(scorer, prompt, reply, temperature)[range(len(reply)), list(reply)]


def ids_of(scorer, text, ends=True):
    return [*scorer.encode(text).tolist(), *([scorer.end_of_turn_id] if ends else [])]


def command_log_prob(scorer, prompt, command, temperature=1.0):
    sums = [log_probs(scorer, prompt, ids_of(scorer, text)).sum() for text in COMMANDS]
    return (torch.stack(sums) / temperature).log_softmax(0)[COMMANDS.index(command)]


def learned_gradient(teacher, choose, turns, divergence="sampled", as_rank=False):
    """Return the steps of some episodes, and the learner's gradient and loss on them."""
    given = {"teacher_model": teacher, "divergence": divergence}
    values = {"algorithm": "distill", "options": given, "choose": choose}
    settings = TrainSettings(env="hall", steps=1, temperature=3.0, **values)
    options = distill.Options(**given)
    agent = ZeroShot(model("mini"), 3.0, max_new_tokens=3, choose=choose)
    context = RolloutContext(agent, lambda _: Hall(), Limits(turns), 0, 4, 4, options)
    played = list(distill.program(context, [Task("hall", 0, "g")]))
    updater = PolicyUpdater(model("mini").network, settings)
    updater.module.zero_grad()
    rows = updater.step_rows(distill.credit(played, options).rows)
    loss = updater.accumulate(updater.unpack(updater.pack(rows)) if as_rank else rows).item()
    steps = [step for item in played for step in item.steps]
    gradient = torch.cat([weight.grad.flatten() for weight in updater.module.parameters()])
    return steps, gradient, loss


def next_token_log_probs(scorer, prompt, reply, temperature=1.0):
    logits = scorer.network(torch.tensor([[*prompt, *reply]])).logits[0, len(prompt) - 1 : -1]
    return (logits / temperature).log_softmax(-1)


def assert_exact_kl(result, pairs, divergence):
    """`pairs` are log pi and log q over the last axis; torch's own KL is the oracle."""
    steps, found, loss = result
    total = sum(
        kl_div(*(pair if divergence == "forward" else pair[::-1]), reduction="sum", log_target=True)
        for pair in ((own, taught.detach()) for own, taught in pairs)
    )
    expected = total / sum(len(step.sample.token_ids) for step in steps)
    assert loss == pytest.approx(expected.item(), rel=1e-3)
    parts = torch.autograd.grad(expected, list(model("mini").network.parameters()))
    gradient = torch.cat([part.flatten() for part in parts])
    assert (found - gradient).norm() < 1e-3 * gradient.norm()


def command_policy(scorer, temperature=1.0):
    prompt = scorer.render(FIRST_TURN).tolist()
    sums = [log_probs(scorer, prompt, ids_of(scorer, text)).sum() for text in COMMANDS]
    return (torch.stack(sums) / temperature).log_softmax(0)


@pytest.mark.parametrize(("divergence", "as_rank"), [("forward", False), ("reverse", True)])
def test_the_loss_is_the_exact_kl_over_the_commands_of_any_tokenizer(divergence, as_rank):
    result = learned_gradient("tiny", "whole", 1, divergence, as_rank)
    pair = command_policy(model("mini"), 3.0), command_policy(model("tiny"))
    assert_exact_kl(result, [pair] * len(result[0]), divergence)


@pytest.mark.parametrize(
    ("divergence", "as_rank"), [("forward", False), ("reverse", False), ("forward", True)]
)
def test_the_loss_is_the_exact_kl_over_a_shared_vocabulary(
    relative, divergence, as_rank, monkeypatch
):
    monkeypatch.setattr("pz_agents.learner.divergence.logit_rows", lambda _: 10)
    result = learned_gradient(relative, False, 2, divergence, as_rank)

    def pair(sample):
        text = sample.prompt_ids.tolist(), sample.token_ids.tolist()
        own = next_token_log_probs(model("mini"), *text, 3.0)
        taught = next_token_log_probs(model(relative), *text)
        if not as_rank:
            return own, taught
        order = taught.argsort(descending=True)  # ranks get 64 tokens, and the others as one
        parts = (values.gather(1, order) for values in (own, taught))
        return [torch.cat([p[:, :64], p[:, 64:].logsumexp(1, keepdim=True)], 1) for p in parts]

    assert_exact_kl(result, [pair(step.sample) for step in result[0]], divergence)


@pytest.mark.parametrize("shares_tokens", [True, False])
def test_the_loss_is_the_exact_kl_over_the_allowed_tokens(relative, shares_tokens):
    result = learned_gradient(relative if shares_tokens else "tiny", True, 1, "forward")
    commands = [ids_of(model("mini"), text) for text in COMMANDS]
    policy, pairs = command_policy(model("tiny")), []
    for sample in (step.sample for step in result[0]):
        prompt, reply = sample.prompt_ids.tolist(), sample.token_ids.tolist()
        own = next_token_log_probs(model("mini"), prompt, reply, 3.0)
        taught = next_token_log_probs(model(relative), prompt, reply)
        for depth, allowed in enumerate(ids.tolist() for ids in sample.allowed):
            begins = [[c[: depth + 1] == [*reply[:depth], t] for c in commands] for t in allowed]
            masses = torch.stack([policy[row].logsumexp(0) for row in begins])
            scores = taught[depth, allowed] if shares_tokens else masses
            pairs.append((own[depth, allowed].log_softmax(0), scores.log_softmax(0)))
    assert_exact_kl(result, pairs, "forward")


def assert_gradient_of_kl(found, pairs, steps):
    """The gradient of (log pi - log q)^2 / 2 is the score-function estimate of that of the KL."""
    tokens = sum(len(step.sample.token_ids) for step in steps)
    loss = sum((own - taught.detach()).square().sum() for own, taught in pairs) / (2 * tokens)
    parts = torch.autograd.grad(loss, list(model("mini").network.parameters()))
    expected = torch.cat([part.flatten() for part in parts])
    assert (found - expected).norm() < 1e-3 * expected.norm()


def test_a_teacher_with_the_same_tokenizer_grades_each_token(relative):
    steps, found, _ = learned_gradient(relative, False, turns=2)
    texts = [(step.sample.prompt_ids.tolist(), step.sample.token_ids.tolist()) for step in steps]
    pairs = [(log_probs(model("mini"), *t, 3.0), log_probs(model(relative), *t)) for t in texts]
    assert_gradient_of_kl(found, pairs, steps)


@pytest.mark.parametrize("choose", [False, "whole"])
def test_a_teacher_with_another_tokenizer_grades_whole_replies(choose):
    steps, found, _ = learned_gradient("tiny", choose, turns=1)
    student, teacher = model("mini"), model("tiny")
    own, other = student.render(FIRST_TURN).tolist(), teacher.render(FIRST_TURN).tolist()

    def pair(step):
        if choose:
            command = step.action
            return command_log_prob(student, own, command, 3.0), command_log_prob(
                teacher, other, command
            )
        ids = step.sample.token_ids
        reply = ids_of(teacher, student.decode(ids), step.sample.finish == "stop")
        return log_probs(student, own, ids.tolist(), 3.0).sum(), log_probs(
            teacher, other, reply
        ).sum()

    assert_gradient_of_kl(found, [*map(pair, steps)], steps)


@pytest.mark.parametrize("choose", [False, True, "whole"])
def test_a_student_that_equals_its_teacher_has_nothing_to_learn(choose):
    options = distill.Options(teacher_model="mini", divergence="sampled")
    agent = ZeroShot(model("mini"), max_new_tokens=3, choose=choose)
    context = RolloutContext(agent, lambda _: Hall(), Limits(3), 0, 2, 2, options)
    credit = distill.credit(list(distill.program(context, [Task("hall", 0, "g")])), options)
    assert max(abs(row.advantages).max() for row in credit.rows) < 1e-4


def test_a_run_nears_its_teacher_with_one_episode_a_task(relative, tmp_path, seed, expect):
    values = {"algorithm": "distill", "model": "mini", "options": {"teacher_model": relative}}
    sizes = {
        "seed": seed,
        "steps": 6,
        "groups_per_step": 16,
        "group_size": 1,
        "max_turns": 1,
        "max_new_tokens": 2,
    }
    train(TrainSettings(env="pz/NumberLine-v0", learning_rate=3e-4, **values, **sizes), tmp_path)
    first, *_, last = read_metrics(tmp_path / "metrics.jsonl")
    expect(last["teacher_kl"], "<", 0.5 * first["teacher_kl"])


def test_playing_loads_no_teacher_and_learning_loads_one(monkeypatch):
    loaded = []
    monkeypatch.setattr(distill, "open_model", lambda name: loaded.append(name) or model(name))
    options = distill.Options(teacher_model="tiny")
    agent = ZeroShot(model("mini"), max_new_tokens=3, choose="whole")
    context = RolloutContext(agent, lambda _: Hall(), Limits(2), 0, 2, 2, options)
    played = list(distill.program(context, [Task("hall", 0, "g")]))
    assert not loaded
    for _ in range(2):
        assert distill.credit(played, options).stats["exact_replies"] == 1
    assert loaded == ["tiny"]


def test_one_more_token_makes_another_tokenizer(relative):
    other = load_tokens(relative)
    assert have_one_tokenizer(model("mini"), other)
    other.chat_tokenizer.tokenizer.add_tokens(["<think>"])
    assert not have_one_tokenizer(model("mini"), other)


@pytest.mark.parametrize(
    ("teacher", "error", "text"),
    [("", ConfigError, "needs a teacher"), ("./nowhere", ModelError, "nowhere")],
)
def test_a_missing_teacher_is_refused_before_the_run_begins(tmp_path, teacher, error, text):
    options = {"teacher_model": teacher}
    settings = TrainSettings(env="pz/NumberLine-v0", steps=1, algorithm="distill", options=options)
    with pytest.raises(error, match=text):
        train(settings, tmp_path / "run")
    assert not (tmp_path / "run" / "config.json").exists()
