"""What the wrappers around a ``TextEnv`` get as their action.

``step`` gets the whole reply, which a length penalty or a format reward needs. An ``ActionWrapper``
maps the command inside the reply, so that it works alike for every agent. One that takes its text
apart was written for whole replies, and gets those.
"""

from __future__ import annotations

import dis
import inspect
import itertools
import re
import warnings
from collections.abc import Callable, Mapping
from types import CodeType
from typing import Any

import gymnasium

from pz_envs._layers import list_wrappers

_TAG = re.compile(r"</?(think|action|answer)|\\boxed")
_PARSING = frozenset(
    {"split", "rsplit", "splitlines", "partition", "rpartition", "find", "rfind", "replace"}
    | {"startswith", "endswith", "removeprefix", "removesuffix", "loads", "parse_reply"}
    | {"search", "match", "fullmatch", "findall", "finditer", "sub", "len"}
)
_CALL_DEPTH = 3
_MOST_PLACES = 8


class WholeReply(str):
    """A reply with the ``command`` that the game reads in it; the reply itself if there is none."""

    command: str
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        """Compare the whole text, and warn where only the command would have been equal."""
        if type(other) is str and other == self.command != str(self):
            warnings.warn(
                "a wrapper compares a whole reply with a command. Compare `action.command`",
                stacklevel=2,
            )
        return str.__eq__(self, other)


def list_command_mappers(env: object) -> list[Any]:
    """Return the action wrappers that are given commands."""
    return [
        wrapper
        for wrapper in list_wrappers(env)
        if isinstance(wrapper, gymnasium.ActionWrapper)
        and not _parses(type(wrapper).action, {**vars(type(wrapper)), **vars(wrapper)}, _CALL_DEPTH)
    ]


def map_command(wrapper: Any, read: Callable[[str], WholeReply], reply: Any) -> Any:
    """Return ``reply`` with its command changed by the wrapper; tags and thoughts stay."""
    if not isinstance(reply, str):
        return type(wrapper).action(wrapper, reply)
    command = read(reply).command
    mapped = type(wrapper).action(wrapper, command)
    if not isinstance(mapped, str):
        return mapped
    if mapped == command:
        return reply
    places = list(re.finditer(re.escape(command), reply))[-_MOST_PLACES:]
    edits = (read(reply[: at.start()] + mapped + reply[at.end() :]) for at in reversed(places))
    return next((edit for edit in edits if edit.command == mapped), read(mapped))


def _parses(value: Any, attributes: Mapping[str, Any], depth: int) -> bool:
    """Return whether a function, or one that it names, searches or cuts a text."""
    if isinstance(value, str):
        return bool(_TAG.search(value))
    function = getattr(value, "__func__", getattr(value, "func", value))
    if not (depth and inspect.isfunction(function)):
        return False
    code, scope = function.__code__, {**function.__globals__, **attributes}
    used = [constant for constant in code.co_consts if constant != function.__doc__]
    used += map(scope.get, code.co_names)
    return _cuts_text(code) or any(_parses(part, attributes, depth - 1) for part in used)


def _cuts_text(code: CodeType) -> bool:
    """Return whether code calls a parsing function, takes a slice, or tests ``x in local``."""
    operations = [step.opname for step in dis.get_instructions(code)]
    searches = any(
        second == "CONTAINS_OP" and first.startswith(("LOAD_FAST", "LOAD_DEREF", "CALL"))
        for first, second in itertools.pairwise(operations)
    )
    return (
        searches
        or not _PARSING.isdisjoint(code.co_names)
        or any(name.endswith("_SLICE") for name in operations)
        or any(_cuts_text(inner) for inner in code.co_consts if isinstance(inner, CodeType))
    )
