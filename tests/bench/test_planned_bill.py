"""The range of dollars that ``plan`` gives, against what a mock of an API bills."""

import json
import re
from pathlib import Path

import pytest

from pz_bench.cli import main
from tests.support.strict_server import StrictServer

THOUGHT = "<think>I have not seen everything here yet, so I go on and look around.</think>"
GAME = """
from pz_agents.models import load_model
from pz_agents.models.protocol import GenerateRequest
from pz_envs.textenv import Outcome, TextEnv


class Parity(TextEnv):
    def _start(self, seed, options):
        print("a new game")
        self._instruction = "Is the number even or odd?"
        return Outcome("7", score=0.0, admissible_commands=("even", "odd"))

    def _advance(self, command):
        if command not in ("even", "odd"):
            return Outcome("Say even or odd.", score=0.0, valid=False)
        won = command == "odd"
        return Outcome("Over.", score=float(won), terminated=True, success=won)


class Hall(Parity):
    def _start(self, seed, options):
        self._instruction = "Find the way out."
        self.commands = ("look", "inventory", *(f"push {number}" for number in range(40)))
        return Outcome("A hall.", score=0.0, admissible_commands=self.commands)

    def _advance(self, command):
        text = "A long wall. " * 200 if command in ("look", "inventory") else "No."
        return Outcome(text, score=0.0, admissible_commands=self.commands)


class Log(Hall):
    def _start(self, seed, options):
        self.log = ""
        return super()._start(seed, options)

    def _advance(self, command):
        self.log += "Another day has passed in the hall. "
        return Outcome(self.log, score=0.0, admissible_commands=("wait",))


class Quiz(TextEnv):
    def _start(self, seed, options):
        self._instruction = "One mistake ends the game."
        return Outcome("Say yes.", score=0.0)

    def _advance(self, command):
        return Outcome("Say yes.", score=0.0, terminated=command != "yes", success=False)


class Judged(Parity):
    def _advance(self, command):
        judge = load_model("JUDGE")
        judge.generate([GenerateRequest(judge.render([{"role": "user", "content": "?"}]), 4, 0)])
        return super()._advance(command)
"""
BOXES = Path(__file__).parents[2] / "benchmarks" / "games" / "boxes.py"
API = "openai:m@http://127.0.0.1:9/v1"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(capsys, *words):
    capsys.readouterr()
    assert main(["plan", "--seeds", "0", "--price", "m=3,15", "--json", *words]) == 0
    return json.loads(capsys.readouterr().out)["left"]


def list_words(env, template, model):
    words = ["-a", "zeroshot", "-e", env, "-n", "4", "--model", model]
    return [*words, "--set", f"agent_kwargs.template={template}", "--set", "max_turns=9"]


def run_and_bill(env, template, text):
    with StrictServer(message={"content": text}) as server:
        assert main(["run", "--seeds", "0", *list_words(env, template, server.spec)]) == 0
    read = sum(len(message["content"]) for body in server.seen for message in body["messages"])
    return (3 * read + 15 * len(text) * len(server.seen)) / 4e6


@pytest.mark.slow
@pytest.mark.parametrize("template", ["chat", "native"])
@pytest.mark.parametrize(
    ("env", "reply"),
    [
        ("pz/Sokoban-v0", "<action>up</action>"),
        ("pz/Math-v0", "<answer>5</answer>"),
        ("./game.py:Hall", "<action>look</action>"),
    ],
)
def test_bill_lies_near_the_upper_end(capsys, tmp_path, env, reply, template):
    (tmp_path / "game.py").write_text(GAME)
    with StrictServer() as server:
        planned = plan(capsys, *list_words(env, template, server.spec))
    assert not server.seen
    billed = run_and_bill(env, template, THOUGHT + reply)
    assert planned["least_usd"] < billed <= planned["usd"] < 1.5 * billed


