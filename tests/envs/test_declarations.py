"""What a game declares: its turn limit, and how it draws its tasks."""

from pathlib import Path

import pytest

from pz_envs._advice import list_advice
from pz_envs._inspection import GameMaker, find_declared_limit, find_turn_limit

GAMES = """
from pz_envs.textenv import Outcome, TextEnv


class Drawn(TextEnv):
    def _start(self, seed, options):
        self._task_id = str(options.get("index", seed % 7))
        return Outcome(self._task_id, score=0.0)


class Listed(Drawn):
    task_range = range(7)
    default_max_turns = 5


class Sized(Listed):
    def __init__(self, size=2):
        super().__init__()
        self.size = size

    @property
    def default_max_turns(self):
        return 80 * self.size


class Late(Drawn):
    task_range = range(7)

    def __init__(self):
        super().__init__()
        self.default_max_turns = 5


class Scarce(Drawn):
    def _start(self, seed, options):
        if seed % 7 == 3:
            raise ValueError("no level for this seed")
        return super()._start(seed, options)
"""


@pytest.fixture(autouse=True)
def games(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("games.py").write_text(GAMES)


@pytest.mark.parametrize(
    ("game", "kwargs", "turns"),
    [("Drawn", {}, 100), ("Listed", {}, 5), ("Sized", {}, 160), ("Sized", {"size": 3}, 240)],
)
def test_game_declares_its_turn_limit(game, kwargs, turns):
    env = f"./games.py:{game}"
    make = GameMaker(env, "eval", kwargs)
    make(env).close()
    assert find_turn_limit(env, kwargs) == make.turn_limit == turns


@pytest.mark.parametrize(
    ("env", "kwargs", "turns"),
    [
        ("pz/NumberLine-v0", {}, 0),
        ("pz/NumberLine-v0", {"max_position": 30}, 60),
        ("pz/FrozenLake-v0", {"size": 16}, 120),
        ("pz/Countdown-v0", {"tries": 40}, 40),
        ("pz/Math-v0", {"tries": 40}, 40),
    ],
)
def test_family_counts_turns_from_arguments(env, kwargs, turns):
    assert find_declared_limit(env, kwargs) == turns
    assert find_turn_limit(env, kwargs) == (turns or 10)


@pytest.mark.parametrize(
    ("game", "words"), [("Drawn", "task_range"), ("Late", "default_max_turns"), ("Listed", None)]
)
def test_check_advises(game, words):
    advice = list(list_advice(f"./games.py:{game}"))
    assert [words in line for line in advice] == ([True] if words else [])


def test_advice_fails_no_check():
    assert list(list_advice("./games.py:Scarce")) == []


def test_slow_game_is_not_sampled(monkeypatch):
    monkeypatch.setattr("pz_envs._advice._SECONDS", -1.0)
    assert list(list_advice("./games.py:Drawn")) == []
