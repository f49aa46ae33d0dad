"""Pickles a live object with cloudpickle, and gives it a hash that is the same in every process.

A pickle's bytes differ between two runs of one script: they hold line numbers, random ids of
classes, and sets in the order of their hashes. ``Fingerprint`` goes through the same parts of the
object and leaves these out.
"""

import contextlib
import dis
import functools
import hashlib
import io
import sys
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path, PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, TypeVar

import cloudpickle

from pz_agents.sdk.imported_values import Variable

_SCALARS = (str, bytes, bool, int, float, complex, type(None), type(...))
_CACHED = type(functools.cache(len))
_SHARED_STATE = ("random", "numpy.random", "os", "sys")
"""Modules whose objects, such as the generator behind ``random.choice``, each process has anew."""
_LOCKS = {type(make()): make for make in (threading.Lock, threading.RLock)}
_GENERATORS = ("Random", "RandomState", "Generator")
_BOOKKEEPING = ("__module__", "__doc__", "__firstlineno__", "__slotnames__", "__signature__")
_ANNOTATIONS = (
    "__annotations__",
    "__annotations_cache__",
    "__annotate_func__",
    "__classdictcell__",
)
_LAYOUT = ("NOP", "PUSH_NULL", "EXTENDED_ARG")
_JUMPS = frozenset((*dis.hasjrel, *dis.hasjabs))


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no types
    """Also pickles cached functions and locks, and makes a class anew wherever it is unpickled.

    ``by_name`` has, by their id, the values that are pickled as the name of their variable.
    """

    def __init__(self, file: io.BytesIO, by_name: Mapping[int, Variable] = {}) -> None:
        super().__init__(file, protocol=4)
        self._by_name = by_name
        self.definitions: list[Any] = []
        """The classes and functions that were pickled by value."""
        self._shared = {
            id(value): (getattr, (module, name))
            for module in filter(None, map(sys.modules.get, _SHARED_STATE))
            for name, value in vars(module).items()
            if name in ("environ", "stdout", "stderr") or _is_generators_method(value)
        }

    def persistent_id(self, target: Any) -> tuple[ModuleType, str] | None:
        """Return the module and the name of a value that is not copied."""
        variable = self._by_name.get(id(target))
        return None if variable is None else (variable.module, variable.name)

    def reducer_override(self, target: Any) -> Any:
        """Return how to make ``target`` again; NotImplemented leaves that to pickle."""
        if id(target) in self._shared:
            return self._shared[id(target)]
        if type(target) in _LOCKS:
            return _LOCKS[type(target)], ()
        if isinstance(target, _CACHED) and not is_importable(target):
            return _cache, (target.__wrapped__, target.cache_parameters())
        if isinstance(target, functools.cached_property):  # it holds a lock
            return functools.cached_property, (target.func,), {"attrname": target.attrname}
        reduced = super().reducer_override(target)
        if reduced is NotImplemented or len(reduced) == 2:
            return reduced
        self.definitions.append(target)
        if isinstance(target, FunctionType):
            return reduced
        # With its tracking id, unpickling here would overwrite the methods of the user's own class.
        make, (*arguments, _, extra), *rest = reduced
        return make, (*arguments, None, extra), *rest


def _is_generators_method(value: Any) -> bool:
    return type(getattr(value, "__self__", None)).__name__ in ("Random", "RandomState")


