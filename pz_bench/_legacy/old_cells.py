"""Finds the changes that affect a cell of 0.5.0 or before, where its record does not tell.

That takes making the user's game or reading the agent's source, so only planning does it. Each
function returns the name of a row in ``pz_bench.cell.changes``, or an empty text. Later releases
record what their rows need: add nothing here.
"""

from __future__ import annotations

import contextlib
import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import gymnasium

from pz_agents.config.differences import spell_setting
from pz_agents.sdk._external import command_prefix, command_words
from pz_agents.sdk.command_files import read_scripts
from pz_agents.sdk.loading import is_program
from pz_agents.sdk.object_names import is_stored_object
from pz_agents.sdk.sources import source_files
from pz_agents.sdk.tools import load_tools, methods_of
from pz_bench.cell import CellSpec, cell_id
from pz_bench.cell.changes import is_before
from pz_bench.cell.programs import PROGRAM_FILES, command_of, list_inputs
from pz_bench.scores.eligibility import MAX_FAILURES
from pz_bench.store import COMMANDS, CellResult, EpisodeRecord
from pz_envs import catalog
from pz_envs._actions import name_toy_game
from pz_envs._inspection import open_game
from pz_envs._layers import list_wrappers, overrides
from pz_envs._legacy.text_actions import takes_text
from pz_envs._wrapper_actions import list_command_mappers
from pz_envs.errors import PzError
from pz_envs.families import EnvRow
from pz_envs.files import write_atomic
from pz_envs.foreign import PARTNERS
from pz_envs.textenv import TextEnv

_ALIAS = "alias.txt"
_GAMES_WITH_GOALS = ("FrozenLakeEnv", "CliffWalkingEnv", "TaxiEnv")
_MISHANDLED = (
    r"\b(response_format|with_structured_output|reasoning_effort|logit_bias"
    r"|(presence|frequency)_penalty(?!\W+0(\.0)?[^.\d])|responses\.(create|parse))\b"
    r"""|tool_choice(?!["']?\s*[:=]\s*["'](auto|none))"""
)
_NOT_SENT = r"""parallel_tool_calls|tool_choice(?!["']?\s*[:=]\s*["']auto)"""
_TEXT_PARTS = re.compile(r"""(type["']?: *["']text["'][^\]]*){2}""")


def inspect_cell(
    spec: CellSpec, cell: CellResult, agent_kwargs: Callable[[CellSpec], dict[str, Any]]
) -> tuple[tuple[str, ...], str]:
    """Return the names of a cell's changes, and the trained settings that it did not play with.

    Args:
        spec: the cell as it is named today; its files may have moved.
        cell: as it is stored, with its episodes.
        agent_kwargs: returns the arguments with which a cell's agent plays today.
    """
    if not is_before(cell.release, "0.6.0"):
        return (), ""
    names, outdated = [], ""
    if (spec.model or "").startswith("openai:") and _has_withheld_replies(cell.episodes):
        names.append("empty-replies")
    for compare in (_compare_game, _compare_requests, _compare_files):
        with contextlib.suppress(Exception):  # foreign code, which may not be on this machine
            names.append(compare(spec, cell))
    if spec.model and cell.episodes and not cell.play:
        with contextlib.suppress(PzError):
            outdated = _compare_settings(spec, cell.episodes, agent_kwargs(spec))
    return tuple(filter(None, (*names, outdated and "play-as-trained"))), outdated


def adopt_files(folder: Path, cell: CellResult, files: object, *, may_begin: bool) -> bool:
    """Return whether a command's cell that has no hashes of its files holds for today's ``files``.

    It holds for the first files that it is asked about, unless ``may_begin`` is false.
    """
    is_untracked = is_before(cell.release, "0.6.0") or (folder / _ALIAS).is_file()
    if PROGRAM_FILES in cell.inputs or not (files and is_untracked):
        return False
    alias, name = folder / _ALIAS, cell_id({**cell.identity, PROGRAM_FILES: files})
    if alias.is_file():
        return alias.read_bytes() == name.encode()
    if may_begin:
        with contextlib.suppress(OSError, PzError):  # the store may be read-only
            write_atomic(alias, name.encode())
    return may_begin


def _compare_files(spec: CellSpec, cell: CellResult) -> str:
    command = "" if spec.trained_on else command_of(spec.algorithm, spec.train)
    is_untracked = command and PROGRAM_FILES not in cell.inputs and list_inputs(command)
    return "untracked-files" if is_untracked else ""


def _compare_game(spec: CellSpec, cell: CellResult) -> str:
    row = catalog.find(spec.env)
    if row.entry_point == PARTNERS["textarena"]:
        return _compare_arena(spec, row, is_free=not cell.play.get("choose"))
    if catalog._is_users(row):
        make = catalog._factory(row)
        if catalog._may_wrap(row) or not issubclass(getattr(make, "func", make), TextEnv):
            return _compare_play(spec, cell.release)
    return ""


def _compare_arena(spec: CellSpec, row: EnvRow, *, is_free: bool) -> str:
    game = row.kwargs["name"]
    if not game.startswith(("TicTacToe", "ConnectFour")):
        if row.family != "textarena" or game.startswith("2048"):
            return "arena-rewards"
        if spec.max_turns < row.max_turns:
            return "arena-cut"
    if spec.model and is_free:
        return "arena-last-line"
    return ""


