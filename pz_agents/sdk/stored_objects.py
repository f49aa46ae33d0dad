"""Stores a live object in a folder, from which any process loads it as ``path/file.py:Name``.

The folder has a pickle and a short ``.py`` file that unpickles it. That file holds the object's
fingerprint, the hashes of the user's modules that it needs, and the names of files in its code. So
it is the same for the same object, and cell ids treat it like any user's file. Reading a run or a
table never loads it. Modules are pickled by name, with the values that were set in them.
"""

import contextlib
import glob
import hashlib
import importlib
import io
import os
import pickle
import pickletools
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pydantic

from pz_agents.migrate import upgrade_class_name, upgrade_module_name
from pz_agents.sdk.live_modules import (
    find_changes,
    find_variables,
    is_users,
    locate_module,
    source_place,
)
from pz_agents.sdk.pickling import Fingerprint, Pickler
from pz_agents.sdk.recompiling import Recompiler
from pz_agents.sdk.sources import file_names, find_file_names, source_files, source_hash
from pz_envs._file_journal import pause_journal
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic
from pz_envs.user_modules import import_beside

_PICKLE = "object.pickle"
_PYTHON = "{}.{}".format(*sys.version_info)
_LOADER = '''"""Loads an object as it was when a script or notebook gave it to pz."""

import pz_agents.sdk.stored_objects as _stored

_FINGERPRINT = {fingerprint!r}
_MODULES = {modules!r}
_FILES = {files!r}

{name} = _stored.restore(globals())
'''

_stored_here: set[Path] = set()
"""The folders that this process wrote; its modules have the changes already, or later ones."""


