"""Times `pz-agents eval` against an API that is slow, refuses or queues.

    python benchmarks/speed/slow_api.py [--part slow|crowded]

The API is a mock on loopback whose replies take 1 to 5 s. Each command has a mock of its own, and
is timed from its first request to its last reply.

In the part `slow`, the ideal time is that of the longest episode if no request ever waited. If the
program `inspect` is on PATH, it plays the same games with its defaults; it needs `openai` and pz.
In the part `crowded`, the default runs beside the fixed limit that just keeps the mock busy.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

EPISODES, TURNS = 134, 20
CROWDED_SCALE, CROWDED_TURNS = 0.1, 4
COMMANDS = ("look", "inventory", "go to drawer 1", "go to cabinet 1", "go to shelf 1")
THOUGHT = "It is not here, so the next likely place is worth a look. " * 10

AGENTS = """
from openai import OpenAI

from pz_agents.prompting import ZeroShot

client = OpenAI()


class Subclass(ZeroShot):
    def __init__(self, model):
        super().__init__(model, temperature=0.5)


def function(observation, info):
    messages = [{"role": "user", "content": observation}]
    return client.chat.completions.create(model="m", messages=messages).choices[0].message.content


function.concurrent_calls = True
"""

INSPECT = f"""
from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.model import ChatMessageSystem, ChatMessageUser
from inspect_ai.solver import solver

from pz_envs import make_env
from pz_envs.seeding import evaluation_seed

ENV = "pz/ALFWorld-v0"


@solver
def episode():
    async def solve(state, generate):
        with make_env(ENV, purpose="eval", admissible_commands=True) as env:
            text, info = env.reset(seed=evaluation_seed(ENV, int(state.input_text)))
            state.messages = [ChatMessageSystem(content=info["instruction"])]
            for _ in range({TURNS}):
                listed = ", ".join(info["admissible_commands"])
                state.messages.append(ChatMessageUser(content=f"{{text}} Commands: {{listed}}"))
                state = await generate(state)
                text, _, _, _, info = env.step(state.output.completion)
        return state

    return solve


@task
def alfworld():
    return Task([Sample(input=str(number)) for number in range({EPISODES})], solver=episode())
