"""Keeps the programs and files of earlier releases of ``pz_agents`` working."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType


def forward_old_names(package: str) -> None:
    """Serve the old names of ``pz_agents`` or ``pz_bench`` from now on."""
    sys.meta_path.insert(0, _LazyForwarder(importlib.import_module(f"{package}._legacy.names")))


class _LazyForwarder:
    """Asks a ``Forwarder`` about the modules that the tables name.

    That imports ``pz_envs`` and Gymnasium, for which ``--help`` must not wait.
    """

    forwards_old_names = True

    def __init__(self, tables: ModuleType) -> None:
        self._tables = tables
        places = (*tables.MODULES, *tables.MOVED, *tables.REBUILT, *tables.KEYWORDS, *tables.CALLS)
        self._modules = {place.partition(":")[0] for place in places}

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in self._modules:
            return None
        from pz_envs._legacy.forwarding import Forwarder

        return Forwarder(self._tables).find_spec(name, path, target)
