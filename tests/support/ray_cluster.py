"""A Ray cluster whose nodes have their own home folders, caches and variables.

It listens on the loopback alone, demands a token, and has no API server to ask cloud addresses.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

import psutil

HEAD = """
from pz_agents.runtime._ray_start import keep_ray_private
with keep_ray_private():
    from ray.scripts.scripts import main
    main()
"""
# `ray start` adds no node to a cluster on the loopback. This does it as `ray.cluster_utils` does.
NODE = """
import signal, sys
from pz_agents.runtime._ray_start import keep_ray_private
with keep_ray_private():
    from ray._private.node import Node
    from ray._private.parameter import RayParams
    ports = {"min_worker_port": 0, "max_worker_port": 0, "dashboard_agent_listen_port": 0}
    size = {"num_cpus": 1, "object_store_memory": 100000000}
    node = Node(RayParams(gcs_address=sys.argv[1], include_log_monitor=False, **ports, **size))
print("Ray runtime started", flush=True)
signal.pause()
"""


def wait_for(condition, process, seconds=180.0):
    until = time.monotonic() + seconds
    while not condition():
        assert process.poll() is None, "it ended too early"
        assert time.monotonic() < until, "waited too long"
        time.sleep(0.05)


class Cluster:
    """The first node that is started is the head. A driver needs ``variables``."""

    def __init__(self):
        self.folder = Path(tempfile.mkdtemp(prefix="pz-", dir="/tmp"))  # sockets have short names
        with socket.create_server(("127.0.0.1", 0)) as server:
            self.port = server.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.nodes = {}
        self.variables = {
            "RAY_AUTH_MODE": "token",
            "RAY_AUTH_TOKEN": uuid.uuid4().hex,
            "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # listen on the loopback alone
            "RAY_USAGE_STATS_ENABLED": "0",
            "RAY_TMPDIR": str(self.folder),
        }

    def start(self, name, environment):
        """Start a node with one CPU, and wait for it."""
        if self.nodes:
            command = [sys.executable, "-c", NODE, self.address]
        else:
            command = [sys.executable, "-c", HEAD, "start", "--head", "--block"]
            command += ["--port", str(self.port), "--node-ip-address", "127.0.0.1"]
            command += ["--include-dashboard", "false", "--disable-usage-stats"]
            command += ["--num-cpus", "1", "--object-store-memory", "100000000"]
            command += ["--min-worker-port", "0", "--max-worker-port", "0"]
        log = self.folder / f"{name}.log"
        with log.open("w") as file:
            self.nodes[name] = subprocess.Popen(
                command,
                env={**environment, **self.variables},
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        wait_for(lambda: "Ray runtime started" in log.read_text(), self.nodes[name])

    def kill(self, name):
        """End a node with all its processes, as a power cut would."""
        node = self.nodes.pop(name)
        children = psutil.Process(node.pid).children(recursive=True) if node.poll() is None else []
        with contextlib.suppress(ProcessLookupError):
            os.killpg(node.pid, signal.SIGKILL)
        for child in children:
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()
        node.wait()

    def close(self):
        for name in list(self.nodes):
            self.kill(name)
        shutil.rmtree(self.folder, ignore_errors=True)
