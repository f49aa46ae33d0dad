"""Real partners at their newest versions: they play pz's environments, and pz plays theirs.

Each partner is installed from PyPI into an environment of its own. verl-agent is not there: it is
imported from the checkout that the variable PZ_VERL_AGENT names.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from partners import HEAVY, install_partner, move, partner_environment, read_snippet, run_tests
from strict_server import Refused, StrictServer

import pz_envs
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk import load_agent
from pz_envs.bridges.server import EnvServer
from pz_envs.errors import EnvError

pytestmark = [pytest.mark.network, pytest.mark.timeout(900)]

ENV = "pz/NumberLine-v0"


@pytest.fixture(scope="module")
def openenv(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the Python that has OpenEnv."""
    return install_partner(tmp_path_factory.mktemp("openenv"), "openenv")


@pytest.fixture(scope="module")
def verifiers(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the Python that has verifiers."""
    # verifiers 0.5 has no `vf-eval`, and 0.4.0 imports a name that renderers 0.5 has dropped.
    return install_partner(tmp_path_factory.mktemp("verifiers"), "verifiers<0.5", "renderers<0.5")


def play_directly(seed: int, **kwargs: Any) -> list[tuple[str, float]]:
    """Return the observations and rewards of an episode with the moves that ``move`` says."""
    env = pz_envs.make_env(ENV, purpose="train", **kwargs)
    seen, over = [(env.reset(seed=seed)[0], 0.0)], False
    while not over:
        text, reward, over, _, _ = env.step(move(seen[-1][0]))
        seen.append((text, reward))
    return seen


_CLIENT = """
import json, re, sys
from openenv import GenericEnvClient

def move(text):
    target, current = re.findall(r"Target: (\\d+)\\. Current: (\\d+)", text)[-1]
    return "+" if int(target) > int(current) else "-"

clients = [GenericEnvClient(base_url=sys.argv[1]).sync().connect() for _ in range(4)]
episodes = []
for seed, client in enumerate(clients):
    result = client.reset(seed=seed)
    seen = [(result.observation["text"], 0.0)]
    while not result.done:
        result = client.step({"text": move(seen[-1][0])})
        seen.append((result.observation["text"], result.reward))
    episodes.append(seen)
assert client.state()["step_count"] == len(seen) - 1
for client in clients:
    client.close()
print(json.dumps(episodes))
"""


def test_openenv_clients_play_what_direct_play_plays(openenv: Path) -> None:
    with EnvServer(ENV) as server:
        snippet = read_snippet("OpenEnv", "python", ENV).replace(
            "http://127.0.0.1:8000", server.root
        )
        command = [str(openenv), "-c", snippet + _CLIENT, server.root]
        done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr[-3000:]
    episodes = json.loads(done.stdout.splitlines()[-1])
    assert episodes == [list(map(list, play_directly(seed))) for seed in range(4)]


def test_verifiers_evaluates_and_rewards_what_direct_play_does(
    verifiers: Path, tmp_path: Path
) -> None:
    def answer(body: dict[str, Any]) -> Refused:
        """Return a completion with the right move, in place of the server's own."""
        command = f"<action>{move(body['messages'][-1]['content'])}</action>"
        choice = {"index": 0, "finish_reason": "stop"}
        choice["message"] = {"role": "assistant", "content": command}
        usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
        kind = "chat.completion"
        fields = {"id": "1", "object": kind, "created": 0, "model": "m", "usage": usage}
        return Refused({**fields, "choices": [choice]}, status=200)

    snippet = read_snippet("verifiers", "bash", ENV).replace("-n 20", "-n 4")
    script = f'PATH={verifiers.parent}:$PATH\n{snippet.replace("=. ", "=.:$PYTHONPATH ")} "$@"'
    with StrictServer(answer) as server:
        words = {
            "--client.base-url": server.spec.partition("@")[2],
            "--client.api-key-var": "ANY_KEY",
            "--env.taskset.kwargs": '{"max_position": 3}',
            "-o": str(tmp_path / "out"),
        }
        options = [part for pair in words.items() for part in pair]
        done = subprocess.run(
            ["bash", "-ec", script, "snippet", *options, "--no-push", "--no-rich"],
            cwd=tmp_path,
            env={**partner_environment(), "ANY_KEY": "none"},
            capture_output=True,
            text=True,
            timeout=600,
        )
    assert done.returncode == 0, done.stderr[-3000:]
    (written,) = (tmp_path / "out").glob("*/traces.jsonl")
    episodes = sorted(
        (json.loads(line) for line in written.read_text().splitlines()),
        key=lambda episode: episode["task"]["data"]["seed"],
    )
    for seed, episode in enumerate(episodes):
        (trace,) = episode["traces"]
        messages = [node["message"] for node in trace["nodes"]]
        told = [message["content"] for message in messages if message["role"] == "user"]
        expected = play_directly(seed, max_position=3)
        assert len(told) == len(expected) - 1
        assert all(text in message for (text, _), message in zip(expected, told, strict=False))
        assert trace["rewards"]["score"]["score"] == 1.0
    assert len(episodes) == 4


_SERVER = """
import random, sys
from openenv.core.env_server.http_server import create_app
from openenv.core.env_server.interfaces import Environment
from openenv.core.env_server.types import Action, Observation, State
from pydantic import Field
import uvicorn

class Guess(Action):
    number: int = Field(ge=1, le=4)

class Answer(Observation):
    text: str

class Game(Environment):
    def __init__(self):
        super().__init__()
        self._state = State()
    def reset(self, seed=None, episode_id=None, **options):
        self.secret = random.Random(seed).randint(1, 4)
        return Answer(text="Guess.")
    def step(self, action, **options):
        right = action.number == self.secret
        return Answer(text="Right." if right else "Wrong.", done=right, reward=float(right))
    @property
    def state(self):
        return self._state

app = create_app(Game, Guess, Answer, env_name="guess")  # one session at a time
uvicorn.run(app, host="127.0.0.1", port=int(sys.argv[1]), log_level="error")
"""


def test_pz_plays_a_real_openenv_server(openenv: Path) -> None:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    name = f"openenv:http://127.0.0.1:{port}"
    server = subprocess.Popen([str(openenv), "-c", _SERVER, str(port)])
    try:
        while server.poll() is None:
            with contextlib.suppress(EnvError):
                pz_envs.make_env(name)
                break
            time.sleep(0.5)
        specs = [EpisodeSpec(str(seed), name, seed) for seed in range(12)]
        make = partial(pz_envs.make_env, max_score=1)
        played = list(
            run_episodes(load_agent("random"), specs, make_env=make, limits=Limits(), seed=0)
        )
        assert [item.error for item in played] == [None] * 12
        assert all(item.success and item.reward == 1.0 for item in played)
    finally:
        server.kill()
        server.wait()


_QUIZ = """
import verifiers.v1 as vf

class Data(vf.TaskData):
    answer: str

class Sum(vf.Task[Data, vf.State, vf.TaskConfig]):
    @vf.reward
    async def right(self, task, trace) -> float:
        return float(trace.last_reply == task.answer)

class Sums(vf.Taskset[Sum, vf.TasksetConfig]):
    def load(self):
        for number in range(5):
            data = Data(name=str(number), prompt=f"{number} + 1 =", answer=str(number + 1))
            yield Sum(data, self.config.task)

__all__ = ["Sums"]
"""

_PLAYER = """
import pz_envs

env = pz_envs.make_env("verifiers:sums", max_score=1)
tasks = set()
for seed in range(5):
    observation, info = env.reset(seed=seed)
    tasks.add(info["task_id"])
    answer = int(observation[0]) + (1 if seed else 2)
    _, reward, over, _, info = env.step(str(answer))
    assert (reward, over, info["success"]) == (float(seed > 0), True, seed > 0)
assert len(tasks) == 5
env.reset(seed=0)
env.close()
"""


def test_pz_plays_a_taskset_of_verifiers(verifiers: Path, tmp_path: Path) -> None:
    (tmp_path / "sums.py").write_text(_QUIZ)
    command = [str(verifiers), "-c", _PLAYER]
    environment = partner_environment(tmp_path)
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr[-3000:]


def test_the_newest_trl_trains_on_what_direct_play_plays(tmp_path: Path) -> None:
    python = install_partner(tmp_path, "trl", ours=HEAVY)
    run_tests(python, Path(__file__).with_name("inside_trl.py"), "trl")


@pytest.mark.data
@pytest.mark.skipif(
    not os.environ.get("PZ_VERL_AGENT"),
    reason="verl-agent is not on PyPI: set PZ_VERL_AGENT to a checkout of it or of a fork",
)
def test_verl_agent_collects_what_direct_play_plays(tmp_path: Path) -> None:
    libraries = ("transformers==4.51.1", "tensordict<=0.10", "datasets", "omegaconf")
    python = install_partner(tmp_path, *libraries, ours=("torch", "numpy"))
    run_tests(python, Path(__file__).with_name("inside_verl_agent.py"), "transformers")
