"""How a user's imported module differs from its file, which is all that other processes see.

A script may set ``config.SIZE = 5`` or ``Game.size = 5`` before it hands an object to pz. Such
values are found by comparing the module with its source; nothing is run. What the module's own code
changes, such as a cache or a counter, is not among them.
"""

import abc
import ast
import contextlib
import logging
import re
import sys
import sysconfig
from collections.abc import Iterator
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from pz_agents._user_code import is_library_file, is_pz_module
from pz_agents.sdk.imported_values import Variable, find_changed_values, list_variables
from pz_agents.sdk.sources import source_files

_SCALARS = (str, bytes, bool, int, float, type(None))
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)

_logger = logging.getLogger(__name__)


class Change(NamedTuple):
    """A variable of a module, or an attribute of its class ``owner``, and the value it has now."""

    module: ModuleType
    owner: str
    name: str
    value: Any


def is_users(module: ModuleType | None) -> bool:
    """Return whether a module comes from a ``.py`` file that is neither installed nor pz's."""
    file = vars(module).get("__file__") if isinstance(module, ModuleType) else None
    if module is None or not isinstance(file, str) or not file.endswith(".py"):
        return False
    return not (is_pz_module(module.__name__) or is_library_file(file))


def locate_module(module: ModuleType) -> tuple[Path, str]:
    """Return the folder from which a user's module is imported, and its name from there."""
    file = Path(str(module.__file__)).absolute()
    if module.__name__.startswith("pz_file_"):
        return file.parent, file.stem
    name = re.sub(r"^pz_folder_\w+\.", "", module.__name__)
    return file.parents[min(name.count(".") + (file.stem == "__init__"), len(file.parts) - 2)], name


def source_place(module: ModuleType) -> str:
    """Return what ``source_hash`` takes for a user's module."""
    return module.__name__ if module.__package__ else str(module.__file__)


def find_changes(modules: list[ModuleType]) -> list[Change]:
    """Return the changes in users' ``modules`` and in those that they import, imported ones first.

    Warnings name each module whose code is not that of its file.
    """
    files = {file for module in modules for file in source_files(source_place(module))}
    names = {file.name for file in files}
    changes: list[Change] = []
    mutated = find_changed_values(_main_cells())
    for module in list(sys.modules.values()):
        file = vars(module).get("__file__") if isinstance(module, ModuleType) else None
        if not isinstance(file, str) or Path(file).name not in names:
            continue
        if module.__name__ != "__main__" and Path(file).resolve() in files:
            with contextlib.suppress(OSError, SyntaxError):  # loading the file reports it
                tree = ast.parse(Path(file).read_bytes())
                _warn_if_edited(module, tree)
                changes += _changes_in(module, module, tree, tree.body, mutated)
    return changes


def find_variables() -> dict[int, Variable]:
    """Return the variables of users' modules by the id of their value, but those that were set."""
    variables: dict[int, Variable] = {}
    assigned, script = find_changed_values(_main_cells()), _main_source()
    installed = tuple(f"{sysconfig.get_path(name)}/" for name in ("stdlib", "purelib"))
    # A module stands after those that it imports, so the first that has a value defines it.
    for module in list(sys.modules.values()):
        file = vars(module).get("__file__") if isinstance(module, ModuleType) else None
        is_installed = str(file).startswith(installed)  # much quicker than `is_users`
        is_script = module is sys.modules["__main__"]  # multiprocessing gives it a second name
        if not (is_script or is_installed) and is_users(module):
            assigned |= {id(vars(module).get(key)) for key in _assigned_by_main(module)}
            for variable, value in list_variables(module, script):
                variables.setdefault(id(value), variable)
    return {key: variable for key, variable in variables.items() if key not in assigned}


def _changes_in(
    module: ModuleType, scope: Any, tree: ast.Module, body: list[ast.stmt], mutated: set[int]
) -> Iterator[Change]:
    owner = "" if scope is module else scope.__qualname__
    own = {name for node in ast.walk(tree) for name in _changed_by(node)}
    bindings: dict[str, list[ast.stmt]] = {}
    for statement in body:
        for name in _bound_by(statement):
            bindings.setdefault(name, []).append(statement)
    assigned = _assigned_by_main(scope)
    # `import *` and a metaclass, such as pydantic's, add values that the source does not show.
    has_unwritten = "*" in bindings or type(scope) not in (ModuleType, type, abc.ABCMeta)
    for name, value in list(vars(scope).items()):
        statements = bindings.get(name, [])
        is_own_class = isinstance(value, type) and value.__module__ == module.__name__
        if is_own_class and statements and isinstance(statements[-1], ast.ClassDef):
            yield from _changes_in(module, value, tree, statements[-1].body, mutated)
        elif (
            name in assigned
            or id(value) in mutated
            or (isinstance(value, FunctionType) and value.__module__ == "__main__")
            or (
                not (name.startswith("_") or name in own or (not statements and has_unwritten))
                and _is_literal(value)
                and _differs(value, statements)
            )
        ):
            yield Change(module, owner, name, value)


