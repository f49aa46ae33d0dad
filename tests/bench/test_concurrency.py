"""`--concurrency` in both commands, and a run with many open requests that is stopped."""

import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_bench import store
from pz_bench.cli import main
from tests.support.strict_server import CrowdedServer

pytestmark = pytest.mark.usefixtures("no_plots")

GAME = "pz/NumberLine-v0"
NEVER = 60
FUNCTION = """
import threading

together = threading.Barrier(40, timeout=60)


def wait(observation, info):
    together.wait()
    return "+"


wait.concurrent_calls = True
"""


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def spell_run(agent, episodes, turns, *words):
    return ["run", "-a", agent, "-e", GAME, "-n", str(episodes), f"--set=max_turns={turns}", *words]


def read_episodes():
    (cell,) = store.load(Path("runs"))
    return {episode.episode: episode for episode in cell.episodes}


@pytest.mark.parametrize("command", ["eval", "run"])
def test_flag_opens_that_many_requests_and_no_more(command):
    together = threading.Barrier(40, timeout=NEVER)
    with CrowdedServer(hold=lambda body: together.wait()) as server:
        words = ["--model", server.spec, "--concurrency", "40"]
        if command == "eval":
            words += ["--env", GAME, "-n", "80", "--max-turns", "1"]
            assert CliRunner().invoke(app, ["eval", *words]).exit_code == 0
        else:
            assert not main(spell_run("zeroshot", 80, 1, *words))
    assert (server.most_open, len(server.seen)) == (40, 80)


def test_flag_reaches_a_function_without_a_model():
    Path("mine.py").write_text(FUNCTION)
    assert not main(spell_run("./mine.py", 40, 1, "--concurrency", "40"))
    assert [episode.status for episode in read_episodes().values()] == ["ok"] * 40


def test_dollar_limit_is_passed_by_one_request_at_most():
    usage = {"prompt_tokens": 10, "completion_tokens": 1000}  # a cent for each request
    with CrowdedServer(seconds=0.1, usage=usage) as server:
        words = ["--model", server.spec, "--price", "m=0,10", "--max-usd", "3", "--seeds", "0,1"]
        main(spell_run("zeroshot", 100, 2, *words, "-j", "2", "--concurrency", "100"))
    assert 300 <= len(server.seen) <= 301


def test_interrupt_with_100_open_requests_loses_and_repeats_nothing():
    full, release = threading.Event(), threading.Event()

    def hold(body):
        if len(server.seen) > 150:
            if server.open == 100:
                full.set()
            release.wait(NEVER)

    with CrowdedServer(hold=hold) as server:
        words = spell_run("zeroshot", 300, 1, "--model", server.spec, "--concurrency", "100")
        code = "import sys; from pz_bench.cli import main; sys.exit(main())"
        with subprocess.Popen([sys.executable, "-c", code, *words]) as command:
            was_full = full.wait(NEVER)
            os.kill(command.pid, signal.SIGINT)
            threading.Timer(2.0, release.set).start()
        finished = read_episodes()
        assert was_full
        assert 100 <= len(finished) < 300
        assert not main(words)
    episodes = read_episodes()
    assert len(episodes) == 300
    assert all(episodes[number] == episode for number, episode in finished.items())
    assert len({json.dumps(body, sort_keys=True) for body in server.seen}) == len(server.seen)
