"""`eval`, `train` and `run` are stopped at random moments, and repeated, against a mock's bill."""

import json
import os
import random
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from tests.support.strict_server import Refused, StrictServer

TOKENS, USD_PER_TOKEN, LIMIT = 1000, 1e-5, 1.0
FULL_DISK = "full disk"
STOPS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGKILL, FULL_DISK)
COMMANDS = {
    "eval": "pz_agents eval --env ./game.py:Game -n 200 --set max_new_tokens=1000",
    "train": "pz_agents train --algorithm learn --env ./game.py:Game --out run --steps 10 "
    "--set episodes_per_step=20 --set verdict_episodes=0 --set eval_episodes=0 "
    "--set agent_kwargs.max_new_tokens=1000",
    "run": "pz_bench run -a zeroshot -e ./game.py:Game -n 200 "
    "--set agent_kwargs.max_new_tokens=1000",
}
FORKER = """
import gc, json, os, sys
import openai.resources
import pz_agents.evaluation.account, pz_agents.evaluation.runs, pz_agents.models.openai
from pz_agents.training.run import draws_plots
from {program}.cli import main
draws_plots.set(False)
if "{program}" == "pz_bench":
    from pz_bench.commands import publishing
    publishing.publish = lambda *args, **kwargs: ([], [])
else:
    import pz_agents.entrance, pz_agents.experience.trainer
gc.freeze()
for line in sys.stdin:
    if not (pid := os.fork()):
        os.setpgid(0, 0)
        print(os.getpid(), flush=True)
        sys.argv[1:], os.environ["MAY_FILL_DISK"] = json.loads(line)
        sys.exit(main())
    print("\\nSTATUS", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
"""
"""Imports a command line once, and forks for each call: imports would take most of the time."""
GAME = """
import os, resource
from pz_envs.textenv import Outcome, TextEnv

class Game(TextEnv):
    family = "game"

    def _start(self, seed, options):
        self._task_id, self._max_score, self._instruction = f"game/{seed}", 1.0, "Talk."
        return Outcome(f"Say something about {seed}.", score=0.0)

    def _advance(self, command):
        if "full" in command and os.environ["MAY_FILL_DISK"]:  # no byte fits any file from now on
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
        return Outcome("Thank you.", score=1.0, reward=1.0, terminated=True, success=True)
"""


class Vendor(StrictServer):
    """Bills each request when it arrives. Its reply has its number; one may fill the disk."""

    def __init__(self, rng):
        self.bills, self.fills_disk_at, lock = [], None, threading.Lock()

        def answer(body):
            with lock:
                number, tokens = len(self.bills), rng.choice([TOKENS, rng.randint(300, TOKENS)])
                self.bills.append((json.dumps(body, sort_keys=True), tokens * USD_PER_TOKEN))
                seconds = rng.uniform(0, 0.1)
            time.sleep(seconds)
            text = f"<action>reply-{number}-{'full' * (number == self.fills_disk_at)}</action>"
            choice = {"message": {"content": text}, "finish_reason": "stop"}
            usage = {"prompt_tokens": 30, "completion_tokens": tokens}
            return Refused({"choices": [choice], "usage": usage}, 200)

        super().__init__(answer)
        self._http.handle_error = lambda *_: None  # a killed client reads no answer

    @property
    def usd(self):
        return sum(usd for _, usd in self.bills)


def list_stored():
    """Return the numbers of the replies that are whole lines of some log."""
    lines = (line for log in Path().rglob("*.jsonl") for line in log.read_bytes().splitlines())
    whole = b" ".join(line for line in lines if line.endswith((b"}]", b"]]]")))
    return set(map(int, re.findall(rb"reply-(\d+)-", whole)))


@pytest.mark.slow
@pytest.mark.sweep_all_but("0-eval", "0-train", "0-run")
@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("seed", range(5))
def test_stops_lose_no_bill_and_no_stored_reply(seed, command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PZ_REPLIES", str(tmp_path / "paid"))
    Path("game.py").write_text(GAME)
    rng, stored = random.Random(f"{seed} {command}"), set()
    program, *words = COMMANDS[command].split()

    def call(limit, stop=None):
        before, stop_at = len(vendor.bills), len(vendor.bills) + rng.randint(1, 8)
        vendor.fills_disk_at = stop_at if stop == FULL_DISK else None
        terms = f"--model {vendor.spec}?concurrency=6 --price m=0,10 --max-usd {limit}".split()
        may_fill_disk = "1" * (stop == FULL_DISK)
        print(json.dumps([words + terms, may_fill_disk]), file=forker.stdin, flush=True)
        pid, said = int(forker.stdout.readline()), ""
        if isinstance(stop, signal.Signals):
            while len(vendor.bills) < stop_at:
                os.kill(pid, 0)  # it must not have ended
                time.sleep(0.002)
            time.sleep(rng.uniform(0, 0.05))
            os.killpg(pid, stop)
        while not (line := next(forker.stdout)).startswith("STATUS"):
            said += line
        assert not stored & {request for request, _ in vendor.bills[before:]}, said
        numbers = list_stored()
        stored.update(vendor.bills[number][0] for number in numbers)
        if stop in (signal.SIGINT, signal.SIGTERM):
            assert numbers >= set(range(before, len(vendor.bills))), said
        return int(line.split()[1]), said

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    start = [sys.executable, "-c", FORKER.format(program=program)]
    with (
        Vendor(random.Random(seed)) as vendor,
        subprocess.Popen(start, text=True, **pipes) as forker,
    ):
        for stop in rng.sample(STOPS, len(STOPS)):
            status, said = call(LIMIT, stop)
            assert status != 0, said
            assert "Traceback" not in said, said
        assert "limit" in call(LIMIT)[1]
        assert LIMIT / 2 < vendor.usd <= LIMIT + TOKENS * USD_PER_TOKEN
        status, said = call(9)
    assert status == 0, said
    assert len({request for request, _ in vendor.bills}) == 200
    assert float(re.findall(r"API total: \$([\d.]+)", said)[-1]) >= round(vendor.usd, 4)
