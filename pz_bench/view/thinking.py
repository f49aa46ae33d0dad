"""Reads from a turn's notes how the agent chose: values, priors, visits, the plan, tool calls.

A user's agent may put anything into its notes, so what has another shape is passed over.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from pz_agents.rollout.request_log import REQUEST_LOG
from pz_bench.view.requests import describe_requests

_COLUMNS = {
    "llm_prior": "language model",
    "warm_start": "warm start",
    "policy": "policy",
    "prior": "prior",
    "mixed_prior": "mixed prior",
    "head_policy": "with the head",
    "search_policy": "search",
    "visits": "visits",
    "values": "value",
}
"""The notes with a number for each command, and their headings, in the order of a choice."""

NOTES = (
    *_COLUMNS,
    *("plan", "best_line", "imagined", "no_search", "llm_reply", "proposed", "idle"),
    *("imagined_line", "overruled", "overruled_by", "tool_calls", REQUEST_LOG),
)
"""The keys of the notes that are read."""

_MOST_OPTIONS = 8


class Figure(NamedTuple):
    """A number as text, and its bar from 0 to 1; None: it has no bar."""

    text: str
    bar: float | None = None


class Option(NamedTuple):
    """A command that the agent weighed, with a figure for each column.

    ``bar`` is that of the column by which the commands are ranked.
    """

    command: str
    bar: float
    figures: list[Figure]


class LineStep(NamedTuple):
    """A step of a plan with its ``imagined`` observation, beside the ``real`` one of that turn.

    played: the command of that turn. It and ``real`` are empty after the episode's end.
    verdict: `correct` or `wrong`; `not played` once the agent has left the plan.
    """

    command: str
    imagined: str
    played: str
    real: str
    verdict: str


class Thinking(NamedTuple):
    """How the agent chose in one turn.

    columns: the headings of the options' figures.
    options: the best commands, each prior's favourite and the played one, best first.
    others: a line about the commands that are not among them; may be empty.
    best_line: the most visited path of a tree search.
    reply: what a language model wrote as the search's prior.
    proposed: its commands, the best first. Those that are ``idle`` had no effect in this state.
    imagined: the next observation as the world model predicted it.
    is_foreseen: whether that is the real one, but for case and spacing.
    no_search: why no search ran.
    requests: the title and the text of each request of a program.
    overruled: the language model's favourite, if the agent played another command, and why.
    line: the plan's steps, where more than one observation was imagined.
    """

    title: str
    columns: list[str]
    options: list[Option]
    others: str
    plan: list[str]
    best_line: list[str]
    reply: str
    proposed: list[str]
    idle: list[str]
    imagined: str
    is_foreseen: bool
    no_search: str
    tool_calls: list[str]
    requests: list[tuple[str, str]]
    overruled: str
    line: list[LineStep]


def read_thinking(
    notes: Mapping[str, Any],
    command: str,
    next_observation: str,
    later: Sequence[tuple[str, str]] = (),
) -> Thinking:
    """Return the options, the plan and the predictions in the ``notes`` of ``command``.

    ``later`` has the command of each later turn, and the observation after it.
    """
    numbers = {note: _numbers(notes.get(note)) for note in _COLUMNS}
    visits = numbers["visits"] = {name: int(n) for name, n in numbers["visits"].items() if n >= 1}
    # Either is the root's `prior`, also for commands without a visit.
    if numbers["mixed_prior"] or numbers["head_policy"]:
        del numbers["prior"]
    if numbers["head_policy"] and notes.get("no_search"):
        del numbers["search_policy"]
    columns = {note: column for note, column in numbers.items() if column}
    options = _list_options(columns, command)
    left = [visits[name] for name in visits.keys() - {option.command for option in options}]
    title = "values of the commands" if "values" in columns else "search"
    if columns.keys() == {"warm_start"}:
        title = "the warm start's probabilities"
    elif "head_policy" in columns and "search_policy" not in columns:
        title = "probabilities of the commands"
    imagined = _restore_spaces(_text(notes.get("imagined")), next_observation)
    return Thinking(
        f"search, {sum(visits.values())} visits" if visits else title,
        [_COLUMNS[note] for note in columns] if options else [],
        options,
        f"{len(left)} others, {sum(left)} visits" if left else "",
        _texts(notes.get("plan")),
        _texts(notes.get("best_line")),
        _text(notes.get("llm_reply")),
        _texts(notes.get("proposed")),
        _texts(notes.get("idle")),
        imagined,
        bool(imagined) and _letters(imagined) == _letters(next_observation),
        _text(notes.get("no_search")),
        _texts(notes.get("tool_calls")),
        describe_requests(notes),
        _describe_overruling(notes),
        _compare_line(notes, [(command, next_observation), *later]),
    )


def _compare_line(notes: Mapping[str, Any], turns: Sequence[tuple[str, str]]) -> list[LineStep]:
    planned = zip(_texts(notes.get("plan")), _texts(notes.get("imagined_line")), strict=False)
    line, is_followed = [], True
    for index, (command, imagined) in enumerate(planned):
        played, real = turns[index] if index < len(turns) else ("", "")
        imagined = _restore_spaces(imagined, f"{turns[0][1]}\n{real}")
        is_followed = is_followed and played == command
        verdict = "correct" if _letters(imagined) == _letters(real) else "wrong"
        line.append(
            LineStep(command, imagined, played, real, verdict if is_followed else "not played")
        )
    return line if len(line) > 1 else []


def _restore_spaces(imagined: str, real: str) -> str:
    """Return an imagined observation with the spacing of a real one, which its tokens have lost."""
    real_lines = real.splitlines()
    by_letters = {_letters(line): line for line in real_lines}
    widths = {len(line[::2]) for line in real_lines if line[2:] and not line[1::2].strip()}
    lines, restored = imagined.split("\n"), []
    for index, line in enumerate(lines):
        neighbours = lines[max(index - 1, 0) : index] + lines[index + 1 : index + 2]
        is_row = len(line) in widths and len(line) in map(len, neighbours)
        same = by_letters.get(_letters(line), line)
        if is_row and len(line) not in map(len, real_lines):
            line = " ".join(line)
        elif len(same) > len(line):
            line = same
        restored.append(line)
    return "\n".join(restored)


def _describe_overruling(notes: Mapping[str, Any]) -> str:
    favourite, reason = _text(notes.get("overruled")), _text(notes.get("overruled_by"))
    prior = "warm start" if "warm_start" in notes else "model"
    return (
        f"the agent overruled the {prior}'s `{favourite}`: {reason}" if favourite and reason else ""
    )


def _list_options(columns: Mapping[str, Mapping[str, float]], command: str) -> list[Option]:
    """Return the commands to show; ``columns`` are the notes that have any number."""
    rankings = "search_policy", "visits", "values", "head_policy", "warm_start"
    leading = next((name for name in rankings if name in columns), "")
    if not leading:
        return []
    sizes = columns[leading]
    priors = [columns[note] for note in ("llm_prior", "warm_start", "policy") if note in columns]
    names = dict.fromkeys(name for column in (sizes, *priors) for name in column)
    ranked = sorted(names, key=lambda name: [-column.get(name, 0) for column in (sizes, *priors)])
    kept = {command, *ranked[:_MOST_OPTIONS], *(max(one, key=one.__getitem__) for one in priors)}
    low, high = min(0, *sizes.values()), max(sizes.values())

    def figure(note: str, name: str) -> Figure:
        value = columns[note].get(name)
        if note == "visits":
            return Figure(str(value or 0), round((value or 0) / sum(columns[note].values()), 3))
        if value is None:
            return Figure("")
        if note != "values":
            return Figure(f"{100 * value:.0f} %", round(min(max(value, 0), 1), 3))
        share = round((value - low) / (high - low), 3) if high > low else 0.0
        return Figure(f"{value:z.2f}", share if note == leading else None)

    return [
        Option(name, figure(leading, name).bar or 0.0, [figure(note, name) for note in columns])
        for name in ranked
        if name in kept
    ]


def _numbers(value: object) -> dict[str, float]:
    items = value.items() if isinstance(value, Mapping) else ()
    return {str(name): n for name, n in items if isinstance(n, int | float) and math.isfinite(n)}


def _texts(value: object) -> list[str]:
    return list(map(str, value)) if isinstance(value, list | tuple) else []


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _letters(text: str) -> str:
    return "".join(text.lower().split())
