"""What the wrappers around a ``TextEnv`` get as their action.

``step`` gets the whole reply, which a length penalty or a format reward needs. An ``ActionWrapper``
maps the command inside the reply, so that it works alike for every agent. One that takes its text
apart was written for whole replies, and gets those.
"""

import contextlib
import dis
import functools
import inspect
import itertools
import re
import sys
import warnings
from collections.abc import Callable, Collection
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
_CALL_DEPTH = 4
_MOST_PLACES = 8


class WholeReply(str):
    """A reply with the ``command`` that the game reads in it; the reply itself if there is none."""

    command: str
    is_cut = False
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        """Compare the whole text, and warn where only the command would have been equal."""
        if type(other) is str and other == self.command != str(self):
            warnings.warn(
                "a wrapper compares a whole reply with a command. Compare `action.command`",
                stacklevel=2,
            )
        return str.__eq__(self, other)


def register_with_yaml() -> None:
    """Let a wrapper log a ``WholeReply`` as a plain text; PyYAML looks types up exactly."""
    with contextlib.suppress(ImportError):
        import yaml

        for dumper in (yaml.SafeDumper, yaml.Dumper):
            dumper.add_representer(WholeReply, lambda self, text: self.represent_str(str(text)))


def list_command_mappers(env: object) -> list[Any]:
    """Return the action wrappers that are given commands."""
    return [
        wrapper
        for wrapper in list_wrappers(env)
        if isinstance(wrapper, gymnasium.ActionWrapper)
        and not _parses(type(wrapper).action, wrapper, _CALL_DEPTH)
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


def _parses(value: Any, owner: Any, depth: int) -> bool:
    """Return whether a function of ``owner``, or one that it names, searches or cuts a text."""
    if isinstance(value, str):
        return bool(_TAG.search(value))
    if isinstance(value, functools.partial | staticmethod | classmethod):
        value = value.func if isinstance(value, functools.partial) else value.__func__
    if inspect.ismethod(value):
        value, owner = value.__func__, value.__self__
    if not (depth and inspect.isfunction(value)):
        return False
    code = value.__code__
    used = [constant for constant in code.co_consts if constant != value.__doc__]
    used += [*map(value.__globals__.get, code.co_names), *_members(owner, code.co_names)]
    with contextlib.suppress(ValueError):  # a variable that is not bound yet
        used += [cell.cell_contents for cell in value.__closure__ or ()]
    parts = [(part, owner) for part in used]
    names = (*code.co_names, "__call__", "__wrapped__")
    helpers = (part for part in used if not isinstance(part, gymnasium.Env))
    parts += [(member, helper) for helper in helpers for member in _members(helper, names)]
    return _cuts_text(code) or any(_parses(*part, depth - 1) for part in parts)


def _members(owner: Any, names: Collection[str]) -> list[Any]:
    """Return what an object and each of its classes define under these names.

    The standard library is left out: ``random.choice`` takes a length, but parses nothing.
    """
    holders = owner.__mro__ if isinstance(owner, type) else (owner, *type(owner).__mro__)
    scopes = (getattr(holder, "__dict__", {}) for holder in holders)
    found = (scope[name] for scope in scopes for name in names if name in scope)
    return [member for member in found if not _is_library_code(member)]


def _is_library_code(member: Any) -> bool:
    function = member.func if isinstance(member, functools.partial) else member
    module = getattr(function, "__module__", None) if inspect.isroutine(function) else None
    return function is map_command or str(module).partition(".")[0] in sys.stdlib_module_names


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
        or any(isinstance(constant, slice) for constant in code.co_consts)
        or any(_cuts_text(inner) for inner in code.co_consts if isinstance(inner, CodeType))
    )
