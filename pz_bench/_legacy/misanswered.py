"""Finds the cells in which a release before 0.6.0 mishandled an agent's requests or tools.

Those releases stored no requests, so the agent's source and the cell's episodes must tell. New ids
would make every unaffected cell of a paid model run again.
"""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import Any

from pz_agents.sdk._external import command_prefix, command_words
from pz_agents.sdk.command_files import read_scripts
from pz_agents.sdk.loading import is_program
from pz_agents.sdk.object_names import is_stored_object
from pz_agents.sdk.sources import source_files
from pz_agents.sdk.tools import load_tools, methods_of
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.scores.eligibility import MAX_FAILURES

_MISHANDLED = (
    r"\b(response_format|with_structured_output|reasoning_effort|logit_bias"
    r"|(presence|frequency)_penalty(?!\W+0(\.0)?[^.\d])|responses\.(create|parse))\b"
    r"""|tool_choice(?!["']?\s*[:=]\s*["'](auto|none))"""
)
_NOT_SENT = r"""parallel_tool_calls|tool_choice(?!["']?\s*[:=]\s*["']auto)"""
_TEXT_PARTS = re.compile(r"""(type["']?: *["']text["'][^\]]*){2}""")


def explain_misanswer(spec: CellSpec, folder: Path) -> str:
    """Return what such a release got wrong between the cell's agent and its model; or empty."""
    if spec.model is None:
        return ""
    agent = str(spec.train.get("agent", "")) if spec.is_trained else spec.algorithm
    kwargs = {**spec.train.get("agent_kwargs", {}), **spec.agent_kwargs}
    is_api = spec.model.startswith("openai:")
    if is_api and _has_withheld_replies(folder):
        return "empty replies were scored, though a content filter may have withheld them"
    if agent == "tools" and _has_new_tools(kwargs.get("tools", ())):
        return "decorated tools were not offered"
    if ":" not in agent:
        return ""
    code = _read_code(agent)
    field = re.search(f"{_MISHANDLED}|{_NOT_SENT}" if is_api else _MISHANDLED, code)
    if not ((field or _TEXT_PARTS.search(code)) and is_program(agent)):
        return ""
    if field:
        return f"a program's `{field[0]}` did not reach the model"
    return "the text parts of a program's message were run together"


def _read_code(agent: str) -> str:
    if prefix := command_prefix(agent):
        return read_scripts(command_words(agent.removeprefix(prefix), prefix))
    place = agent.rpartition(":")[0]
    files = Path(place).parent.glob("*.pickle") if is_stored_object(agent) else source_files(place)
    return "\n".join(file.read_text("ascii", "replace") for file in files)


def _has_new_tools(given: Any) -> bool:
    """Return whether a file or a class has a tool that is no plain function."""
    functions, classes = load_tools(given)
    tools = [*functions, *(tool for make in classes for tool in methods_of(make()))]
    return any(inspect.getmodule(tool) is inspect.getmodule(load_tools) for tool in tools)


def _has_withheld_replies(folder: Path) -> bool:
    """Return whether so many episodes have an empty reply that they would unrank a row."""
    episodes = store.read_episodes(folder)
    withheld = sum(any(map(_is_empty_reply, episode.steps)) for episode in episodes)
    return withheld > MAX_FAILURES * len(episodes)


def _is_empty_reply(step: dict[str, Any]) -> bool:
    notes = step.get("notes", {})
    is_explained = any(map(notes.get, ("other_cut", "thought"))) or (
        "tool_calls" in notes and notes.get("other_tokens")
    )
    return bool(notes.get("other_replies")) and not (step["action"].strip() or is_explained)
