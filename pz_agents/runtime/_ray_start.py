"""Starts a Ray that contacts nobody outside this machine, and tries again on a busy one.

Ray's head runs an API server even without the dashboard. That server asks three cloud metadata
addresses, also with usage statistics off. pz needs nothing from the server, so it is not started.
"""

import contextlib
import logging
import os
from collections.abc import Iterator
from typing import Any

from pz_envs.errors import InfraError, install_command, require

INSTALL = "pz-agents[ray]"

START_ATTEMPTS = 4
"""Ray gives its processes 15 to 30 seconds to start, and these limits are not settings."""

_STORE_BYTES = 200 << 20
_ENVIRONMENT = {
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # Ray's way to listen on 127.0.0.1 alone
    "RAY_ENABLE_UV_RUN_RUNTIME_ENV": "0",  # else `uv run` starts workers, and asks a package index
    "RAY_gcs_server_port_wait_time_s": "120",
    "RAY_agent_register_timeout_ms": "300000",
    "RAY_worker_register_timeout_seconds": "300",
}

_logger = logging.getLogger(__name__)


def import_local_ray() -> Any:
    """Return the module ``ray``, set up for this machine alone; the user's own variables win."""
    for name, value in _ENVIRONMENT.items():
        os.environ.setdefault(name, value)
    return require("ray", INSTALL)


@contextlib.contextmanager
def keep_ray_private() -> Iterator[list[Any]]:
    """Let heads that start in this block do without the API server; yield the list of them."""
    import_local_ray()
    constants: Any = require("ray._private.ray_constants", INSTALL)
    node = require("ray._private.node", INSTALL).Node
    if not hasattr(node, "start_api_server"):
        raise _explain_unknown_ray()
    heads: list[Any] = []
    before = node.start_api_server, constants.ENABLE_RAY_CLUSTER
    node.start_api_server = lambda head, **options: heads.append(head)
    # Ray has read this variable already if the program imported it first.
    constants.ENABLE_RAY_CLUSTER = constants.env_bool(constants.ENABLE_RAY_CLUSTERS_ENV_VAR, False)
    try:
        yield heads
    finally:
        node.start_api_server, constants.ENABLE_RAY_CLUSTER = before


def start_local_ray(**options: Any) -> None:
    """Start a Ray of this process's own and connect to it; ``options`` go to ``ray.init``.

    Raises:
        InfraError: every attempt timed out, or this version of Ray cannot be kept private.
    """
    ray = import_local_ray()
    defaults = {
        "include_dashboard": False,
        "log_to_driver": False,
        "logging_level": "ERROR",
        "object_store_memory": _STORE_BYTES,
        "resources": {"TPU": 0},  # Ray asks Google's metadata server about any TPU that it counts
    }
    for attempt in range(1, START_ATTEMPTS + 1):
        with keep_ray_private() as heads:
            try:
                ray.init(address="local", **defaults | options)
            except Exception as error:  # Ray raises the base class for a timeout
                ray.shutdown()
                for head in heads:
                    head.kill_all_processes(check_alive=False, allow_graceful=False, wait=True)
                if not isinstance(error, TimeoutError) and "timed out" not in str(error).lower():
                    raise
                if attempt == START_ATTEMPTS:
                    raise InfraError(
                        f"Ray did not start in {attempt} attempts ({error}). The machine may be "
                        "too busy; run the command again, or use the runtime `local`"
                    ) from error
            else:
                if len(heads) == 1:
                    return
                ray.shutdown()
                raise _explain_unknown_ray()
        _logger.info("Ray's start timed out; starting it again")


def _explain_unknown_ray() -> InfraError:
    return InfraError(
        f"pz cannot switch off the API server of Ray {import_local_ray().__version__}, which asks "
        f"cloud metadata addresses. Install a version that pz knows: {install_command(INSTALL)}. "
        "Or start Ray yourself, and use the runtime `ray:auto`"
    )
