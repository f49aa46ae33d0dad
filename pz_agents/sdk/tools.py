"""Tools from users' code: plain functions, and environment classes as TRL defines them.

A schema is what ``transformers`` reads from a function's type hints and docstring. An environment
class gets one instance for each episode. ``reset(**row)`` may return text that follows the task,
``get_reward()`` pays the episode, and every other public method is a tool.
"""

import contextlib
import inspect
import json
import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from pz_agents.errors import WrongAgentError
from pz_envs import catalog
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

Tool = Callable[..., Any]

_NO_TOOLS = ("reset", "get_reward")
_LONGEST_STATE = 10_000
_CREDENTIAL = re.compile(
    r'(api.?key|(access|secret|private)_key|_secret|token|password|authorization|cookie)": "'
    r'|"(sk-|Bearer )|://[^/"]*@',
    re.IGNORECASE,
)

ENVIRONMENT = "environment_state"
"""The key in a step's notes of what ``read_state`` returns."""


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
    tools = []
    for name, value in loaded.items():
        if name.startswith("_") or not _is_defined_in(value, loaded["__name__"]):
            continue
        is_own = getattr(value, "__module__", None) == loaded["__name__"]
        if is_own and (inspect.isfunction(value) or hasattr(_class_of(value), "reset")):
            tools.append(value)
        elif not _class_of(value):
            tools += _offer(value, name, entry)
    if not tools:
        raise WrongAgentError(f"{entry} defines no public function and no class with `reset`")
    return tools


def _is_defined_in(value: Any, module: str) -> bool:
    """Return whether ``value`` is a callable of ``module``, or an object that wraps one."""
    if isinstance(value, partial) or inspect.ismodule(value):
        return isinstance(value, partial)
    is_plain = inspect.isroutine(value) or inspect.isclass(value)
    held = [] if is_plain else filter(inspect.isfunction, getattr(value, "__dict__", {}).values())
    closure = value.__closure__ if inspect.isfunction(value) else None
    parts = [value, *held]
    parts += inspect.getclosurevars(value).nonlocals.values() if closure else ()
    return any(callable(part) and getattr(part, "__module__", None) == module for part in parts)


def _offer(value: Any, name: str, owner: str) -> list[Tool]:
    """Return a callable that is no plain function as a tool; warn if it cannot be one."""
    try:
        tool = _as_function(value, name)
        describe_tools([tool])
    except (WrongAgentError, TypeError, ValueError) as error:
        warn_once(f"`{name}` of {owner} is not offered as a tool: {error}")
        return []
    return [tool]


def _as_function(tool: Any, name: str = "") -> Tool:
    """Return a plain function that calls ``tool``, with its signature and a tidy docstring.

    The arguments that a ``partial`` has fixed are not offered.
    """
    signature = inspect.signature(tool, eval_str=True)
    inner: Any
    fixed, inner = (tool.keywords, tool.func) if isinstance(tool, partial) else ({}, tool)
    parameters = [p for p in signature.parameters.values() if p.name not in fixed]
    is_object = not hasattr(inner, "__name__")
    doc = (is_object and inner.__call__.__doc__) or inspect.getdoc(inner) or ""

    def function(**arguments: Any) -> Any:
        return tool(**arguments)

    hints = {p.name: p.annotation for p in parameters} | {"return": signature.return_annotation}
    function.__name__ = name or (type(inner) if is_object else inner).__name__
    function.__doc__ = "\n".join(line.rstrip() for line in doc.splitlines())
    function.__annotations__ = {k: hint for k, hint in hints.items() if hint is not signature.empty}
    vars(function)["__signature__"] = signature.replace(parameters=parameters)
    return function


def methods_of(environment: object) -> list[Tool]:
    """Return the tools of an instance of an environment class, in TRL's order."""
    tools: list[Tool] = []
    for name, member in inspect.getmembers(type(environment), predicate=callable):
        if name.startswith("_") or name in _NO_TOOLS or inspect.isclass(member):
            continue
        method = getattr(environment, name)
        is_plain = inspect.isfunction(member) and not isinstance(method, partial)
        tools += [method] if is_plain else _offer(method, name, type(environment).__name__)
    return tools


def read_state(environments: Sequence[object]) -> dict[str, Any]:
    """Return the environments' public attributes that are short JSON, for reward functions.

    The episode store keeps them, so an attribute that seems to hold a credential is left out.
    """
    state: dict[str, Any] = {}
    for environment in environments:
        for name, value in getattr(environment, "__dict__", {}).items():
            if name.startswith("_") or (
                isinstance(value, list | dict) and len(value) > _LONGEST_STATE
            ):
                continue
            with contextlib.suppress(TypeError, ValueError, RecursionError):
                text = json.dumps({name: value}, allow_nan=False)
                if len(text) <= _LONGEST_STATE and not _CREDENTIAL.search(text):
                    state |= json.loads(text)
    return state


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
        schemas = [get_json_schema(_as_function(tool)) for tool in tools]
    except (DocstringParsingException, TypeHintParsingException) as error:
        raise WrongAgentError(
            f"{str(error).rstrip('.!')}. A tool needs type hints, and a docstring whose `Args:` "
            "describe each parameter"
        ) from None
    names = [schema["function"]["name"] for schema in schemas]
    if twice := [name for name in names if names.count(name) > 1]:
        raise WrongAgentError(f"Two tools are called `{twice[0]}`; rename one")
    return schemas
