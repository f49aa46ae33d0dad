"""What a Gymnasium game shows, as plain text: its observation, or its ``ansi`` rendering."""

import re
import warnings
from typing import Any

import gymnasium

from pz_envs._layers import changes_observations, list_wrappers, overrides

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
    drawing = [wrapper for wrapper in list_wrappers(env) if overrides(wrapper, "render")]
    modes = [layer.metadata.get("render_modes", ()) for layer in (game, *drawing)]
    if not any("ansi" in offered for offered in modes):
        return None
    if "ansi" in modes[0]:
        game.render_mode = "ansi"
    rendering: Any = (drawing[0] if drawing else game).render()
    if drawing and not (isinstance(rendering, str) or hasattr(rendering, "getvalue")):
        name = type(drawing[0]).__name__
        warnings.warn(f"the wrapper {name} renders no text, so it is left out", stacklevel=1)
        return render_text(game)
    text = rendering.getvalue() if hasattr(rendering, "getvalue") else str(rendering)
    board, notes = without_colour(text)
    return f"{board}\n{' '.join(notes)}" if notes else board


def as_text(observation: object) -> str | None:
    """Return a text, or a stack of texts as paragraphs; None for any other observation."""
    if isinstance(observation, tuple) and all(isinstance(part, str) for part in observation):
        return "\n\n".join(filter(None, observation))
    return observation if isinstance(observation, str) else None


def warn_of_lost_observation(env: gymnasium.Env[Any, Any], shown: str) -> None:
    """Say that the player sees ``shown``, and not what the observation wrappers return."""
    if names := [type(w).__name__ for w in list_wrappers(env) if changes_observations(w)]:
        warnings.warn(
            f"the observation of the wrapper {names[0]} is no text, so the player sees {shown} "
            "in its place. To change what it sees, return text",
            stacklevel=1,
        )