"""


class Mock:
    """A chat API that works on ``serves`` requests at once, and refuses above ``refuses_above``."""

    def __init__(self, scale, refuses_above=math.inf, serves=10**6):
        self.scale, self.refuses_above = scale, refuses_above
        self.serving = asyncio.Semaphore(serves)
        self.rng = random.Random(0)
        self.open = self.most_open = self.answers = self.refusals = 0
        self.first, self.last = math.inf, 0.0

    @property
    def seconds(self):
        """The time from the first request to the last reply."""
        return self.last - self.first

    async def answer(self, size):
        """Return the status and the body for a request of ``size`` bytes."""
        self.first = min(self.first, time.monotonic())
        if self.open >= self.refuses_above:
            self.refusals += 1
            return 429, {"error": {"message": "Too many concurrent requests"}}
        self.open += 1
        self.most_open = max(self.most_open, self.open)
        async with self.serving:
            await asyncio.sleep(self.scale * self.rng.uniform(1, 5))
        self.open -= 1
        self.answers += 1
        self.last = time.monotonic()
        # Every other command is valid in any room, so no streak ends an episode early.
        command = self.rng.choice(COMMANDS[: 2 if self.answers % 2 else None])
        message = {"role": "assistant", "content": f"{THOUGHT}\n<action>{command}</action>"}
        usage = {"prompt_tokens": size // 4, "completion_tokens": 150}
        usage["total_tokens"] = sum(usage.values())
        choice = {"index": 0, "finish_reason": "stop", "message": message}
        return 200, {"id": "1", "created": 0, "model": "m", "choices": [choice], "usage": usage}

    async def serve(self, reader, writer):
        """Answer the requests of one connection."""
        try:
            while head := (await reader.readuntil(b"\r\n\r\n")).decode().lower():
                size = int(head.partition("content-length:")[2].partition("\r")[0] or 0)
                await reader.readexactly(size)
                status, body = 200, {"data": [{"id": "m", "context_length": 131072}]}
                if head.startswith("post"):
                    status, body = await self.answer(size)
                data = json.dumps(body)
                headers = f"Content-Type: application/json\r\nContent-Length: {len(data)}"
                writer.write(f"HTTP/1.1 {status} -\r\n{headers}\r\n\r\n{data}".encode())
        except asyncio.IncompleteReadError, ConnectionError:
            writer.close()


async def run(mock, words, folder):
    """Run a command in which URL stands for the mock's; return the mock and the whole time."""
    server = await asyncio.start_server(mock.serve, "127.0.0.1", 0, backlog=1024)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1"
    began = time.monotonic()
    process = await asyncio.create_subprocess_exec(
        *(word.replace("URL", url) for word in words),
        cwd=folder,
        env=os.environ | {"OPENAI_BASE_URL": url, "OPENAI_API_KEY": "none"},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    server.close()
    if process.returncode:  # `eval` fails if any episode did
        sys.exit(output.decode()[-3000:])
    return mock, time.monotonic() - began


def spell_eval(turns, *options):
    """Return the words of `pz-agents eval`."""
    words = f"eval --env pz/ALFWorld-v0 -n {EPISODES} --max-turns {turns} --model openai:m@URL"
    return ["pz-agents", *words.split(), *options]


def estimate_ideal():
    """Return the expected seconds of the longest episode."""
    rng = random.Random(0)
    longest = [
        max(sum(rng.uniform(1, 5) for _ in range(TURNS)) for _ in range(EPISODES))
        for _ in range(200)
    ]
    return sum(longest) / len(longest)


async def time_slow(folder):
    """Print the times of three agents, and of Inspect, against a server without a limit."""
    commands = {
        "zeroshot": spell_eval(TURNS),
        "subclass of ZeroShot": spell_eval(TURNS, "--agent", "./agents.py:Subclass"),
        "concurrent function": spell_eval(TURNS, "--agent", "./agents.py:function"),
    }
    if shutil.which("inspect"):
        commands["Inspect"] = ["inspect", "eval", "task.py", "--model", "openai-api/openai/m"]
    ideal = estimate_ideal()
    print(f"{EPISODES} episodes of {TURNS} turns; the ideal time is {ideal:.0f} s")
    print(f"{'':22}requests  most open  seconds  to ideal  with start-up")
    for name, words in commands.items():
        mock, whole = await run(Mock(1.0), words, folder)
        print(
            f"{name:22}{mock.answers:8}{mock.most_open:11}{mock.seconds:9.0f}"
            f"{mock.seconds / ideal:10.2f}{whole / ideal:15.2f}",
            flush=True,
        )


async def time_crowded(folder):
    """Print the times of the default and of the best fixed limit against servers with a limit."""
    print(f"{CROWDED_TURNS} turns, and replies of {CROWDED_SCALE:g} to {5 * CROWDED_SCALE:g} s")
    print(f"{'':22}requests  refused  default s  fixed s  ratio")
    servers = {"refuses above 8": ({"refuses_above": 8}, 8), "queues all but 2": ({"serves": 2}, 3)}
    for name, (limits, best) in servers.items():
        (default, _), (fixed, _) = await asyncio.gather(
            *(
                run(Mock(CROWDED_SCALE, **limits), spell_eval(CROWDED_TURNS, *options), folder)
                for options in ((), ("--concurrency", str(best)))
            )
        )
        print(
            f"{name:22}{default.answers:8}{default.refusals:9}{default.seconds:11.1f}"
            f"{fixed.seconds:9.1f}{default.seconds / fixed.seconds:7.2f}",
            flush=True,
        )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--part", choices=("slow", "crowded"))
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "agents.py").write_text(AGENTS, "utf-8")
        Path(scratch, "task.py").write_text(INSPECT, "utf-8")
        if arguments.part != "crowded":
            asyncio.run(time_slow(scratch))
        if arguments.part != "slow":
            asyncio.run(time_crowded(scratch))
