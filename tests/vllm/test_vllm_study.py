"""A step of each algorithm of the R3L study, and of a program with tools, sampled by vLLM.

Prompts, options and Qwen's chat template are the study's. The weights are random, so grammars make
the replies valid. All runs share one engine, which takes longer to start than they do.
"""

from __future__ import annotations

import contextlib
import sys

import pytest
import torch
from tool_chats import tokenizer_of, write_rows
from transformers import Qwen2Config, Qwen2ForCausalLM

from pz_agents.cluster import fleet
from pz_agents.runtime import open_runtime
from pz_agents.training import run
from pz_agents.training.metrics import read_metrics

PROGRAM = """
import json, sys
from openai import OpenAI

door = {"properties": {"n": {"enum": [1, 2]}}, "required": ["n"], "additionalProperties": False}
tool = {"type": "function", "function": {"name": "open", "parameters": {"type": "object", **door}}}
client, messages = OpenAI(), [{"role": "user", "content": sys.stdin.read()}]
for _ in range(2):
    reply = client.chat.completions.create(
        model="any", messages=messages, tools=[tool], tool_choice="required",
        parallel_tool_calls=False,
    ).choices[0].message
    (call,) = reply.tool_calls
    messages += [reply, {"role": "tool", "tool_call_id": call.id, "content": "Another door."}]
print(json.loads(call.function.arguments)["n"])
"""
GAME = {"env": "pz/NumberLine-v0", "env_kwargs": {"reply_format": "tags"}, "max_turns": 2}


@pytest.fixture(scope="module")
def train_step(tmp_path_factory):
    model = tmp_path_factory.mktemp("model")
    tokenizer = tokenizer_of("qwen2_5")
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1}
    sizes |= {"num_attention_heads": 1, "num_key_value_heads": 1, "max_position_embeddings": 8192}
    torch.manual_seed(0)
    Qwen2ForCausalLM(Qwen2Config(vocab_size=len(tokenizer), **sizes)).save_pretrained(model)
    tokenizer.save_pretrained(model)
    shared = {"preset": "r3l-study", "model": str(model), "engines": 1, "vllm_required": True}
    shared |= {"steps": 1, "eval_episodes": 0, "verdict_episodes": 0, "learning_rate": 1e-3}

    def train(values):
        settings, folder = run.settings_of(shared | values), tmp_path_factory.mktemp("run")
        players = fleet.Fleet(settings, runtime)
        try:
            run.train(settings, folder, fleet=players)
        finally:
            players.reset()
            runtime.kill(players.handles[0])
        (line,) = read_metrics(folder / "metrics.jsonl")
        assert line["failed"] == 0
        assert line["grad_norm"] > 0
        assert line["engine_gap"] < 1e-3
        return line

    with (
        contextlib.closing(open_runtime("local")) as runtime,
        pytest.MonkeyPatch.context() as patch,
    ):
        engines = fleet.Engines(run.settings_of(shared | GAME), runtime, 0)
        patch.setattr(fleet, "Engines", lambda *_, **__: engines)
        yield train
        engines.leave_group()


@pytest.mark.parametrize("algorithm", ["grpo", "opmd", "raft", "opmd-reweight", "r3l"])
def test_each_algorithm_of_the_study_trains_a_step(train_step, algorithm):
    sizes = {"groups_per_step": 4, "group_size": 4, "max_new_tokens": 64, "choose": "think"}
    options = {"reflection_tokens": 384} if algorithm == "r3l" else {}
    line = train_step(GAME | sizes | {"algorithm": algorithm, "options": options})
    assert line["invalid_actions"] == 0
    assert (line.get("retries", 0) > 0) == (algorithm == "r3l")


def test_a_program_with_tools_trains_a_step(train_step, tmp_path):
    (tmp_path / "doors.py").write_text(PROGRAM)
    rows = write_rows(tmp_path / "doors.jsonl", [{"question": "Which door?", "answer": "1"}])
    values = {
        "agent": f"program:{sys.executable} {tmp_path}/doors.py",
        "datasets": [{"path": rows}],
    }
    line = train_step(values | {"groups_per_step": 1, "group_size": 6})
    assert line["tool_calls"] == 2
