"""The variables of users' modules that a script uses, and that other processes import anew.

Most are copied into the pickle of the script's object. One that holds a connection, a lock or an
unseeded random generator is pickled by its name instead. What a script changes inside a variable
does not reach the module in another process, so a warning names it.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
import logging
import re
import sys
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

_UNSEEDED = re.compile(r"\b(?:Random|RandomState|default_rng)\(\s*(?:None\s*)?\)")
_MUTATORS = frozenset(
    {"append", "extend", "insert", "remove", "pop", "clear", "sort", "reverse", "update"}
    | {"add", "discard", "setdefault", "fill", "seed", "load_state_dict"}
)

_logger = logging.getLogger(__name__)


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


def warn_of_lost_changes(
    trees: Mapping[ModuleType, ast.Module], sent: Collection[int], cells: Collection[str]
) -> None:
    """Warn of each variable of a module inside which the script changes something.

    Args:
        trees: the modules that an object needs, with their source.
        sent: the ids of the values that go along with the object.
        cells: the source of the script, or of each cell of the notebook.
    """
    script: list[ast.AST] = []
    for cell in cells:
        with contextlib.suppress(SyntaxError, ValueError):
            script += ast.walk(ast.parse(cell))
    changed = {id(value) for node in script for value in _resolve(_changed_by(node))} - {*sent}
    # A value that only the script's own code reads by its plain name is copied with that code.
    nodes = [node for tree in trees.values() for node in ast.walk(tree)]
    read = {node.id for node in nodes if isinstance(node, ast.Name) and _is_read(node)}
    read |= {node.attr for node in (*nodes, *script) if isinstance(node, ast.Attribute)}
    for module in trees:
        classes = [value for value in vars(module).values() if inspect.isclass(value)]
        scopes: list[Any] = [kind for kind in classes if kind.__module__ == module.__name__]
        for scope in (module, *scopes):
            for name, value in vars(scope).items():
                if id(value) in changed and name in read and _is_instance(value):
                    changed.remove(id(value))
                    _warn_once(f"{scope.__name__}.{name}", str(module.__file__))


def _is_read(node: ast.Name) -> bool:
    return isinstance(node.ctx, ast.Load)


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


@functools.cache
def _warn_once(name: str, file: str) -> None:
    variable = re.sub(r"^pz_folder_\w+\.", "", name)
    _logger.warning(
        "your script changes something inside `%s`, but other processes get it as %s makes it. "
        "To send the change along, assign the whole variable: `%s = ...`",
        variable,
        file,
        variable,
    )
