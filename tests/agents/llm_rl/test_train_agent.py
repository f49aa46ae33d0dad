"""`train --agent`: the calls of any agent or program become the rows that are trained on."""

import contextlib
import json
import sys
from dataclasses import fields

import numpy as np
import pytest
import torch
from stopping import StopHereError
from tokenizers import AddedToken
from tool_chats import tokenizer_of, write_rows
from transformers import GenerationConfig, Qwen2Config, Qwen2ForCausalLM

from pz_agents.algorithms.rows import TrainRow, rows_of
from pz_agents.errors import AgentError
from pz_agents.llm_rl import modes
from pz_agents.llm_rl.checks import check
from pz_agents.llm_rl.collector import Player
from pz_agents.rollout.store import decode, encode
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_envs.errors import ConfigError

pytest.importorskip("trl", reason="needs pz-agents[train]")

ZEROSHOT = """
import json, os, sys, urllib.request

messages = []
for line in sys.stdin:
    turn = json.loads(line)
    if turn["done"]:
        break
    messages = messages or [{"role": "system", "content": turn["info"]["instruction"]}]
    messages.append({"role": "user", "content": turn["observation"].strip()})
    body = {"messages": messages, "seed": turn["seed"], "temperature": 0, "top_p": 0.5}
    url = os.environ["OPENAI_BASE_URL"] + "/chat/completions"
    answer = json.load(urllib.request.urlopen(url, json.dumps(body).encode()))
    messages.append(answer["choices"][0]["message"])
    print(json.dumps({"action": messages[-1]["content"]}), flush=True)
"""

PLANNER = '''
from pz_agents.models.protocol import GenerateRequest


class Planner:
    """Asks for a plan and then for a command, with a constant seed, and records nothing."""

    def __init__(self, model):
        self.model = model

    def ask(self, texts):
        prompts = [self.model.render([{"role": "user", "content": text}]) for text in texts]
        requests = [GenerateRequest(ids, 50, seed=0, temperature=0.0) for ids in prompts]
        return [completion.text for completion in self.model.generate(requests)]

    def act(self, turns):
        if any(turn.episode.attempt == 3 for turn in turns):
            raise ValueError("the fourth attempt")
        return self.ask(self.ask([turn.observation for turn in turns]))
'''

VAULT = """
import os, sys
from openai import OpenAI

CLIENT = OpenAI(api_key="none")
TOOLS = [{"type": "function", "function": {"name": name}} for name in ("key", "open")]


def solve(task, base_url):
    client = CLIENT.with_options(base_url=base_url)
    messages, has_key = [{"role": "user", "content": task}], False
    for _ in range(3):
        response = client.chat.completions.create(model="gpt-4o", messages=messages, tools=TOOLS)
        reply = response.choices[0].message
        if not reply.tool_calls:
            break
        (call,) = reply.tool_calls
        if call.function.name == "open" and has_key:
            return task.split()[-1]
        has_key |= call.function.name == "key"
        messages += [reply, {"role": "tool", "tool_call_id": call.id, "content": str(has_key)}]
    return "locked"


if __name__ == "__main__":
    print(solve(sys.stdin.read(), os.environ["OPENAI_BASE_URL"]))
"""


def game(**changes):
    values = {"env": "pz/NumberLine-v0", "model": "mini", "template": "brief", "steps": 1}
    values |= {"groups_per_step": 2, "group_size": 2, "max_turns": 3, "max_new_tokens": 6}
    return settings_of({**values, "temperature": 0.9, "preset": "none", **changes})


def play(settings):
    with contextlib.closing(Player(settings)) as player:
        return player.play(1)


def test_a_program_that_copies_zeroshot_gives_the_same_rows(tmp_path):
    (tmp_path / "copy_of_zeroshot.py").write_text(ZEROSHOT)
    agent = f"external:{sys.executable} {tmp_path / 'copy_of_zeroshot.py'}"
    built_in, copied = (
        [row for episode in play(settings) for row in rows_of(episode, 1.0)]
        for settings in (game(), game(agent=agent))
    )
    assert len(built_in) == len(copied) == 4
    assert max(row.turns.max() for row in built_in) == 2
    for one, other in zip(built_in, copied, strict=True):
        for field in fields(TrainRow):
            assert np.array_equal(getattr(one, field.name), getattr(other, field.name)), field.name


