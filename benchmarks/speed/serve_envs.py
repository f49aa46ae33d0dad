"""An environment over OpenEnv: ``pz-envs serve`` over a server made with the package ``openenv``.

    python benchmarks/speed/serve_envs.py [id ...]

The newest ``openenv`` is installed from PyPI into a folder that is removed afterwards. 32 clients
in groups of 8, each group on one task, send random admissible commands; an episode has at most 15
steps. Both servers are asked in turn, three times; medians. The clients share one process and take
little time themselves, so a server's own time decides: beside the rate stands its CPU time a step.
The three rounds play the same episodes, so the medians are of games that are loaded already.
"""

from __future__ import annotations

import os
import random
import selectors
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import orjson
from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.uri import parse_uri

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from partners import install_partner, partner_environment

IDS = ("pz/NumberLine-v0", "pz/ALFWorld-v0", "pz/WebShop-v0")
CLIENTS, GROUP = 32, 8
TURNS = 15
ROUNDS = 3
STEPS = 6000

_OPENENV = """
import sys
from typing import Any

import uvicorn
from openenv.core.env_server import Action, Environment, Observation, State, create_app
from pz_envs import make_env

class Command(Action):
    text: str

class Seen(Observation):
    text: str
    info: dict[str, Any]

class Served(Environment[Command, Seen, State]):
    SUPPORTS_CONCURRENT_SESSIONS = True

    def __init__(self):
        super().__init__()
        self.env = make_env(sys.argv[1], purpose="train")

    def reset(self, seed=None, episode_id=None, **options):
        text, info = self.env.reset(seed=seed)
        return Seen(text=text, info=info)

    def step(self, action, timeout_s=None, **options):
        text, reward, over, _, info = self.env.step(action.text)
        return Seen(text=text, info=info, reward=reward, done=over)

    @property
    def state(self):
        return State()

app = create_app(Served, Command, Seen, max_concurrent_envs=64)
uvicorn.run(app, port=int(sys.argv[2]), log_level="critical")
"""
_PZ = "from pz_envs.cli import main; main()"


class Client:
    """One connection, on which episodes are played one after another."""

    def __init__(self, port: int, number: int) -> None:
        self._random = random.Random(number)
        self._seed = number // GROUP * 1000
        self._turn = 0
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._wire = ClientProtocol(parse_uri(f"ws://127.0.0.1:{port}/ws"))
        self._wire.send_request(self._wire.connect())
        self._flush()

    def take(self) -> int:
        """Read what has arrived and send what follows; returns how many steps were answered."""
        data = self.socket.recv(1 << 16)
        assert data, "the server closed the connection"
        self._wire.receive_data(data)
        steps = 0
        for event in self._wire.events_received():
            if not isinstance(event, Frame):  # the handshake
                self._ask("reset", seed=self._seed)
            elif event.opcode is Opcode.TEXT:
                steps += self._turn > 0
                self._go_on(orjson.loads(event.data)["data"])
        self._flush()
        return steps

    def _go_on(self, seen: dict[str, Any]) -> None:
        if seen["done"] or self._turn == TURNS:
            self._turn = 0
            self._seed += 1
            self._ask("reset", seed=self._seed)
        else:
            self._turn += 1
            self._ask(
                "step", text=self._random.choice(seen["observation"]["info"]["admissible_commands"])
            )

    def _ask(self, kind: str, **data: Any) -> None:
        self._wire.send_text(orjson.dumps({"type": kind, "data": data}))

    def _flush(self) -> None:
        self.socket.sendall(b"".join(self._wire.data_to_send()))


@contextmanager
def serving(command: list[str], port: int) -> Iterator[int]:
    """Run a server and wait until it listens; yields its process id."""
    process = subprocess.Popen(command, env=partner_environment(), stdout=subprocess.DEVNULL)
    try:
        while True:
            try:
                socket.create_connection(("127.0.0.1", port)).close()
                break
            except OSError:
                assert process.poll() is None, "the server ended"
                time.sleep(0.1)
        yield process.pid
    finally:
        process.terminate()
        process.wait()


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has taken."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def play(pid: int, port: int) -> tuple[float, float]:
    """Return steps a second of all clients, and the server's CPU microseconds a step."""
    with selectors.DefaultSelector() as selector:
        for number in range(CLIENTS):
            client = Client(port, number)
            selector.register(client.socket, selectors.EVENT_READ, client)
        steps = 0
        began, used = time.perf_counter(), cpu_seconds(pid)
        while steps < STEPS:
            steps += sum(key.data.take() for key, _ in selector.select())
        rate = steps / (time.perf_counter() - began)
        cost = (cpu_seconds(pid) - used) / steps * 1e6
        for key in list(selector.get_map().values()):
            key.data.socket.close()
    return rate, cost


def free_port() -> int:
    """Return a port that nothing listens on."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def measure(python: Path, env_id: str) -> str:
    """Return a row of the table."""
    theirs, ours = free_port(), free_port()
    openenv = [str(python), "-c", _OPENENV, env_id, str(theirs)]
    pz = [sys.executable, "-c", _PZ, "serve", env_id, "--port", str(ours)]
    with serving(openenv, theirs) as their_pid, serving(pz, ours) as our_pid:
        rounds = [(play(their_pid, theirs), play(our_pid, ours)) for _ in range(ROUNDS)]
    (rate, cost), (our_rate, our_cost) = (
        map(statistics.median, zip(*side, strict=True)) for side in zip(*rounds, strict=True)
    )
    return (
        f"{env_id:18} {rate:9.0f} {our_rate:9.0f} {our_rate / rate:6.1f} "
        f"{cost:9.0f} {our_cost:9.0f} {cost / our_cost:6.1f}"
    )


def main() -> None:
    """Print the table."""
    with tempfile.TemporaryDirectory() as folder:
        python = install_partner(Path(folder) / "openenv", "openenv")
        print(f"{CLIENTS} clients      {'steps a second':>26} {'CPU us a step':>26}")
        print(f"{'id':18}" + f" {'openenv':>9} {'pz':>9} {'times':>6}" * 2)
        for env_id in sys.argv[1:] or IDS:
            print(measure(python, env_id), flush=True)


if __name__ == "__main__":
    main()