@pytest.mark.slow
@pytest.mark.parametrize("template", ["chat", "native"])
def test_price_of_longer_thoughts_is_printed(capsys, template):
    env = "pz/Sokoban-v0"
    assert main(["plan", "--seeds", "0", "--price", "m=3,15", *list_words(env, template, API)]) == 0
    printed = re.search(r"100 more tokens .* \$([\d.]+)", capsys.readouterr().out)[1]
    short, long = (
        run_and_bill(env, template, f"<think>{'x' * size}</think><action>up</action>")
        for size in (80, 480)
    )
    assert float(printed) == pytest.approx(long - short, rel=0.1)


def test_reply_limit_is_not_in_the_range(capsys):
    words = ["-a", "zeroshot", "-e", "pz/Math-v0", "--model", API]
    limited = plan(capsys, *words, "--set", "agent_kwargs.max_new_tokens=4096")
    assert limited["usd"] == plan(capsys, *words)["usd"]


def test_prompts_are_not_capped_at_max_tokens(capsys):
    words = ["-a", "zeroshot", "-e", "pz/Sokoban-v0", "-n", "1", "--model", API]
    words += ["--set", "agent_kwargs.template=chat"]
    assert plan(capsys, *words, "--set", "max_turns=300")["tokens"] > 150_000


def test_game_of_one_turn_is_planned_with_one(capsys, tmp_path):
    (tmp_path / "game.py").write_text(GAME)
    words = ["-a", "zeroshot", "--model", API, "-e", "./game.py:Parity", "-n", "300"]
    assert plan(capsys, *words) == plan(capsys, *words, "--set", "max_turns=1")


@pytest.mark.slow
def test_growing_observations_are_in_the_range(capsys, tmp_path):
    (tmp_path / "game.py").write_text(GAME)
    settings = ["max_turns=150", "max_repeats=150", "agent_kwargs.history=1"]
    words = ["-a", "zeroshot", "-e", "./game.py:Log", "-n", "1"]
    words += [word for setting in settings for word in ("--set", setting)]
    with StrictServer(message={"content": "<action>wait</action>"}) as server:
        planned = plan(capsys, *words, "--model", server.spec)
        assert main(["run", "--seeds", "0", *words, "--model", server.spec]) == 0
    read = sum(len(message["content"]) for body in server.seen for message in body["messages"]) / 4
    assert read < planned["tokens"] < 1.5 * read


def test_game_that_the_probe_only_loses(capsys, tmp_path):
    (tmp_path / "game.py").write_text(GAME)
    words = ["-a", "zeroshot", "-e", "./game.py:Quiz", "--model", API]
    assert main(["plan", *words]) == 0
    assert "estimated to end at turn 1" in capsys.readouterr().err
    assert plan(capsys, *words, "--set", "max_turns=20")["usd"] > 20 * plan(capsys, *words)["usd"]


def test_plan_sends_no_request_to_a_judge(capsys, tmp_path):
    with StrictServer() as judge:
        (tmp_path / "game.py").write_text(GAME.replace("JUDGE", judge.spec))
        assert plan(capsys, "-a", "zeroshot", "--model", API, "-e", "./game.py:Judged")["usd"] > 0
    assert not judge.seen


def test_every_sample_of_a_vote_is_billed(capsys):
    words = ["-e", "pz/Math-v0", "--model", API]
    vote = plan(capsys, "-a", "self-consistency", "--set", "agent_kwargs.n=9", *words)
    assert vote["usd"] == pytest.approx(9 * plan(capsys, "-a", "zeroshot", *words)["usd"], rel=0.01)


def test_price_of_a_local_model_is_printed(capsys):
    words = ["-a", "zeroshot", "-e", "pz/Math-v0", "--model", API, "--model", "mini"]
    assert main(["plan", *words, "--price", "*=1,2"]) == 0
    assert re.search(r"price of mini .* no API model", capsys.readouterr().err)


@pytest.mark.slow
def test_prompts_fit_the_bills_context(capsys):
    words = ["-a", "zeroshot", "-e", "pz/Sokoban-v0", "--model", f"{API}?context=300"]
    assert main(["plan", *words]) == 0
    assert re.search(r"Sokoban [\d,]+ to 300\n", capsys.readouterr().out)
