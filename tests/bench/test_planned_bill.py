"""The range of dollars that ``plan`` gives, against what a mock of an API bills."""

import json
import re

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


class Judged(Parity):
    def _advance(self, command):
        judge = load_model("JUDGE")
        judge.generate([GenerateRequest(judge.render([{"role": "user", "content": "?"}]), 4, 0)])
        return super()._advance(command)
"""
API = "openai:m@http://127.0.0.1:9/v1"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(capsys, *words):
    capsys.readouterr()
    assert main(["plan", "--seeds", "0", "--price", "m=3,15", "--json", *words]) == 0
    return json.loads(capsys.readouterr().out)["left"]


@pytest.mark.slow
@pytest.mark.parametrize("template", ["chat", "native"])
@pytest.mark.parametrize(
    ("env", "reply"),
    [("pz/Sokoban-v0", "<action>{}</action>"), ("pz/Math-v0", "<answer>5</answer>")],
)
def test_bill_lies_near_the_upper_end(capsys, env, reply, template):
    text = THOUGHT + reply.format("up")
    with StrictServer(message={"content": text}) as server:
        words = ["-a", "zeroshot", "-e", env, "-n", "4", "--model", server.spec]
        words += ["--set", f"agent_kwargs.template={template}", "--set", "max_turns=9"]
        planned = plan(capsys, *words)
        assert not server.seen
        assert main(["run", "--seeds", "0", *words]) == 0
    read = sum(len(message["content"]) for body in server.seen for message in body["messages"])
    billed = (3 * read + 15 * len(text) * len(server.seen)) / 4e6
    assert planned["least_usd"] < billed <= planned["usd"] < 1.5 * billed


def test_prompts_are_not_capped_at_max_tokens(capsys):
    words = ["-a", "zeroshot", "-e", "pz/Sokoban-v0", "-n", "1", "--model", API]
    assert plan(capsys, *words, "--set", "max_turns=300")["tokens"] > 150_000


def test_game_of_one_turn_is_planned_with_one(capsys, tmp_path):
    (tmp_path / "game.py").write_text(GAME)
    for player in (["-a", "zeroshot", "--model", API], ["-a", "random"]):
        words = [*player, "-e", "./game.py:Parity", "-n", "300"]
        assert plan(capsys, *words) == plan(capsys, *words, "--set", "max_turns=1")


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
def test_advice_comes_before_the_first_request(capsys):
    words = ["-a", "reflexion", "-e", "pz/NumberLine-v0", "-n", "1", "--seeds", "0"]
    words += ["--set", "agent_kwargs.max_new_tokens=4096", "--price", "m=1,1", "--max-usd", "0"]
    with StrictServer() as server:
        main(["run", *words, "--model", server.spec])
    advice = capsys.readouterr().err
    assert not server.seen
    assert "agent_kwargs.template=native" in advice
    assert "agent_kwargs.reflection_tokens=4096" in advice
