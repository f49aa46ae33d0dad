"""Keeps the programs and files of earlier releases of ``pz_envs`` working."""

from __future__ import annotations

import sys


def forward_old_names() -> None:
    """Serve the old names of ``pz_envs`` from now on; call it before its modules are imported."""
    from pz_envs._legacy import names
    from pz_envs._legacy.forwarding import Forwarder

    forwarder = Forwarder(names)
    sys.meta_path.insert(0, forwarder)
    forwarder.extend(sys.modules["pz_envs"])
