"""The speedrun's entry: the one file to edit. The rules are at the head of run.py."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from pathlib import Path

from pz_agents.training.run import settings_of, train

SETTINGS = {
    "preset": "none",
    "algorithm": "gigpo",
    "model": "mini",
    "env": "pz/ALFWorld-v0",
    "choose": "whole",
    "groups_per_step": 5,
    "group_size": 4,
    "max_turns": 20,
    "max_new_tokens": 16,
    "learning_rate": 1.5e-4,
    "warmup_updates": 2,
    "save_every": 1000,
}


def policies(seed: int, folder: Path) -> Iterator[Path]:
    """Train in the empty ``folder``, and yield a model's folder whenever it is to be tested."""
    for steps in count(16, 8):
        yield train(settings_of(SETTINGS | {"seed": seed, "steps": steps}, __name__), folder)