def _differs(value: Any, statements: list[ast.stmt]) -> bool:
    """Return whether the statements that bind a variable surely give it another value."""
    if len(statements) != 1 or not isinstance(statements[0], ast.Assign | ast.AnnAssign):
        return not statements
    if isinstance(statements[0], ast.Assign) and not isinstance(statements[0].targets[0], ast.Name):
        return False
    try:
        written = ast.literal_eval(statements[0].value or "")
    except ValueError, SyntaxError, TypeError:
        return False
    return bool(written != value or type(written) is not type(value))


def _bound_by(node: ast.AST) -> Iterator[str]:
    if isinstance(node, _DEFINITIONS):
        yield node.name
    elif isinstance(node, ast.alias):
        yield node.asname or node.name.partition(".")[0]
    elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
        yield node.id
    else:
        for child in ast.iter_child_nodes(node):
            yield from _bound_by(child)


def _changed_by(node: ast.AST) -> list[str]:
    """Return the variables that a piece of code may change, other than by binding them there."""
    if isinstance(node, ast.Global):
        return node.names
    target: ast.AST | None = None
    if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Store):
        target = node.value
    elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
        target = None if getattr(node.value, "id", "") == "self" else node
    elif isinstance(node, ast.Attribute) and node.attr in ("append", "add", "setdefault", "update"):
        target = node.value
    return [str(getattr(target, "id", "") or getattr(target, "attr", ""))]


def may_be_changed(instance: Any) -> bool:
    """Return whether the script or notebook uses an attribute or a method of an object."""
    main = vars(sys.modules["__main__"])
    return any(main.get(word) is instance for word in re.findall(r"(\w+)\.\w", _main_source()))


def _main_source() -> str:
    return "\n".join(_main_cells())


def _main_cells() -> list[str]:
    main = vars(sys.modules["__main__"])
    if "_ih" in main:  # IPython's input history
        return list(main["_ih"])
    file = Path(main.get("__file__") or "")
    return [file.read_text("utf-8", "replace")] if file.is_file() else []


def _assigned_by_main(scope: Any) -> set[str]:
    """Return the attributes of a module or class to which the script or notebook assigns."""
    main = vars(sys.modules["__main__"])
    pairs = re.findall(r"(\w+)\.(\w+)(?:\[.*\])?\s*[-+*/|]?=[^=]", _main_source())
    short = scope.__name__.rpartition(".")[2]
    return {name for word, name in pairs if word == short or main.get(word) is scope}


def _is_literal(value: Any) -> bool:
    if type(value) is dict:
        return all(map(_is_literal, (*value, *value.values())))
    if type(value) in (list, tuple, set):
        return all(map(_is_literal, value))
    return type(value) in _SCALARS


def _warn_if_edited(module: ModuleType, tree: ast.Module) -> None:
    if not isinstance(module.__loader__, SourceFileLoader):  # pytest, for one, rewrites code
        return
    codes = [compile(tree, str(module.__file__), "exec", dont_inherit=True)]
    for code in codes:
        codes += [item for item in code.co_consts if isinstance(item, CodeType)]
    written = set(map(_body, codes))
    values = list(vars(module).values())
    values += [item for v in values if isinstance(v, type) for item in vars(v).values()]
    live = (value.__code__ for value in values if isinstance(value, FunctionType))
    if any(code.co_filename == module.__file__ and _body(code) not in written for code in live):
        _logger.warning(
            "%s was edited after it was imported. pz runs the file as it is now; "
            "importlib.reload gives this process the same code",
            module.__file__,
        )


def _body(code: CodeType) -> tuple[Any, ...]:
    constants = tuple(item for item in code.co_consts if not isinstance(item, CodeType))
    return code.co_code, code.co_names, constants
