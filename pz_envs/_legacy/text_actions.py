"""Finds the Gymnasium games that take text, although their action space is of something else.

Up to release 0.4.0 every game was sent text, so its space could be a placeholder. The game's source
is read, because a trial step could have side effects.
"""

from __future__ import annotations

import ast
import contextlib
import inspect
import re
import textwrap
from collections.abc import Mapping, Sequence
from types import CodeType, FunctionType
from typing import Any

import gymnasium

_TEXT_METHODS = frozenset(name for name in dir(str) if not hasattr(list, name))
_CALL_DEPTH = 3

_sources: dict[CodeType, str] = {}
"""Of functions that came from another process, such as a notebook's."""


def collect_sources(functions: Sequence[FunctionType]) -> list[tuple[CodeType, str]]:
    """Return the source of a game's functions, for a process that cannot read it."""
    sources = []
    if any(function.__name__ == "step" for function in functions):
        for function in functions:
            with contextlib.suppress(OSError, SyntaxError):
                sources.append((function.__code__, _read_source(function.__code__)))
    return sources


def offer_sources(sources: Sequence[tuple[CodeType, str]]) -> None:
    """Let ``takes_text`` read what ``collect_sources`` returned."""
    _sources.update(sources)


def _read_source(code: CodeType) -> str:
    return _sources.get(code) or textwrap.dedent(inspect.getsource(code))


def takes_text(env: gymnasium.Env[Any, Any]) -> bool:
    """Return whether a game, or a wrapper with the same space, treats its action as text."""
    space = getattr(env, "action_space", None)
    if isinstance(space, gymnasium.spaces.Discrete) and space.n == 1:
        return True
    layer: Any = env
    while getattr(layer, "action_space", None) is space:
        if _reads_text(layer.step, 0, _CALL_DEPTH):
            return True
        if not isinstance(layer, gymnasium.Wrapper):
            break
        layer = layer.env
    return False


def _reads_text(function: Any, position: int, depth: int) -> bool:
    """Return whether a function uses an argument as text before it assigns to that name."""
    try:
        parameter = list(inspect.signature(function).parameters.values())[position]
        if parameter.annotation in (str, "str"):
            return True
        nodes = list(ast.walk(ast.parse(_read_source(inspect.unwrap(function).__code__))))
        scope = inspect.unwrap(function).__globals__ | {"self": getattr(function, "__self__", None)}
    except (AttributeError, IndexError, OSError, SyntaxError, TypeError, ValueError):
        return False
    assignments = (
        node.end_lineno or node.lineno
        for node in nodes
        if isinstance(node, ast.Assign) and parameter.name in map(ast.unparse, node.targets)
    )
    last_line = min(assignments, default=float("inf"))
    return any(
        _is_text_use(node, parameter.name, scope, depth)
        for node in nodes
        if isinstance(node, ast.expr | ast.Match) and node.lineno <= last_line
    )


def _is_text_use(node: ast.AST, name: str, scope: Mapping[str, Any], depth: int) -> bool:
    def is_action(part: ast.AST) -> bool:
        return ast.unparse(part) in (name, f"str({name})")

    match node:
        case ast.Attribute(value, attribute) if is_action(value):
            return attribute in _TEXT_METHODS
        case ast.Compare(left, _, [right]) if is_action(left) or is_action(right):
            return _has_texts(_look_up(right if is_action(left) else left, scope))
        case ast.Subscript(value, key) if is_action(key):
            return isinstance(table := _look_up(value, scope), Mapping) and _has_texts(table)
        case ast.Match(subject, [ast.match_case(ast.MatchValue(value)), *_]) if is_action(subject):
            return _has_texts(_look_up(value, scope))
        case ast.Call(ast.Attribute(value, "get" | "index"), [key, *_]) if is_action(key):
            return _has_texts(_look_up(value, scope))
        case ast.Call(callee, arguments) if name in (given := [*map(ast.unparse, arguments)]):
            called = _look_up(callee, scope)
            if isinstance(getattr(called, "__self__", None), re.Pattern):
                return True
            if getattr(called, "__module__", None) == "re":
                return True
            is_next_layer = getattr(callee, "attr", None) == "step"
            return (
                not is_next_layer
                and depth > 0
                and _reads_text(called, given.index(name), depth - 1)
            )
    return False


def _look_up(node: ast.expr, scope: Mapping[str, Any]) -> Any:
    """Return the value of a literal, a global or an attribute; else None. No property is run."""
    if isinstance(node, ast.Name):
        return scope.get(node.id)
    if isinstance(node, ast.Attribute):
        owner = _look_up(node.value, scope)
        value = inspect.getattr_static(owner, node.attr, None)
        is_method = inspect.isroutine(value) and callable(value)
        return getattr(owner, node.attr) if is_method else value
    try:
        return ast.literal_eval(node)
    except (TypeError, ValueError):
        return None


def _has_texts(value: Any) -> bool:
    """Return whether ``value`` is a text, or a collection of nothing else."""
    if isinstance(value, str):
        return True
    is_plain = isinstance(value, list | tuple | set | frozenset | dict)
    return is_plain and bool(value) and all(isinstance(item, str) for item in value)
