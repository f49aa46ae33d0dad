"""Objects in other processes, here or on a Ray cluster, behind one small interface.

A factory is named by its import path and given plain data; what it returns serves one call at a
time, or as many as are asked for, in a process of its own. Arguments and answers are plain data too
(None, booleans, numbers, strings, bytes, lists and dictionaries of them), so nothing is ever
unpickled here. A process that dies or answers too late costs the calls it had, which raise
``LostError``; ``restart`` puts another under the same address. ``local`` has child processes,
``ray`` the actors of a Ray cluster, and what runs in them cannot tell which.
"""

from pathlib import Path

from pz_agents.runtime._interface import Call, Event, Handle, Resources, Runtime
from pz_agents.runtime._interface import Remote as Remote
from pz_envs.errors import ConfigError, LostError

__all__ = [
    "Call",
    "Event",
    "Handle",
    "LostError",
    "Resources",
    "Runtime",
    "connect",
    "open_runtime",
    "ray_runtime",
]


def open_runtime(name: str, *, cpus: int | None = None, logs: Path | None = None) -> Runtime:
    """Return a runtime by its name.

    Args:
        name: ``local``; ``ray`` for a Ray of this process's own on this machine; ``ray:ADDRESS``
            for a cluster that is there (``ray:auto`` finds the one on this machine).
        cpus: how many this machine is to offer; None: as many as it has.
        logs: a folder in which each process gets ``NAME.log``, with its output and tracebacks.
            Errors name that file.

    Raises:
        ConfigError: there is no such runtime, or ray is not installed or does not start.
    """
    kind, _, address = name.partition(":")
    if name == "local":
        from pz_agents.runtime.local import LocalRuntime

        return LocalRuntime(cpus=cpus, logs=logs)
    if kind == "ray" and (address or name == "ray"):
        from pz_agents.runtime.ray import RayRuntime

        return RayRuntime(address or "local", cpus=cpus, logs=logs)
    raise ConfigError(f"no runtime `{name}`; there are local, ray and ray:ADDRESS (ray:auto)")


def ray_runtime(where: str) -> str:
    """Return the runtime that an option ``--ray`` names: ``local``, ``auto`` or an address."""
    return "ray" if where == "local" else f"ray:{where}"


def connect(address: str) -> Remote:
    """Return the object at a ``Handle``'s address, from any process of its runtime."""
    if address.startswith("ray:"):
        from pz_agents.runtime.ray import RayRemote

        return RayRemote(address)
    from pz_agents.runtime.local import LocalRemote

    return LocalRemote(address)
