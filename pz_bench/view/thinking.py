"""Reads from a turn's notes how the agent chose: values, priors, visits, the plan, tool calls.

A user's agent may put anything into its notes, so what has another shape is passed over.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from pz_agents.rollout.request_log import REQUEST_LOG
from pz_bench.view.requests import describe_requests

NOTES = ("visits", "values", "prior", "plan", "imagined", "no_search", "tool_calls", REQUEST_LOG)
"""The keys of the notes that are read."""

_MOST_OPTIONS = 8


class Option(NamedTuple):
    """A command that the agent weighed, with its value and prior as the text ``figures``.

    ``bar`` is from 0 to 1: the visits over the most visits, or else the value within its range.
    """

    command: str
    bar: float
    visits: int | None
    figures: str


class Thinking(NamedTuple):
    """How the agent chose in one turn.

    options: the best commands and the played one, best first.
    others: a line about the commands that are not among them; may be empty.
    imagined: the next observation as the world model predicted it.
    is_foreseen: whether that is the real one, but for case and spacing.
    no_search: why no search ran.
    requests: the title and the text of each request of a program.
    """

    title: str
    options: list[Option]
    others: str
    plan: list[str]
    imagined: str
    is_foreseen: bool
    no_search: str
    tool_calls: list[str]
    requests: list[tuple[str, str]]


def read_thinking(notes: Mapping[str, Any], command: str, next_observation: str) -> Thinking:
    """Return what ``notes`` say about the choice of ``command``."""
    visits = {name: int(n) for name, n in _numbers(notes.get("visits")).items() if n > 0}
    values, prior = _numbers(notes.get("values")), _numbers(notes.get("prior"))
    sizes: Mapping[str, float] = visits or values
    ranked = sorted(sizes, key=lambda name: -sizes[name])
    shown = [name for n, name in enumerate(ranked) if n < _MOST_OPTIONS or name == command]
    low, high = min([0, *sizes.values()]), max(sizes.values(), default=0)
    options = [
        Option(
            name,
            round((sizes[name] - low) / (high - low), 3) if high > low else 0.0,
            visits.get(name),
            ", ".join(
                f"{label} {figures[name]:.2f}"
                for label, figures in (("value", values), ("prior", prior))
                if name in figures
            ),
        )
        for name in shown
    ]
    left = [count for name, count in visits.items() if name not in shown]
    imagined = _text(notes.get("imagined"))
    return Thinking(
        f"visits of the search, {sum(visits.values())}" if visits else "values of the commands",
        options,
        f"{len(left)} others, {sum(left)} visits" if left else "",
        _texts(notes.get("plan")),
        imagined,
        bool(imagined) and _letters(imagined) == _letters(next_observation),
        _text(notes.get("no_search")),
        _texts(notes.get("tool_calls")),
        describe_requests(notes),
    )


def _numbers(value: object) -> dict[str, float]:
    items = value.items() if isinstance(value, Mapping) else ()
    return {str(name): n for name, n in items if isinstance(n, int | float) and math.isfinite(n)}


def _texts(value: object) -> list[str]:
    return list(map(str, value)) if isinstance(value, list | tuple) else []


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _letters(text: str) -> str:
    return "".join(text.lower().split())
