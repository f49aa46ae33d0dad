"""These tests need llama.cpp and vLLM: `make test-servers` runs them; elsewhere there are none.

Each server's log, and all that it was asked and answered, stay in ``SERVERS_HOME``.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time
from pathlib import Path

import httpx2
import pytest

collect_ignore_glob = [] if "SERVERS_HOME" in os.environ else ["test_*.py"]

_NO_OUTSIDE = {
    **dict.fromkeys(
        ("VLLM_NO_USAGE_STATS", "DO_NOT_TRACK", "HF_HUB_OFFLINE", "LLAMA_OFFLINE"), "1"
    ),
    "VLLM_HOST_IP": "127.0.0.1",
    "GLOO_SOCKET_IFNAME": socket.if_indextoname(1),
}
_SMALL = {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}


class Server:
    """A server of the model `small` on loopback; ``kind`` is `llama` or `vllm`."""

    context = 1024

    def __init__(self, kind):
        self.kind, self.home = kind, Path(os.environ["SERVERS_HOME"])
        self.folder = self.home / "model"
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}/v1"
        self.spec = f"openai:small@{self.url}"
        self.log, self.transcript = self.home / f"{kind}.log", self.home / f"{kind}.jsonl"
        for path in (self.log, self.transcript):
            path.unlink(missing_ok=True)

    def _command(self):
        if self.kind == "llama":
            return [
                *("llama-server", "--model", self.folder / "model.gguf", "--alias", "small"),
                *("--ctx-size", self.context, "--parallel", 1, "--threads", 1, "--jinja"),
            ]
        return [  # the command `vllm` of the CPU build fails: it looks for a package `vllm`
            Path(os.environ["VLLM_VENV"], "bin", "python"),
            *("-m", "vllm.entrypoints.launchers.api_server.entry", "--model", self.folder),
            *("--served-model-name", "small", "--max-model-len", self.context),
            *("--dtype", "float32", "--enforce-eager", "--kv-cache-memory-bytes", 1 << 28),
            *("--enable-auto-tool-choice", "--tool-call-parser", "hermes"),
        ]

    def start(self):
        """Start it; it answers once ``wait`` has returned."""
        words = map(str, (*self._command(), "--host", "127.0.0.1", "--port", self.port))
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                list(words),
                stdout=log,
                stderr=log,
                env={**os.environ, **_NO_OUTSIDE, **_SMALL, "PYTHONPATH": ""},
                start_new_session=True,
            )

    def wait(self):
        while self.process.poll() is None:
            with contextlib.suppress(httpx2.TransportError):
                if httpx2.get(f"{self.url.removesuffix('/v1')}/health").is_success:
                    return
            time.sleep(0.5)
        pytest.fail(f"{self.kind} has ended:\n{self.log.read_text()[-3000:]}")

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


@pytest.fixture(scope="session", params=["llama", "vllm"])
def server(request):
    server = Server(request.param)
    server.start()
    try:
        server.wait()
        yield server
    finally:
        server.kill()


@pytest.fixture
def exchanges(server, request, monkeypatch):
    """Return the list of the requests to the server, each with `body`, `status` and `answer`."""
    seen, send = [], httpx2.Client.send

    def record(client, asked, **options):
        response = send(client, asked, **options)
        if asked.url.port == server.port and asked.url.path != "/health":
            response.read()
            entry = {"test": request.node.name, "route": asked.url.path}
            entry |= {"body": json.loads(asked.content or "{}"), "status": response.status_code}
            entry["answer"] = response.json()
            seen.extend([entry] if asked.method == "POST" else ())
            with server.transcript.open("a") as file:
                file.write(json.dumps(entry) + "\n")
        return response

    monkeypatch.setattr(httpx2.Client, "send", record)
    return seen
