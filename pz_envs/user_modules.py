"""Runs users' files so that each imports the modules beside it, and not those of another folder.

Python knows a module by its name alone, so two folders cannot both have a ``config.py``. Here the
``import`` statements of a user's file look into its own folder first. A module from there has its
plain name if Python would find the same file. Otherwise it is in a package that stands for the
folder. Python's own and installed modules always come first. ``importlib.import_module`` is not
affected.
"""

import builtins
import functools
import hashlib
import importlib
import importlib.util
import sys
import sysconfig
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

_folders: dict[str, Path] = {}
"""The user's folder of each top-level module that was imported from one."""

_added: set[Path] = set()
"""The folders that ``run_file`` has put on ``sys.path``."""


def is_pz_module(name: str) -> bool:
    """Return whether a module belongs to one of pz's three packages."""
    return name.partition(".")[0] in ("pz_envs", "pz_agents", "pz_bench")


@functools.cache  # a run asks this of thousands of modules, several times
def is_library_file(file: str) -> bool:
    """Return whether a source file belongs to Python or to an installed package."""
    if file.startswith("<"):
        return True
    path = Path(file).resolve()
    is_installed = "site-packages" in path.parts or "dist-packages" in path.parts
    return is_installed or not library_folders().isdisjoint(path.parents)


@functools.cache
def library_folders() -> set[Path]:
    """Return the folders of Python's own modules and of installed packages."""
    names = ("stdlib", "platstdlib", "purelib", "platlib")
    return {Path(sysconfig.get_path(name)).resolve() for name in names}


def run_file(path: Path) -> ModuleType:
    """Run a file as a module with a name of its own, and return that. Its errors pass through."""
    name = f"pz_file_{path.stem}_{_digest(path)}"
    loader = _Loader(name, str(path), path.parent)
    spec = importlib.util.spec_from_file_location(name, path, loader=loader)
    assert spec is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    if str(path.parent) not in sys.path:
        sys.path.append(str(path.parent))
        _added.add(path.parent.resolve())
    try:
        loader.exec_module(module)
    except BaseException:
        del sys.modules[name]
        raise
    return module


def import_beside(folder: Path, name: str) -> ModuleType:
    """Return the module that ``import name`` gives a file in ``folder``."""
    return importlib.import_module(_prefix(name.partition(".")[0], [folder]) + name)


def _digest(path: Path) -> str:
    return hashlib.sha256(str(path).encode()).hexdigest()[:12]


def _prefix(top: str, folders: Sequence[Path]) -> str:
    """Return what goes before ``top`` to import it from the first of ``folders`` that has it."""
    specs = ((folder, _find_in(folder, top)) for folder in folders)
    folder, wanted = next((pair for pair in specs if pair[1]), (None, None))
    if folder is None or wanted is None or is_pz_module(top):
        return ""
    try:
        usual = importlib.util.find_spec(top)
    except ValueError:  # a module that a program has put there
        return ""
    if usual is not None and not _is_rival(usual, wanted):
        if _location(usual) == _location(wanted):
            _register(top, folder)
        return ""
    package = f"pz_folder_{_digest(folder)}"
    if package not in sys.modules:
        spec = ModuleSpec(package, None, is_package=True)
        spec.submodule_search_locations = [str(folder)]
        sys.modules[package] = importlib.util.module_from_spec(spec)
    _register(package, folder)
    return f"{package}."


def _find_in(folder: Path, top: str) -> ModuleSpec | None:
    spec = PathFinder.find_spec(top, [str(folder)])
    if spec is None or spec.has_location:
        return spec
    if not any((folder / top).glob("*.py")):  # a folder of data
        return None
    spec.submodule_search_locations = [str(folder / top)]  # else it would follow `sys.path`
    return spec


