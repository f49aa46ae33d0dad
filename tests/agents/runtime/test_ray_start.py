"""A Ray that pz starts contacts nobody outside, and a start that times out is repeated."""

import os
import subprocess
import sys
from unittest import mock

import pytest

from pz_agents.runtime._ray_start import START_ATTEMPTS, start_local_ray
from pz_envs.errors import InfraError

ray = pytest.importorskip("ray", reason="needs pz-agents[ray]")

# In every Python process of the Ray: record a request to another host, and stop it unsent.
STUB = """
import os, socket, sys

def record(line):
    with open(os.environ["RECORD"], "a") as file:
        print(line, file=file)

def stop_request(event, args):
    if event in ("socket.getaddrinfo", "socket.gethostbyname"):
        host = args[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(args[1], tuple):
        host = args[1][0]
    else:
        return
    if host not in (None, "", "localhost", "127.0.0.1", "::1", "0.0.0.0", socket.gethostname()):
        record(f"request {host}")
        raise OSError("stopped by the test")

record(f"process {sys.orig_argv[1:3]}")
sys.addaudithook(stop_request)
"""

PROGRAM = """
import contextlib, sys
import ray
from pz_agents.runtime import open_runtime

with contextlib.suppress(OSError):
    sys.audit("socket.getaddrinfo", "control.invalid")
with contextlib.closing(open_runtime("ray")) as runtime:
    print(runtime.host(), ray.get(ray.remote(lambda: 7).remote()))
"""


@pytest.mark.slow
def test_no_process_of_our_ray_asks_another_host(tmp_path, no_forks):
    (tmp_path / "sitecustomize.py").write_text(STUB)
    environment = {name: value for name, value in os.environ.items() if "_OSX_" not in name}
    environment["PYTHONPATH"] = f"{tmp_path}{os.pathsep}{environment['PYTHONPATH']}"
    environment["RECORD"] = str(tmp_path / "record")
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True
    )
    assert done.stdout.split() == ["127.0.0.1", "7"], done.stderr
    record = (tmp_path / "record").read_text()
    assert "agent.py" in record
    assert "dashboard.py" not in record
    requests = [line for line in record.splitlines() if line.startswith("request")]
    assert requests == ["request control.invalid"]


@pytest.mark.parametrize("timeouts", [1, START_ATTEMPTS])
def test_a_start_that_times_out_is_cleaned_up_and_repeated(timeouts, monkeypatch):
    heads = []

    def init(**options):
        heads.append(mock.Mock())
        ray._private.node.Node.start_api_server(heads[-1], include_dashboard=False)
        if len(heads) <= timeouts:
            raise Exception("The current node timed out during startup.")

    monkeypatch.setattr(ray, "init", init)
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    if timeouts == START_ATTEMPTS:
        with pytest.raises(InfraError, match="did not start in 4 attempts"):
            start_local_ray()
    else:
        start_local_ray()
    killed = [head.kill_all_processes.called for head in heads]
    assert killed == ([True] * timeouts + [False])[:START_ATTEMPTS]


def test_a_ray_that_starts_its_api_server_elsewhere_is_shut_down(monkeypatch):
    monkeypatch.setattr(ray, "init", lambda **options: None)
    monkeypatch.setattr(ray, "shutdown", shutdown := mock.Mock())
    with pytest.raises(InfraError, match="cannot switch off the API server of Ray"):
        start_local_ray()
    assert shutdown.called


def test_a_ray_without_the_patched_method_is_not_started(monkeypatch):
    monkeypatch.setattr(ray, "init", init := mock.Mock())
    monkeypatch.delattr(ray._private.node.Node, "start_api_server")
    with pytest.raises(InfraError, match="cannot switch off the API server of Ray"):
        start_local_ray()
    assert not init.called