class LiveObject:
    """An object as it is now, ready to be stored.

    Attributes:
        fingerprint: of the object and of ``changes``.
        changes: the values that were set in the user's modules that it needs.
        hashes: of the source of these modules.
    """

    def __init__(self, target: Any, name: str, home: Path) -> None:
        """Read ``target``, whose script lies in ``home``.

        Raises:
            ConfigError: a part of it cannot be pickled.
        """
        self._target, self._name, self._home = target, name, home
        self.fingerprint = parts = Fingerprint(home, find_variables())
        with self._refusing():
            parts.add(target)
            self.changes = find_changes(self._users_modules())
            for change in self.changes:
                parts.trail = [change.name]
                parts.add(tuple(change))
            parts.trail = []
        self._places = {source_place(module) for module in self._users_modules()}
        for top in {name.partition(".")[0] for name in parts.imports}:  # those in its functions
            if (home / f"{top}.py").is_file():
                self._places.add(str(home / f"{top}.py"))
            elif any((home / top).glob("*.py")):
                self._places |= set(map(str, (home / top).rglob("*.py")))
        self.hashes = sorted(set(filter(None, map(source_hash, self._places))))

    def path_in(self, folder: Path, file_name: str) -> Path:
        """Return the ``.py`` file that ``store`` writes into ``folder``."""
        loader = self._find_loader(folder, file_name)
        digest = hashlib.sha256(f"{self._home}\n{file_name}\n{loader}".encode()).hexdigest()
        return folder.absolute() / digest[:16] / file_name

    def store(self, path: Path) -> None:
        """Write the ``.py`` file and the pickle.

        Raises:
            ConfigError: the object cannot be pickled, or not be unpickled again.
        """
        modules = {m.__name__: locate_module(m) for m in self._users_modules()}
        modules |= {m.__name__: locate_module(m) for m in self._users_submodules(modules)}
        data = io.BytesIO()
        pickle.dump((_PYTHON, self._home, modules), data)
        with self._refusing():
            pickler = Pickler(data, self.fingerprint.by_name)
            for change in self.changes:  # one by one: the next import may read this value
                pickler.dump(tuple(change))
            pickler.dump(None)
            pickler.dump(self._target)
            pickler.dump(list(pickler.definitions))
            _unpickle(data.getvalue(), path, applies_changes=False)
        write_atomic(path.with_name(_PICKLE), data.getvalue())
        write_atomic(path, self._find_loader(path.parents[1], path.name))
        _stored_here.add(path.parent.resolve())

    def _users_modules(self) -> list[ModuleType]:
        names = self.fingerprint.modules - {"__main__"}
        # `import lab.moves` binds `lab`, which has no file if it has no `__init__.py`.
        bare = [name for name in names if not getattr(sys.modules.get(name), "__file__", None)]
        modules = [sys.modules[name] for name in sorted(names) if is_users(sys.modules.get(name))]
        return modules + self._users_submodules(bare)

    def _users_submodules(self, packages: Any) -> list[ModuleType]:
        prefixes = tuple(f"{name}." for name in packages)
        modules = list(sys.modules.items())
        return [
            module for name, module in modules if name.startswith(prefixes) and is_users(module)
        ]

    def _find_loader(self, folder: Path, file_name: str) -> str:
        """Return the source of the ``.py`` file; one that is stored keeps its cells and runs."""
        marks = (self.fingerprint.hexdigest(), f"_MODULES = {self.hashes!r}", f"\n{self._name} = ")
        for path in sorted(folder.glob(f"*/{glob.escape(file_name)}")):
            loader = path.read_text("utf-8", "replace")
            if all(mark in loader for mark in marks):
                return loader
        files = {file for place in self._places for file in source_files(place)}
        names = (find_file_names(file.read_bytes()) for file in files)
        texts = self.fingerprint.texts.union(*names)
        script = getattr(sys.modules["__main__"], "__file__", None)
        return _LOADER.format(
            name=self._name,
            fingerprint=self.fingerprint.hexdigest(),
            modules=self.hashes,
            files=sorted(set(map(self._relative, file_names(texts - {script})))),
        )

    def _relative(self, path: str) -> str:
        return os.path.relpath(path) if path.startswith(f"{self._home}/") else path

    @contextlib.contextmanager
    def _refusing(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # foreign code: pickling may raise anything
            names = [name for name in self.fingerprint.trail if not name.startswith("__")]
            part = f" It uses `{names[-1]}`." if names else ""
            raise ConfigError(
                f"`{self._name}` cannot be sent to another process: {error}.{part} Create what "
                "cannot be pickled inside the function or class that uses it. Or put the code into "
                f"a file (%%writefile mine.py) and name it: ./mine.py:{self._name}"
            ) from error


def restore(namespace: dict[str, Any]) -> Any:
    """Return the object beside the ``.py`` file whose variables are ``namespace``.

    Raises:
        ConfigError: another version of Python stored it, and its source is gone or has changed.
    """
    path = Path(namespace["__file__"])
    if str(path.parent) in sys.path:  # the file has the name of a user's module
        sys.path.remove(str(path.parent))
    with pause_journal():  # its bytes hold paths and line numbers; the fingerprint stands for it
        data = path.with_name(_PICKLE).read_bytes()
    target, definitions = _unpickle(data, path, applies_changes=path.parent not in _stored_here)
    for item in definitions:  # so that plain pickle finds them, as it does a file's classes
        if item.__module__ == "__main__":
            item.__module__ = namespace["__name__"]
            namespace.setdefault(item.__qualname__, item)
        if isinstance(item, type) and issubclass(item, pydantic.BaseModel):
            _inherit_fields(item)
    return target


def is_of_other_python(path: Path) -> bool:
    """Return whether a ``.py`` file loads an object that another version of Python stored."""
    try:
        header = pickletools.genops(path.with_name(_PICKLE).read_bytes())
        return next(text for _, text, _ in header if isinstance(text, str)) != _PYTHON
    except OSError, ValueError, StopIteration:
        return False


def _inherit_fields(model: type[pydantic.BaseModel]) -> None:
    """Give a stored class the fields that its imported bases have now; its pickle has a copy."""
    bases = (base for base in reversed(model.__mro__[1:]) if issubclass(base, pydantic.BaseModel))
    fields = {name: field for base in bases for name, field in base.model_fields.items()}
    if missing := fields.keys() - model.model_fields.keys() - model.__class_vars__:
        model.model_fields.update({name: fields[name] for name in sorted(missing)})
        model.model_rebuild(force=True)


def _unpickle(data: bytes, path: Path, *, applies_changes: bool) -> tuple[Any, list[Any]]:
    """Return the object, and the classes and functions that came with it."""
    stream = io.BytesIO(data)
    python, home, modules = pickle.load(stream)
    # After a move, the project is around the stored object, or it is the working folder.
    homes = (home, *path.parents[2:4], Path.cwd())
    now = next((new for new in homes if new.is_dir() and _has_modules(modules, home, new)), home)
    modules = {key: (_moved(root, home, now), name) for key, (root, name) in modules.items()}
    roots = dict.fromkeys((now, *(root for root, _ in modules.values())))
    sys.path += [str(root) for root in roots if str(root) not in sys.path]
    unpickler = _Unpickler(stream, modules)
    if python != _PYTHON:

        def find_script(script: Path) -> Path:
            return next(filter(Path.is_file, (_moved(script, home, new) for new in homes)), script)

        origin = f"Python {python} stored {path}, this is Python {_PYTHON}"
        unpickler.recompiler = Recompiler(origin, find_script, unpickler.import_module)
    while (change := unpickler.load()) is not None:
        module, owner, name, value = change
        for part in filter(None, owner.split(".")):
            module = getattr(module, part)
        if applies_changes:
            setattr(module, name, value)
    return unpickler.load(), unpickler.load()


def _moved(folder: Path, home: Path, now: Path) -> Path:
    return now / folder.relative_to(home) if folder.is_relative_to(home) else folder


def _has_modules(modules: dict[str, tuple[Path, str]], home: Path, now: Path) -> bool:
    tops = (_moved(root, home, now) / name.partition(".")[0] for root, name in modules.values())
    return all(top.exists() or top.with_suffix(".py").exists() for top in tops)


class _Unpickler(pickle.Unpickler):
    """Takes each of the user's modules from its own folder."""

    def __init__(self, file: io.BytesIO, modules: dict[str, tuple[Path, str]]) -> None:
        super().__init__(file)
        self._modules = modules
        self.recompiler: Recompiler | None = None

    def persistent_load(self, pid: tuple[ModuleType, str]) -> Any:
        return getattr(*pid)

    def find_class(self, module: str, name: str) -> Any:
        if module == "__main__":
            raise pickle.UnpicklingError(f"`{name}` can only be pickled by its name")
        if module in self._modules:
            module = self.import_module(module).__name__
        found = super().find_class(*upgrade_class_name(module, name))
        if not module.startswith("cloudpickle"):
            return found
        if name == "subimport":
            return self.import_module
        return self.recompiler.replace_maker(name, found) if self.recompiler else found

    def import_module(self, name: str) -> ModuleType:
        if name in self._modules:
            return import_beside(*self._modules[name])
        return importlib.import_module(upgrade_module_name(name))
