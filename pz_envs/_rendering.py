"""The ``ansi`` rendering of a Gymnasium game as plain text."""

from __future__ import annotations

import re
from typing import Any

import gymnasium

PLAYER = "P"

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


def render_text(env: gymnasium.Env[Any, Any]) -> str | None:
    """Return a game's rendering with its colours in words; None if it has no ``ansi`` mode."""
    game = env.unwrapped
    if "ansi" not in game.metadata.get("render_modes", ()):
        return None
    game.render_mode = "ansi"
    rendering: Any = game.render()
    text = rendering.getvalue() if hasattr(rendering, "getvalue") else str(rendering)
    board, notes = without_colour(text)
    return f"{board}\n{' '.join(notes)}" if notes else board
