"""The variables of users' modules that a script uses, and that other processes import anew.

Most are copied into the pickle of the script's object. One that holds a connection, a lock or an
unseeded random generator is pickled by its name instead. One inside which the script changes
something goes along whole.
"""

import ast
import contextlib
import inspect
import re
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

_UNSEEDED = re.compile(r"\b(?:Random|RandomState|default_rng)\(\s*(?:None\s*)?\)")
_MUTATORS = frozenset(
    {"append", "extend", "insert", "remove", "pop", "clear", "sort", "reverse", "update"}
    | {"add", "discard", "setdefault", "fill", "seed", "load_state_dict"}
)


class Variable(NamedTuple):
    """A variable of a user's module. ``is_unseeded``: no code seeds the module's generators."""

    module: ModuleType
    name: str
    is_unseeded: bool


def list_variables(module: ModuleType, script: str) -> Iterator[tuple[Variable, Any]]:
    """Yield each variable of ``module`` that holds an instance, with its value."""
    file = Path(str(module.__file__))
    source = file.read_text("utf-8", "replace") if file.is_file() else ""
    is_unseeded = bool(_UNSEEDED.search(source)) and ".seed(" not in script
    for name, value in list(vars(module).items()):
        if not name.startswith("__") and _is_instance(value):
            yield Variable(module, name, is_unseeded), value


def _is_instance(value: Any) -> bool:
    is_scalar = type(value) in (str, bytes, bool, int, float, type(None))
    is_code = inspect.ismodule(value) or inspect.isclass(value) or inspect.isroutine(value)
    return not (is_scalar or is_code)


def find_changed_values(cells: Collection[str]) -> set[int]:
    """Return the ids of the objects that the code of a script or notebook changes in place."""
    nodes: list[ast.AST] = []
    for cell in cells:
        with contextlib.suppress(SyntaxError, ValueError):
            nodes += ast.walk(ast.parse(cell))
    values = (value for node in nodes for value in _resolve(_changed_by(node)))
    return {id(value) for value in values if _is_instance(value)}


def _changed_by(node: ast.AST) -> ast.expr | None:
    """Return the expression of the object that ``node`` changes in place."""
    match node:
        case (
            ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del())
        ):
            return node.value
        case ast.AugAssign():
            return node.target
        case ast.Call(func=ast.Name(id="setattr" | "delattr"), args=[target, *_]):
            return target
        case ast.Call(func=ast.Attribute(value=target, attr=method)):
            return target if method in _MUTATORS or re.fullmatch("[a-z].*_", method) else None
    return None


def _resolve(node: ast.expr | None) -> list[Any]:
    """Return the objects along a path such as ``config.CFG.sizes[0]``; no code is run."""
    if isinstance(node, ast.Name):
        return [vars(sys.modules["__main__"]).get(node.id)]
    if not isinstance(node, ast.Attribute | ast.Subscript) or not (path := _resolve(node.value)):
        return []
    if isinstance(node, ast.Subscript):
        return [*path, None]
    return [*path, inspect.getattr_static(path[-1], node.attr, None)]
