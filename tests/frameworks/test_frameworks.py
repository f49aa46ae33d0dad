"""Agents of other frameworks, unchanged: measured with an API model, trained with a local one."""

import contextlib
import json
import os
import shlex
from pathlib import Path

import pytest
from tool_chats import ask, write_rows

import pz_agents
from pz_agents.models.chat.message import ToolCall
from tests.support.strict_server import Refused, StrictServer

FRAMEWORKS = ["openai_agents", "langchain", "dspy", "litellm", "anthropic"]


def agent_of(framework, mode):
    script = Path(__file__).with_name("first_agents.py")
    return "program:" + shlex.join([os.environ["FRAMEWORKS_PYTHON"], str(script), framework, mode])


@pytest.fixture
def questions(tmp_path):
    rows = [{"question": f"Is city {n} rainy?", "answer": "True"} for n in range(20)]
    return write_rows(tmp_path / "rows.jsonl", rows)


def forecast(body):
    """Answer as a model that looks the weather up, and keeps to the format that it is asked for."""
    said = json.dumps(body["messages"])
    names = [tool["function"]["name"] for tool in body.get("tools", ())]
    calls = [ToolCall("last", name, '{"rainy": true}') for name in names if name != "weather"]
    if "weather" in names and "drizzle" not in said:
        calls = [ToolCall("first", "weather", '{"city": "Bergen"}')]
    text = "<rainy>True</rainy>" if "<rainy>" in said else "True"
    message = {"content": '{"rainy": true}' if "response_format" in body else text}
    if calls:
        message = {"content": None, "tool_calls": [calls[0].to_json()]}
    finish = "tool_calls" if calls else "stop"
    choice = {"message": {"role": "assistant", **message}, "finish_reason": finish}
    return Refused({"choices": [choice]}, 200)


@pytest.mark.parametrize("mode", ["tools", "typed"])
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_an_agent_is_measured(framework, mode, questions):
    with StrictServer(forecast) as api:
        model = pz_agents.load_model(api.spec)
        with contextlib.closing(
            pz_agents.load_agent(agent_of(framework, mode), model=model)
        ) as agent:
            (episode,) = ask(agent, questions)
    assert (episode.error, episode.success) == (None, True)
    assert episode.replies == len(api.seen) == (2 if mode == "tools" else 1)


def by_position(completions):
    return list(range(len(completions)))


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_an_agent_with_structured_output_is_trained(framework, questions, tmp_path):
    pz_agents.train(
        agent=agent_of(framework, "typed"),
        data=questions,
        model="mini?chat_template=qwen2_5",
        reward_function=f"{__file__}:by_position",
        steps=1,
        groups_per_step=1,
        group_size=2,
        max_new_tokens=64,
        verdict_episodes=0,
        out=tmp_path / "run",
    )
    step = json.loads((tmp_path / "run/metrics.jsonl").read_text().splitlines()[0])
    # DSPy asks for its own text format first, and for JSON when it cannot parse the reply.
    assert (step["failed"], step["rows"]) == (0, 4 if framework == "dspy" else 2)
    assert step["grad_norm"] > 0