@pytest.fixture
def planner(tmp_path):
    (tmp_path / "two_calls.py").write_text(PLANNER)
    return str(tmp_path / "two_calls.py")


def test_every_call_of_an_agent_is_sampled_as_the_run_says_and_stored(planner):
    *episodes, failed = play(game(agent=planner, groups_per_step=1, group_size=4, max_turns=2))
    assert "the fourth attempt" in failed.error
    assert len({episode.steps[0].samples[0].token_ids.tobytes() for episode in episodes}) > 1
    for episode in map(decode, map(encode, episodes)):
        samples = [sample for step in episode.steps for sample in step.samples]
        assert [sample.temperature for sample in samples] == [0.9] * 4
        assert max(len(sample.token_ids) for sample in samples) <= 6
        trained = np.concatenate([row.ids[row.mask] for row in rows_of(episode, 1.0)])
        assert trained.tolist() == [token for sample in samples for token in sample.token_ids]
        assert episode.sampled_tokens == len(trained)


@pytest.mark.parametrize(("agent", "calls"), [("best-of-n", 4), ("react", 1), ("reflexion", None)])
def test_prompted_agents_are_recorded(agent, calls):
    retries = {"env_kwargs": {"attempts": 2}} if agent == "reflexion" else {}
    for episode in play(game(agent=agent, groups_per_step=1, max_turns=1, **retries)):
        assert episode.error is None
        samples = [sample for step in episode.steps for sample in step.samples]
        assert len(samples) == episode.replies == (calls or episode.replies) > 0


@pytest.mark.parametrize("algorithm", ["gspo", "rloo", "dr-grpo"])
def test_an_episode_has_one_weight_however_many_rows_it_has(algorithm, planner):
    from pz_agents.llm_rl.models import load_models

    player, updater, _ = load_models(game(agent=planner, algorithm=algorithm, groups_per_step=1))
    episodes = player.play(1)
    long, short = rows_of(episodes[0], 1.0), rows_of(episodes[1], -3.0)[:1]
    assert len(long) > 3
    step = updater.step_rows([*long, *short])
    loss = sum(
        updater.microbatch_loss(step, part).value for part in np.array_split(step.indices, 2)
    )
    tokens = [sum(row.mask.sum() for row in rows) for rows in (long, short)]
    sums = -(tokens[0] - 3 * tokens[1]) / 2
    expected = {"gspo": -(1 - 3) / 2, "rloo": sums, "dr-grpo": sums / (3 * 6)}[algorithm]
    assert loss.item() == pytest.approx(expected, rel=1e-3, abs=1e-3)


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"agent": "random"}, "no `model`"),
        ({"agent": "tools", "algorithm": "sft"}, "grpo"),
        ({"agent": "tools", "algorithm": "r3l"}, "grpo"),
        ({"agent": "program:no-such-program --fast"}, "no-such-program"),
        ({"agent": "react", "agent_kwargs": {"temperature": 0}}, "--set temperature"),
    ],
)
def test_what_cannot_be_trained_is_refused_before_the_run(changes, cause):
    with pytest.raises((AgentError, ConfigError), match=cause):
        check(game(**changes))