def _compare_play(spec: CellSpec, release: str) -> str:
    with open_game(spec.env, spec.env_kwargs) as (env, request):
        wrappers = list_wrappers(env)
        maps_actions = any(isinstance(layer, gymnasium.ActionWrapper) for layer in wrappers)
        if request.has_set_split:
            return "wrapped-split"
        if isinstance(env.unwrapped, TextEnv):
            if wrappers and is_before(release, "0.5.0"):
                return "wrappers"
            differs = spec.model and list_command_mappers(env)
            return "action-wrappers" if differs else ""
        took_text = takes_text(env) and not (is_stored_object(spec.env) and _lacked_source(env))
        observation, info = env.reset(seed=0)
        # Without a maximum, tables show no success rate. A training may still use wins.
        counts_wins = info.get("max_score") or spec.is_trained
        tells_win = counts_wins and any(map(_tells_is_success, [*wrappers, env.unwrapped]))
        guess = "is-success" if tells_win else ""
        if counts_wins and name_toy_game(env.unwrapped) in _GAMES_WITH_GOALS:
            return "toy-goal"
        if is_before(release, "0.5.0"):
            return guess
        shows_text = isinstance(observation, str)
        is_declared = isinstance(env.action_space, gymnasium.spaces.Text)
        if not is_declared and takes_text(env) and not took_text:
            return "text-actions"
        if not shows_text and (maps_actions or any(overrides(w, "render") for w in wrappers)):
            return "wrapped-rendering"
    return guess


def _lacked_source(env: gymnasium.Env[object, object]) -> bool:
    """Return whether only source that is in no file, a notebook's, shows that a game takes text."""
    step = inspect.unwrap(type(env.unwrapped).step)
    is_plain = getattr(env.action_space, "n", 0) == 1 or any(
        hint in (str, "str") for hint in step.__annotations__.values()
    )
    return not (is_plain or Path(step.__code__.co_filename).is_file())


def _tells_is_success(layer: object) -> bool:
    methods = inspect.getmembers(type(layer), inspect.isfunction)
    texts = str([inspect.unwrap(method).__code__.co_consts for _, method in methods])
    return "'is_success'" in texts and "'success'" not in texts


def _compare_requests(spec: CellSpec, cell: CellResult) -> str:
    """Those releases stored no requests, so the agent's source must tell."""
    if spec.model is None:
        return ""
    agent = str(spec.train.get("agent", "")) if spec.is_trained else spec.algorithm
    kwargs = {**spec.train.get("agent_kwargs", {}), **spec.agent_kwargs}
    is_api = spec.model.startswith("openai:")
    if agent == "tools" and _has_new_tools(kwargs.get("tools", ())):
        return "decorated-tools"
    if ":" not in agent:
        return ""
    code = _read_code(agent)
    field = re.search(f"{_MISHANDLED}|{_NOT_SENT}" if is_api else _MISHANDLED, code)
    if not ((field or _TEXT_PARTS.search(code)) and is_program(agent)):
        return ""
    return "request-fields" if field else "text-parts"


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


def _has_withheld_replies(episodes: Sequence[EpisodeRecord]) -> bool:
    """Return whether so many episodes have an empty reply that they would unrank a row."""
    withheld = sum(any(map(_is_empty_reply, episode.steps)) for episode in episodes)
    return withheld > MAX_FAILURES * len(episodes)


def _is_empty_reply(step: dict[str, Any]) -> bool:
    notes = step.get("notes", {})
    is_explained = any(map(notes.get, ("other_cut", "thought"))) or (
        "tool_calls" in notes and notes.get("other_tokens")
    )
    return bool(notes.get("other_replies")) and not (step["action"].strip() or is_explained)


def _compare_settings(
    spec: CellSpec, episodes: Sequence[EpisodeRecord], kwargs: Mapping[str, Any]
) -> str:
    """Return the settings among today's ``kwargs`` that would change a cell's episodes.

    Before 0.3.0 ``choose`` came from a cell's own training, and all else from ``agent_kwargs``.
    """
    inherited = {name: value for name, value in kwargs.items() if name not in spec.agent_kwargs}
    before = {"temperature": 1.0, "choose": spec.is_trained and kwargs.get("choose") is True}
    limit = inherited.get("max_new_tokens")
    if limit is not None and not _would_change(limit, episodes, kwargs):
        del inherited["max_new_tokens"]
    changed = {name: value for name, value in inherited.items() if before.get(name) != value}
    return ", ".join(spell_setting(name, value) for name, value in changed.items())


def _would_change(limit: int, episodes: Sequence[EpisodeRecord], kwargs: Mapping[str, Any]) -> bool:
    """Return whether a reply limit would cut a stored reply, or let a cut one go on."""
    steps = [step for episode in episodes for step in episode.steps]
    free = [step for step in steps if not (kwargs.get("choose") and step.get(COMMANDS))]
    longest = max((step.get("tokens", 0) for step in free), default=limit)
    return bool(longest > limit or (longest < limit and any(e.cut_replies for e in episodes)))
