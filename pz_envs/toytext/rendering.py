"""Plays a Gymnasium game with ``Discrete`` actions through its ``ansi`` rendering."""

from __future__ import annotations

import re
from typing import Any, SupportsFloat

import gymnasium

from pz_envs.textenv import TextSpace

PLAYER = "P"
ACTION_NAMES = {
    "FrozenLakeEnv": ("left", "down", "right", "up"),
    "CliffWalkingEnv": ("up", "right", "down", "left"),
    "TaxiEnv": ("south", "north", "east", "west", "pickup", "dropoff"),
}
"""Gymnasium names the actions of its own games only in their documentation."""

_COLOURED = re.compile(r"((?:\x1b\[[\d;]+m)+)([^\x1b]*)(?:\x1b\[0m)+")
_COLOURS = ("gray", "red", "green", "yellow", "blue", "magenta", "cyan", "white")


def without_colour(text: str) -> tuple[str, list[str]]:
    """Return a rendering with ``PLAYER`` in a highlighted cell, and notes on what was coloured."""
    notes = []

    def replace(match: re.Match[str]) -> str:
        shown = cell = match[2]
        for code in map(int, re.findall(r"\d+", match[1])):
            if 40 <= code < 48 and len(cell) == 1:
                shown = PLAYER
                notes.append(f"{PLAYER} is {_COLOURS[code % 10]}, on '{cell}'.")
            elif 30 <= code < 48 and code % 10 < len(_COLOURS):
                notes.append(f"{cell} is {_COLOURS[code % 10]}.")
        return shown

    return _COLOURED.sub(replace, text).strip("\n"), notes


class Rendered(gymnasium.Wrapper[str, Any, Any, Any]):
    """Shows the rendering in place of the observation, and names the actions where it can."""

    def __init__(self, env: gymnasium.Env[Any, Any]) -> None:
        super().__init__(env)
        self.observation_space = TextSpace()
        game = env.unwrapped
        game.render_mode = "ansi"
        names = ACTION_NAMES.get(type(game).__name__)
        if names is not None and not hasattr(game, "get_action_meanings"):
            self.get_action_meanings = lambda: names

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[str, dict[str, Any]]:
        """Start an episode."""
        _, info = self.env.reset(seed=seed, options=options)
        return self._text(), info

    def step(self, action: Any) -> tuple[str, SupportsFloat, bool, bool, dict[str, Any]]:
        """Take an action."""
        _, reward, terminated, truncated, info = self.env.step(action)
        return self._text(), reward, terminated, truncated, info

    def _text(self) -> str:
        rendering: Any = self.env.unwrapped.render()
        text = rendering.getvalue() if hasattr(rendering, "getvalue") else str(rendering)
        board, notes = without_colour(text)
        return f"{board}\n{' '.join(notes)}" if notes else board