@pytest.fixture(scope="module")
def vault(tmp_path_factory):
    """Return settings with a model whose reply is one token: one of five calls, or none."""
    folder = tmp_path_factory.mktemp("vault")
    tokenizer = tokenizer_of("qwen2_5")
    names = ("key", "open", "look", "wait", "knock")
    calls = [
        f"<tool_call>\n{json.dumps({'name': n, 'arguments': {}})}\n</tool_call>" for n in names
    ]
    tools = [{"type": "function", "function": {"name": name}} for name in names[:2]]
    system = tokenizer.apply_chat_template(
        [{"role": "user", "content": "?"}], tools, tokenize=False
    )
    words = [*calls, system.split("<|im_start|>")[1].removesuffix("<|im_end|>\n")]
    tokenizer.add_tokens([AddedToken(word, normalized=False) for word in words])
    replies = [*tokenizer.convert_tokens_to_ids(calls), tokenizer.eos_token_id]
    torch.manual_seed(0)
    sizes = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1}
    heads = {"num_attention_heads": 1, "num_key_value_heads": 1}
    network = Qwen2ForCausalLM(Qwen2Config(vocab_size=len(tokenizer), **sizes, **heads))
    with torch.no_grad():  # the first feature is constant, and only the replies' logits gain by it
        network.model.embed_tokens.weight[:, 0] = 1.0
        network.lm_head.weight[:, 0] = -3.0
        network.lm_head.weight[replies, 0] = 0.0
    network.generation_config = GenerationConfig(eos_token_id=replies)
    network.save_pretrained(folder / "model")
    tokenizer.save_pretrained(folder / "model")
    (folder / "vault.py").write_text(VAULT)
    rows = [{"question": f"Open vault {n}", "answer": str(n)} for n in range(400)]
    return {
        "datasets": [{"path": write_rows(folder / "vaults.jsonl", rows), "split": "both"}],
        "model": str(folder / "model"),
        "agent": str(folder / "vault.py"),
        "preset": "none",
        "learning_rate": 0.02,
        "max_new_tokens": 2,
    }


def test_grpo_teaches_a_script_two_tool_calls_and_shuffled_rewards_do_not(
    vault, tmp_path, seed, expect
):
    values = {**vault, "steps": 5, "groups_per_step": 2, "group_size": 12, "seed": seed}

    def held_out_success(model):
        player = Player(settings_of(values), model)
        player.record = player.record.model_copy(update={"eval_temperature": 1.0})
        with contextlib.closing(player):
            return player.evaluate("all")["success"]

    start = held_out_success(vault["model"])
    grpo, shuffled = (
        held_out_success(train(settings_of({**values, "algorithm": name}), tmp_path / name))
        for name in ("grpo", "grpo-shuffled")
    )
    expect(grpo, ">", max(start, shuffled) + 0.15)


@pytest.mark.parametrize("runtime", [pytest.param("local", marks=pytest.mark.sweep), "ray"])
def test_a_stopped_run_of_a_script_resumes_to_the_same_weights(runtime, vault, tmp_path):
    if runtime == "ray":
        pytest.importorskip("ray", reason="needs pz-agents[ray]")
    values = {**vault, "agent": f"program:{sys.executable} {vault['agent']}", "steps": 2}
    values |= {"groups_per_step": 1, "group_size": 12, "save_every": 1}
    whole = train(settings_of(values), tmp_path / "whole")

    def stop(*progress):
        if (tmp_path / "cut" / "checkpoints").is_dir():
            raise StopHereError

    with pytest.raises(StopHereError):
        train(settings_of(values), tmp_path / "cut", on_progress=stop)
    assert len(read_metrics(tmp_path / "cut" / "metrics.jsonl")) == 1
    modes.train_both(settings_of({**values, "runtime": runtime}), tmp_path / "cut")
    metrics = read_metrics(tmp_path / "cut" / "metrics.jsonl")
    assert metrics[1]["grad_norm"] > 0
    assert metrics[1]["tool_calls"] > 1
    weights = (tmp_path / "cut" / "policy" / "model.safetensors").read_bytes()
    assert weights == (whole / "model.safetensors").read_bytes()


def test_a_cells_id_follows_the_script_that_it_trains(tmp_path):
    from pz_bench.cell import CellSpec

    script = tmp_path / "solve.py"
    train = {"agent": f"program:{sys.executable} {script}", "steps": 1}
    ids = set()
    for source in ("print(1)", "print(22)"):
        script.write_text(source)
        ids.add(CellSpec(algorithm="grpo", env="pz/NumberLine-v0", model="tiny", train=train).id)
    assert len(ids) == 2
