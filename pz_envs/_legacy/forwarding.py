"""Serves the modules, names and arguments of earlier releases, so that today's modules need none.

A ``Forwarder`` is an import finder for one package. It makes the modules that are gone, and adds
old names and arguments to a module right after that is imported. Every use of an old form gives a
``DeprecationWarning`` that names the successor.

The tables are in each package's ``_legacy/names.py``. They hold only text, so reading them imports
nothing. A place is written ``package.module:Name`` or ``package.module:Class.member``.

``MODULES``: a module that is gone -> the module that has its names now.
``MOVED``: an old place -> the place of the same thing now. A member stays in its class.
``REBUILT``: an old place -> (the place of its stand-in below ``_legacy``, what to use instead). The
    stand-in of a member is a function of the object: a method, a ``property`` or a
    ``class_property``.
``KEYWORDS``: a function or method -> {old keyword: new keyword}.
``CALLS``: a function or method -> the place of its adapter below ``_legacy``. The adapter is called
    in its stead, with the function as its first argument. The adapter's defaults and keyword-only
    parameters are added to the signature.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import operator
import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from importlib.machinery import ModuleSpec
from types import FrameType, ModuleType
from typing import Any

Function = Callable[..., Any]


def warn_old(old: str, successor: str) -> None:
    """Warn that ``old`` is deprecated, at the line of the program that used it."""
    warn_caller(f"{old} is deprecated; use {successor}")


def warn_caller(message: str) -> None:
    """Give a ``DeprecationWarning`` at the first line outside ``_legacy`` and the import system."""
    level = 1
    frame: FrameType | None = sys._getframe()
    while frame is not None and "._legacy" in frame.f_globals.get("__name__", ""):
        frame = frame.f_back
        level += 1
        while frame is not None and frame.f_code.co_filename.startswith("<frozen importlib"):
            frame = frame.f_back  # `warnings` does not count these frames either
    warnings.warn(message, DeprecationWarning, stacklevel=level)


def resolve(place: str) -> Any:
    """Return what ``package.module:Name`` names."""
    module, _, path = place.partition(":")
    return operator.attrgetter(path)(importlib.import_module(module))


class class_property(property):
    """The stand-in of a class variable: it is read from the class as well as from its objects."""


def _dotted(place: str) -> str:
    return place.replace(":", ".")


class Forwarder:
    """The import finder of one package.

    Args:
        tables: the package's ``_legacy.names``.
    """

    forwards_old_names = True

    def __init__(self, tables: ModuleType) -> None:
        self._tables = tables
        self._folder = tables.__package__
        places = (*tables.MOVED, *tables.REBUILT, *tables.KEYWORDS, *tables.CALLS)
        self._modules = {place.partition(":")[0] for place in places} | set(tables.MODULES)

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return how to load a module that the tables name; None for every other module."""
        if name not in self._modules:
            return None
        finders = (finder for finder in sys.meta_path if not hasattr(finder, "forwards_old_names"))
        specs = (finder.find_spec(name, path, target) for finder in finders)
        spec = next((spec for spec in specs if spec is not None), None)
        if spec is not None and spec.loader is not None:
            spec.loader = _Loader(self, spec.loader)  # type: ignore[assignment]
            return spec
        is_package = any(module.startswith(f"{name}.") for module in self._modules)
        loader: Any = _Loader(self, None)
        successor = self._tables.MODULES.get(name)
        return ModuleSpec(name, loader, is_package=is_package, loader_state=successor)

    def extend(self, module: ModuleType) -> None:
        """Add its old names, members and arguments to a module that has just been imported."""
        tables, prefix = self._tables, f"{module.__name__}:"
        old = [place for place in (*tables.MOVED, *tables.REBUILT) if place.startswith(prefix)]
        paths = [place.removeprefix(prefix) for place in old]
        names = [path for path in paths if "." not in path]
        if names or module.__name__ in tables.MODULES:
            self._serve_names(module, names)
        for path in paths:
            owner, _, member = path.rpartition(".")
            kind = vars(module).get(owner)
            if kind is not None and member not in vars(kind):
                setattr(kind, member, self._old_member(prefix + path))
        for place, keywords in tables.KEYWORDS.items():
            if place.startswith(prefix):
                _adapt(module, place, functools.partial(_rename_keywords, place, keywords))
        for place, adapter in tables.CALLS.items():
            if place.startswith(prefix):
                _adapt(module, place, resolve(f"{self._folder}.{adapter}"))

    def _serve_names(self, module: ModuleType, names: list[str]) -> None:
        """Give ``module`` a ``__getattr__`` that finds its old names when they are asked for."""
        tables, own = self._tables, vars(module).get("__getattr__")
        successor = tables.MODULES.get(module.__name__)

        def find(name: str) -> Any:
            place = f"{module.__name__}:{name}"
            if place in tables.REBUILT:
                stand_in, advice = tables.REBUILT[place]
                warn_old(_dotted(place), advice)
                return resolve(f"{self._folder}.{stand_in}")
            target = tables.MOVED.get(place)
            if target is None and f"{module.__name__}.{name}" in tables.MODULES:
                return importlib.import_module(f"{module.__name__}.{name}")
            forwarded = target is None and successor and not name.startswith("__")
            if forwarded and hasattr(importlib.import_module(successor), name):
                target = f"{successor}:{name}"
            if target is not None:
                warn_old(_dotted(place), _dotted(target))
                return resolve(target)
            if name == "__all__" and (successor or "__file__" not in vars(module)):
                moved = _public_names(importlib.import_module(successor)) if successor else []
                return sorted({*names, *moved})
            if own is not None:
                return own(name)
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

        vars(module)["__getattr__"] = find

    def _old_member(self, place: str) -> Any:
        """Return the method or the attribute that stands for an old member of a class."""
        if place in self._tables.MOVED:
            target = self._tables.MOVED[place]
            read = operator.attrgetter(target.partition(":")[2].partition(".")[2])
            return _OldAttribute(place, _dotted(target), read)
        name, advice = self._tables.REBUILT[place]
        stand_in = resolve(f"{self._folder}.{name}")
        if isinstance(stand_in, property) and stand_in.fget is not None:
            return _OldAttribute(place, advice, stand_in.fget, isinstance(stand_in, class_property))

        @functools.wraps(stand_in)
        def method(*args: Any, **kwargs: Any) -> Any:
            warn_old(_dotted(place), advice)
            return stand_in(*args, **kwargs)

        return method


