"""From a class, a function or any other object to the name by which every process can load it.

Settings hold names, because workers and later runs load them anew. What was imported, and is as
its file makes it, is named by that file or module. Anything else is stored as it is now: see
``stored_objects``. The same object gives the same name, and so the same cell id.
"""

import functools
import inspect
import keyword
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

from pz_agents._user_code import is_pz_module
from pz_agents.sdk.live_modules import find_changes, is_users, locate_module, may_be_changed
from pz_envs.datasets import cache_dir

_MAIN = "__main__"

_given_names: dict[int, tuple[Any, str]] = {}
"""Objects by their id, each with its first name; a later variable does not rename it."""


def name_of(target: object, folder: Path | None = None, *, store: bool = True) -> str:
    """Return ``path/file.py:Name`` or ``package.module:Name`` of an object.

    Args:
        target: a class, a function, a partial, an instance, or any other object.
        folder: where an object that no file makes is stored; None: in pz's cache.
        store: False only tells the name, and writes nothing.

    Raises:
        ConfigError: it has to be stored, and a part of it cannot be pickled.
    """
    module, name = next(_find_variables(target), (None, ""))
    if module is not None and not is_users(module):
        return f"{module.__name__}:{name}"
    if module is not None and _is_as_written(target) and not find_changes([module]):
        is_aliased = (
            module.__name__.startswith("pz_folder_") and "." not in locate_module(module)[1]
        )
        is_file = is_aliased or not module.__package__
        return f"{module.__file__ if is_file else module.__name__}:{name}"
    from pz_agents.sdk.stored_objects import LiveObject

    name = name or _given_names.setdefault(id(target), (target, _choose_name(target)))[1]
    main = sys.modules[_MAIN]
    script = Path(str(main.__file__)).absolute() if is_users(main) else Path.cwd() / "notebook.py"
    folder = folder or cache_dir() / "code"
    live = LiveObject(target, name, script.parent)
    path = live.path_in(folder, Path(str(module.__file__)).name if module else script.name)
    if store:
        live.store(path)
    return f"{path}:{name}"


def is_stored_object(name: str) -> bool:
    """Return whether ``name`` is that of an object from a script or a notebook."""
    return re.search(r"/[0-9a-f]{16}/[^/]+\.py:\w+$", name) is not None


def _find_variables(target: Any) -> Iterator[tuple[ModuleType, str]]:
    """Yield the imported modules that have ``target`` as a variable, first the one it is from."""
    home = sys.modules.get(getattr(target, "__module__", None) or "")
    if home is not None and home.__name__ != _MAIN:
        names = [name for name, value in vars(home).items() if value is target]
        if names := [name for name in names if _is_definition(target) or name[0] != "_"]:
            yield home, min(names, key=lambda name: name != getattr(target, "__name__", ""))
    if _is_definition(target) and target.__module__ == _MAIN:
        return
    modules = [m for m in list(sys.modules.values()) if isinstance(m, ModuleType)]
    # A module stands after those that it imports, so the first that has the object defines it.
    for module in sorted(modules, key=lambda module: not is_pz_module(module.__name__)):
        names = [name for name, value in vars(module).items() if value is target and name[0] != "_"]
        is_imported = names and module.__name__ != _MAIN
        if is_imported and (is_pz_module(module.__name__) or is_users(module)):
            yield module, names[0]


def _is_definition(value: Any) -> bool:
    return inspect.isclass(value) or inspect.isroutine(value)


def _is_as_written(target: Any) -> bool:
    """Return whether an imported object is no instance that the script may have changed."""
    is_fixed = isinstance(target, tuple | functools.partial) or _is_definition(target)
    return is_fixed or not may_be_changed(target)


def _choose_name(target: Any) -> str:
    """Return the main module's variable for an object, else the name of its function or class."""
    inner = target.func if isinstance(target, functools.partial) else target
    own = getattr(inner, "__name__", None) or type(inner).__name__
    variables = vars(sys.modules[_MAIN]).items()
    names = [name for name, value in variables if value is target and not name.startswith("_")]
    is_top_level = _is_definition(target) and "<" not in getattr(target, "__qualname__", "<")
    if names and own not in names and not is_top_level:
        return names[0]
    name = re.sub(r"\W", "", own)
    return f"{name}_" if keyword.iskeyword(name) else name