def _cache(function: Any, parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


def is_importable(target: Any) -> bool:
    """Return whether another process finds a class or function by its module and name."""
    value: Any = sys.modules.get(getattr(target, "__module__", None) or "")
    if value is None or target.__module__ == "__main__":
        return False
    for part in getattr(target, "__qualname__", "").split("."):
        value = getattr(value, part, None)
    return value is target


class Fingerprint:
    """A hash of an object with all that it uses, and a list of what it refers to.

    Attributes:
        modules: the modules that it uses, by name.
        imports: the names in the ``import`` statements of its functions.
        texts: all strings and paths in it.
        trail: the variables that lead to the part being read; after an error, to its cause.
        by_name: those of the ``variables`` that count by their name, by the id of their value.
    """

    def __init__(self, home: Path, variables: Mapping[int, Variable] = {}) -> None:
        """Start a hash in which paths are relative to ``home``.

        ``variables`` are those of imported modules, by the id of their value.
        """
        self.by_name: dict[int, Variable] = {}
        self._variables = variables
        self._locks = self._generators = 0
        self.modules: set[str] = set()
        self.imports: set[str] = set()
        self.texts: set[str] = set()
        self.trail: list[str] = []
        self._home = str(home)
        self._hash = hashlib.sha256()
        self._seen: dict[int, tuple[int, Any]] = {}
        self._pickler = Pickler(io.BytesIO())

    def hexdigest(self) -> str:
        """Return the hash of all that was added."""
        return self._hash.hexdigest()

    def add(self, value: Any) -> None:
        """Add an object; raises what pickling it would."""
        variable = self._variables.get(id(value))
        if variable is None:
            self._add_value(value)
        elif id(value) in self.by_name or not self._try_value(value, variable.is_unseeded):
            self.by_name[id(value)] = variable
            self.add(("imported", variable.module, variable.name))

    def _try_value(self, value: Any, is_unseeded: bool) -> bool:
        """Add a value, unless a copy of it is impossible, is not the same, or differs by start."""
        before, seen, trail = self._hash.copy(), len(self._seen), len(self.trail)
        locks, generators, texts = self._locks, self._generators, set(self.texts)
        with contextlib.suppress(Exception):  # foreign code: pickling may raise anything
            self._add_value(value)
            if self._locks == locks and (self._generators == generators or not is_unseeded):
                return True
        self._hash, self._locks, self._generators, self.texts = before, locks, generators, texts
        del self.trail[trail:]
        while len(self._seen) > seen:
            self._seen.popitem()
        return False

    def _add_value(self, value: Any) -> None:
        kind = type(value)
        self._locks += kind in _LOCKS
        self._generators += kind.__name__ in _GENERATORS
        if kind is str or isinstance(value, PurePath):
            self.texts.add(text := str(value))
            is_home = f"{text}/".startswith(f"{self._home}/")
            self._write(kind.__name__, text.replace(self._home, "\0", 1) if is_home else text)
        elif kind in _SCALARS:
            self._write(kind.__name__, value)
        elif kind is tuple:
            self._write("tuple", len(value))
            for item in value:
                self.add(item)
        elif kind in (set, frozenset):
            self._write(kind.__name__, sorted(map(self._hash_apart, value)))
        elif kind is CodeType:
            self._add_code(value)
        elif isinstance(value, ModuleType) and value.__name__ in sys.modules:
            self.modules.add(value.__name__)
            self._write("module", _plain_name(value.__name__))
        elif isinstance(value, type | FunctionType | _CACHED) and self._is_reference(value):
            self.modules.add(value.__module__)
            self._write(_plain_name(value.__module__), value.__qualname__)
        elif id(value) in self._seen:
            self._write("again", self._seen[id(value)][0])
        else:
            self._seen[id(value)] = len(self._seen), value  # kept alive, so that its id is its own
            self.add(self._parts(value))

    def _is_reference(self, value: Any) -> bool:
        is_built_in = isinstance(value, type) and value.__module__ == "builtins"
        return is_built_in or is_importable(value)

    def _write(self, kind: str, value: Any) -> None:
        data = value if isinstance(value, bytes) else ascii(value).encode()
        self._hash.update(f"{kind} {len(data)} ".encode() + data)

    def _hash_apart(self, value: Any) -> str:
        whole, count = self._hash, len(self._seen)
        self._hash = hashlib.sha256()
        self.add(value)
        part, self._hash = self._hash, whole
        while len(self._seen) > count:
            self._seen.popitem()
        return part.hexdigest()

    def _add_named(self, values: dict[str, Any]) -> None:
        for name in sorted(values):
            self.trail.append(name)
            self.add((name, values[name]))
            self.trail.pop()

    def _parts(self, value: Any) -> tuple[Any, ...]:
        """Return what an object is made of; the parts that have names are added at once."""
        if type(value) in (list, dict):
            return type(value), *(value.items() if type(value) is dict else value)
        if isinstance(value, FunctionType):
            self._add_named(_variables(value))
            return value.__code__, value.__defaults__, value.__kwdefaults__, vars(value)
        if isinstance(value, type):
            self._add_named({k: v for k, v in vars(value).items() if _describes_class(k)})
            return value.__qualname__, type(value), value.__bases__
        if isinstance(value, _CACHED):
            return value.__wrapped__, value.cache_parameters()
        if isinstance(value, TypeVar):  # its pickle has a random id
            return (value.__name__,)
        if (torch := sys.modules.get("torch")) and isinstance(value, torch.Tensor):
            # Its pickle has its address in memory.
            data = value.detach().cpu().reshape(-1).contiguous().view(torch.uint8)
            return str(value.dtype), tuple(value.shape), data.numpy().tobytes()
        reduced = self._pickler.reducer_override(value)
        if reduced is NotImplemented:
            reducer = self._pickler.dispatch_table.get(type(value))
            reduced = reducer(value) if reducer else value.__reduce_ex__(4)
        if isinstance(reduced, str):
            return getattr(value, "__module__", None), reduced
        return tuple(tuple(part) if isinstance(part, Iterator) else part for part in reduced)

    def _add_code(self, code: CodeType) -> None:
        """Add the instructions, without those that depend on the lines or on the rest of a file."""
        kept = [item for item in dis.get_instructions(code) if item.opname not in _LAYOUT]
        counts = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount)
        self._write(code.co_name, (counts, code.co_varnames, code.co_flags & 0x2AC))
        for item in kept:
            if item.opname == "IMPORT_NAME":
                self.imports.add(item.argval)
            name = item.opname
            if item.opcode in _JUMPS:
                self._write(name, sum(other.offset < item.argval for other in kept))
            elif item.opcode in dis.hasconst:
                self.add((name, code.co_consts[item.arg or 0]))
            else:
                self._write(name, item.argval if isinstance(item.argval, str) else item.arg)
        for entry in dis.Bytecode(code).exception_entries:  # type: ignore[attr-defined]
            self._write("try", [sum(other.offset < end for other in kept) for end in entry[:3]])


def _plain_name(module: str) -> str:
    """Return a module's name without the hash of its folder, which pz adds to users' files."""
    if module.startswith("pz_file_"):
        return module.rpartition("_")[0]
    return module.partition(".")[2] if module.startswith("pz_folder_") else module


def _describes_class(name: str) -> bool:
    is_derived = name.startswith("__pydantic_") and name != "__pydantic_fields__"
    return not is_derived and name not in (*_BOOKKEEPING, *_ANNOTATIONS, "_abc_impl")


def _variables(function: FunctionType) -> dict[str, Any]:
    """Return the global variables that a function uses, and those of its closure."""
    names: set[str] = set()
    codes = [function.__code__]
    for code in codes:
        codes += [item for item in code.co_consts if isinstance(item, CodeType)]
        names |= {item.argval for item in dis.get_instructions(code) if "_GLOBAL" in item.opname}
    values = {name: function.__globals__[name] for name in names & function.__globals__.keys()}
    return values | dict(zip(codes[0].co_freevars, function.__closure__ or (), strict=True))