class _Loader:
    """Loads a module with its own loader, or as an empty one if it is gone, and extends it."""

    def __init__(self, forwarder: Forwarder, loader: Any) -> None:
        self._forwarder = forwarder
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)  # `python -m` asks for the code

    def create_module(self, spec: ModuleSpec) -> None:
        """Leave it to Python to make the module."""

    def exec_module(self, module: ModuleType) -> None:
        if self._loader is not None and module.__spec__ is not None:
            module.__loader__ = module.__spec__.loader = self._loader
            self._loader.exec_module(module)
        self._forwarder.extend(module)


class _OldAttribute:
    """A read-only attribute of a class's objects; the class has it too only if ``of_class``."""

    def __init__(self, place: str, advice: str, read: Function, of_class: bool = False) -> None:
        self._old, self._advice, self._read = _dotted(place), advice, read
        self._of_class = of_class

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        if instance is None and not self._of_class:  # so that a subclass may have such a field
            raise AttributeError(self._old)
        value = self._read(owner if instance is None else instance)
        warn_old(self._old, self._advice)
        return value


def _public_names(module: ModuleType) -> list[str]:
    names = getattr(module, "__all__", vars(module))
    return [name for name in names if not name.startswith("_")]


def _rename_keywords(
    place: str, keywords: Mapping[str, str], function: Function, /, *args: Any, **kwargs: Any
) -> Any:
    for old, new in keywords.items():
        if old in kwargs and new not in kwargs:
            warn_old(f"{_dotted(place)}({old}=)", f"`{new}=`")
            kwargs[new] = kwargs.pop(old)
    return function(*args, **kwargs)


def _adapt(module: ModuleType, place: str, adapter: Function) -> None:
    """Send every call of the function or method at ``place`` through ``adapter``."""
    path, _, name = place.partition(":")[2].rpartition(".")
    owner = vars(module).get(path) if path else module
    if owner is None or not hasattr(owner, name):
        return  # a table that is out of date fails its test, and must not break the import
    function = getattr(owner, name)

    @functools.wraps(function)
    def adapted(*args: Any, **kwargs: Any) -> Any:
        return adapter(function, *args, **kwargs)

    if inspect.isfunction(adapter) and (adapter.__defaults__ or adapter.__kwdefaults__):
        vars(adapted)["__signature__"] = _widen(function, adapter)
    setattr(owner, name, staticmethod(adapted) if name == "__new__" else adapted)


def _widen(function: Function, adapter: Function) -> inspect.Signature:
    """Return the signature of ``function`` with the defaults and keywords of ``adapter``."""
    signature = inspect.signature(function)
    parameters = dict(signature.parameters)
    for name, added in inspect.signature(adapter).parameters.items():
        if name not in parameters:
            if added.kind is added.KEYWORD_ONLY:
                parameters[name] = added
        elif parameters[name].default is added.empty:
            parameters[name] = parameters[name].replace(default=added.default)
    return signature.replace(parameters=sorted(parameters.values(), key=lambda item: item.kind))
