"""Tools from users' code: plain functions, and environment classes as TRL defines them.

A schema is what ``transformers`` reads from a function's type hints and docstring. An environment
class gets one instance for each episode. ``reset(**row)`` may return text that follows the task,
``get_reward()`` pays the episode, and every other public method is a tool.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from pz_agents.errors import WrongAgentError
from pz_envs import catalog
from pz_envs.errors import ConfigError

Tool = Callable[..., Any]

_NO_TOOLS = ("reset", "get_reward")


def load_tools(given: str | Tool | Sequence[str | Tool]) -> tuple[list[Tool], list[Tool]]:
    """Return the functions and the environment classes in ``given``.

    Each is the object itself, ``file.py:name`` or ``package.module:name``. ``file.py`` stands for
    all public functions and environment classes that the file defines.

    Raises:
        WrongAgentError: a name leads nowhere, or to something that is no tool.
    """
    entries = [given] if isinstance(given, str) or callable(given) else given
    tools = [tool for entry in entries for tool in _load_entry(entry)]
    for tool in tools:
        if not callable(tool) or (_class_of(tool) and not hasattr(_class_of(tool), "reset")):
            raise WrongAgentError(
                f"{tool!r:.80} is no tool. Give a function, or a class with a method `reset`"
            )
    return [tool for tool in tools if not _class_of(tool)], list(filter(_class_of, tools))


def _class_of(tool: Any) -> type | None:
    inner = tool.func if isinstance(tool, partial) else tool
    return inner if inspect.isclass(inner) else None


def _load_entry(entry: Any) -> list[Any]:
    if not isinstance(entry, str):
        return [entry]
    if ":" not in entry and not entry.endswith(".py"):
        raise WrongAgentError(
            f"`{entry}` names no tool. Give file.py, file.py:name or package.module:name"
        )
    try:
        loaded = catalog.load_object(f"{entry}:__dict__" if entry.endswith(".py") else entry)
    except ConfigError as error:
        raise WrongAgentError(f"tools: {error}") from error
    if not entry.endswith(".py"):
        return list(loaded) if isinstance(loaded, list | tuple) else [loaded]
    tools = [
        value
        for name, value in loaded.items()
        if not name.startswith("_") and getattr(value, "__module__", None) == loaded["__name__"]
        if inspect.isfunction(value) or hasattr(_class_of(value), "reset")
    ]
    if not tools:
        raise WrongAgentError(f"{entry} defines no public function and no class with `reset`")
    return tools


def methods_of(environment: object) -> list[Tool]:
    """Return the tools of an instance of an environment class, in TRL's order."""
    members = inspect.getmembers(type(environment), predicate=inspect.isfunction)
    names = (name for name, _ in members if not name.startswith("_") and name not in _NO_TOOLS)
    return [getattr(environment, name) for name in names]


def describe_tools(tools: Sequence[Tool]) -> list[dict[str, Any]]:
    """Return the schema of each tool.

    Raises:
        WrongAgentError: a tool lacks a docstring or a type hint, or two have one name.
    """
    from transformers.utils import get_json_schema
    from transformers.utils.chat_template_utils import (
        DocstringParsingException,
        TypeHintParsingException,
    )

    try:
        schemas = [get_json_schema(tool) for tool in tools]
    except (DocstringParsingException, TypeHintParsingException) as error:
        raise WrongAgentError(
            f"{str(error).rstrip('.!')}. A tool needs type hints, and a docstring whose `Args:` "
            "describe each parameter"
        ) from None
    names = [schema["function"]["name"] for schema in schemas]
    if twice := [name for name in names if names.count(name) > 1]:
        raise WrongAgentError(f"Two tools are called `{twice[0]}`; rename one")
    return schemas
