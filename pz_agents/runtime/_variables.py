"""The environment variables that the driver gives to its processes on a Ray cluster.

Ray's processes have the variables of their node's ``ray start``. The driver's ``SHARED`` ones
travel in the job's ``runtime_env``, which Ray writes to its logs, so no key is among them. They are
packed into one variable. That way a node can keep its own folder where it lacks the driver's, and
nothing collides with the ``runtime_env`` of ``ray job submit``.
"""

import json
import os
from collections.abc import Mapping

_FOLDERS = ("PZ_DATA", "PZ_CACHE", "ALFWORLD_DATA", "HF_HOME", "HF_HUB_CACHE", "HF_DATASETS_CACHE")
SHARED = (*_FOLDERS, "PZ_OFFLINE", "PZ_SAMPLER", "HF_HUB_OFFLINE", "HF_DATASETS_OFFLINE")
_UNLOGGED = ("PZ_", "HF_ENDPOINT")
"""Prefixes of further variables for actors. Their values may hold a token."""

_PACKED = "_PZ_DRIVER_VARIABLES"


def build_runtime_env() -> dict[str, dict[str, str]]:
    """Return the ``runtime_env`` of a job that this process starts."""
    shared = {name: os.environ[name] for name in SHARED if name in os.environ}
    packed = json.dumps(shared).replace("$", r"\u0024")  # Ray would expand `$NAME`
    return {"env_vars": {_PACKED: packed}}


def list_variables() -> dict[str, str]:
    """Return the variables for an actor's arguments, which Ray does not log.

    These are the shared ones as they are now, and the unlogged ones.
    """
    names = (name for name in os.environ if name in SHARED or name.startswith(_UNLOGGED))
    return {name: os.environ[name] for name in names}


def adopt_variables(variables: Mapping[str, str] | None = None) -> None:
    """Set the driver's ``variables`` in this process; None: those of the job's ``runtime_env``."""
    packed = os.environ.pop(_PACKED, "{}")
    for name, value in (json.loads(packed) if variables is None else variables).items():
        if name not in _FOLDERS or _suits_node(name, os.path.abspath(os.path.expanduser(value))):
            os.environ[name] = value


def _suits_node(name: str, folder: str) -> bool:
    """Return whether a folder is here, or is a cache that can be made and replaces no other."""
    if os.path.isdir(folder):
        return True
    is_cache = not name.endswith("_DATA")
    return is_cache and name not in os.environ and os.access(os.path.dirname(folder), os.W_OK)
