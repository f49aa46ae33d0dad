"""What tells the states of one task apart: how things are, and not how they came to be so."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from pz_envs import make_env
from pz_envs.errors import DataError
from pz_envs.jericho.games import GAMES

STORIES = Path(os.environ.get("PZ_DATA", "/nonexistent")) / "jericho"
needs_zork = pytest.mark.skipif(not (STORIES / "zork1.z5").is_file(), reason="needs story files")
AGAIN = "begin again"


@pytest.mark.parametrize(
    ("env_id", "kwargs", "commands", "letters"),
    [
        ("pz/NumberLine-v0", {"max_position": 9}, ["+", "+", "-", "hm"], "abcbb"),
        ("pz/Countdown-v0", {"tries": 5}, ["1+1", "2", AGAIN, "3+4"], "abcab"),
        ("pz/Sokoban-v0", {}, ["up", "hm", "down", "left", "right"], "abbacd"),
        (
            "pz/ALFWorld-v0",
            {"source": "generated", "split": "valid_seen"},
            ["go to bed 1", "go to cabinet 1", "look", "inventory", "go to bed 1"],
            "abcccb",
        ),
        *(
            pytest.param(
                "pz/Zork1-v0",
                {"isolated": True, "release": release, "verbatim": verbatim},
                ["north", "look", "west", "open mailbox", "north"],
                "abbacd",
                marks=[needs_zork, pytest.mark.data],
            )
            for release, verbatim in [(88, False), (119, False), (119, True)]
        ),
    ],
)
def test_a_state_keeps_its_key_on_every_way_there(
    env_id: str, kwargs: dict[str, Any], commands: list[str], letters: str
) -> None:
    """Each state, at the start and after each command, has a letter."""
    with closing(make_env(env_id, **kwargs)) as env:
        env.reset(seed=4)
        keys = [env.state_key()]
        for command in commands:
            if command == AGAIN:
                env.reset(seed=4)
            else:
                env.step(command)
            keys.append(env.state_key())
    assert "".join("abcdef"[list(dict.fromkeys(keys)).index(key)] for key in keys) == letters


def test_a_chosen_option_is_another_state_of_the_shop_though_the_page_reads_the_same() -> None:
    env = make_env("pz/WebShop-v0", source="builtin", observation_mode="text", goals="synthetic")
    pages, keys = [env.reset(seed=4)[0]], [env.state_key()]
    while (command := str(env.expert_action())) != "click[buy now]":
        pages.append(env.step(command)[0])
        keys.append(env.state_key())
    assert len(set(pages)) < len(pages) == len(set(keys))


@pytest.mark.data
@pytest.mark.parametrize(
    ("name", "release"), [*((game.camel, None) for game in GAMES), ("Zork1", 119)]
)
def test_key_follows_the_walkthrough_of_every_story(name, release):
    pytest.importorskip("jericho")
    try:
        env = make_env(f"pz/{name}-v0", release=release, isolated=False)
    except DataError:
        pytest.skip("needs its story file")
    with closing(env):
        env.reset(seed=0, options={"expert": True})
        start, keys = env.snapshot(), [env.state_key()]
        while len(keys) <= 20 and (command := env.expert_action()):
            env.step(command)
            keys.append(env.state_key())
        env.restore(start)
        assert env.state_key() == keys[0]
    assert len(set(keys)) >= min(5, len(keys))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("env_id", "kwargs"),
    [
        ("pz/ALFWorld-v0", {"source": "generated"}),
        ("pz/BabyAI-v0", {}),
        ("pz/Blackjack-v0", {}),
        ("pz/Countdown-v0", {}),
        ("pz/EZPoints-v0", {}),
        ("pz/Math-v0", {}),
        ("pz/NumberLine-v0", {}),
        ("pz/Points24-v0", {}),
        ("pz/Sokoban-v0", {}),
        ("pz/WebShop-v0", {"source": "builtin", "goals": "synthetic"}),
        pytest.param("pz/ScienceWorld-FindPlant-v0", {}, marks=pytest.mark.java),
    ],
)
def test_key_moves_with_the_expert_in_every_family(env_id, kwargs):
    with closing(make_env(env_id, **kwargs)) as env:
        env.reset(seed=4)
        keys, is_over = [env.state_key()], False
        while len(keys) <= 6 and not is_over:
            is_over = any(env.step(env.expert_action())[2:4])
            keys.append(env.state_key())
    assert len(set(keys)) > len(keys) / 2