def _is_rival(usual: ModuleSpec, wanted: ModuleSpec) -> bool:
    """Return whether Python would take a module of another user's folder for the wanted one."""
    place = _location(usual)
    if place is None or place == _location(wanted) or is_library_file(str(place)):
        return False
    folder = place.parent if usual.submodule_search_locations is None else place.parent.parent
    is_beside_a_file = usual.name in _folders or folder in _added
    # As in Python, a folder without `__init__.py` hides no package that is found elsewhere.
    return wanted.has_location or not usual.has_location or is_beside_a_file


def _location(spec: ModuleSpec) -> Path | None:
    places = [spec.origin] if spec.has_location else list(spec.submodule_search_locations or ())
    return Path(str(places[0])).resolve() if places else None


def _register(top: str, folder: Path) -> None:
    _folders[top] = folder
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder)


class _Finder:
    """Gives the modules of users' folders a ``_Loader``; they are found as usual."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        folder = _folders.get(name.partition(".")[0])
        spec = None if folder is None else PathFinder.find_spec(name, path, target)
        if folder is None or spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        if folder.resolve() not in Path(spec.loader.path).parent.resolve().joinpath("_").parents:
            return None
        spec.loader = _Loader(name, spec.loader.path, folder)
        return spec


class _Builtins(dict[str, Any]):
    """Python's built-ins with another ``__import__``.

    Names that are added later, such as gettext's ``_``, and those that programs patch, are looked
    up in ``builtins`` at every use. The rest is copied, which is faster.
    """

    _PATCHED = ("input", "open", "print", "breakpoint", "_")

    def __init__(self, importer: Any) -> None:
        copied = {key: value for key, value in vars(builtins).items() if key not in self._PATCHED}
        super().__init__(copied, __import__=importer)

    def __missing__(self, name: str) -> Any:
        return vars(builtins)[name]


class _ModuleBuiltins(dict[str, Any]):
    """Gives ``_Builtins`` to Python code, and a full copy to C code, which reads only real entries.

    NumPy's ``fromfile`` takes ``open`` from there.
    """

    __slots__ = ("__getitem__", "__setitem__")  # methods would slow down every use of a built-in

    def __init__(self, importer: Any) -> None:
        super().__init__(vars(builtins), __import__=importer)
        live = _Builtins(importer)
        for name in self.__slots__:
            setattr(self, name, getattr(live, name))

    def __contains__(self, name: object) -> bool:
        return name in vars(builtins)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the entries; ``exec`` leaves this object among a program's variables."""
        return type(self), (self["__import__"],)


class _Loader(SourceFileLoader):
    """Runs a module with an ``__import__`` that looks into ``folder`` first."""

    def __init__(self, name: str, path: str, folder: Path) -> None:
        super().__init__(name, path)
        self._folder = folder
        self._prefixes: dict[str, str] = {}
        self._path_before: set[str] | None = None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = _ModuleBuiltins(self._import)
        # Cached bytecode would hide an edit that keeps the size and the second of the last one.
        code = compile(Path(self.path).read_bytes(), self.path, "exec", dont_inherit=True)
        self._path_before = set(sys.path)
        try:
            exec(code, vars(module))
        finally:
            self._path_before = None

    def _import(
        self,
        name: str,
        globals: Any = None,
        locals: Any = None,
        fromlist: Sequence[str] = (),
        level: int = 0,
    ) -> ModuleType:
        top = name.partition(".")[0]
        if not level and top not in self._prefixes:
            is_namesake = Path(self.path) == self._folder / f"{top}.py"  # it wraps another module
            self._prefixes[top] = "" if is_namesake else _prefix(top, self._search_folders())
        prefix = "" if level else self._prefixes[top]
        module = builtins.__import__(prefix + name, globals, locals, fromlist, level)
        return sys.modules[prefix + top] if prefix and not fromlist else module

    def _search_folders(self) -> list[Path]:
        """Return the module's folder, and around it those that it has just put on ``sys.path``."""
        before = self._path_before
        if before is None:
            return [self._folder]
        first = next((n for n, entry in enumerate(sys.path) if entry in before), 0)
        added = [Path(entry).absolute() for entry in sys.path if entry not in before]
        return [*added[:first], self._folder, *added[first:]]
