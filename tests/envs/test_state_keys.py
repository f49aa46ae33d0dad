"""What tells the states of one task apart: how things are, and not how they came to be so."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from pz_envs import make_env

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
            {"source": "generated"},
            ["go to bed 1", "go to cabinet 1", "look", "inventory", "go to bed 1"],
            "abcccb",
        ),
        pytest.param(
            "pz/Zork1-v0",
            {"isolated": True},
            ["north", "look", "west", "open mailbox", "north"],
            "abbacd",
            marks=[needs_zork, pytest.mark.data],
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
    env = make_env("pz/WebShop-v0", observation_mode="text", goals="synthetic")
    pages, keys = [env.reset(seed=4)[0]], [env.state_key()]
    while (command := str(env.expert_action())) != "click[buy now]":
        pages.append(env.step(command)[0])
        keys.append(env.state_key())
    assert len(set(pages)) < len(pages) == len(set(keys))
