"""Episodes as one HTML file that needs nothing else, and as JSON."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, NamedTuple

from pz_bench.store import COMMANDS, PROMPT, CellResult, EpisodeRecord, commands_of, prompts_of
from pz_bench.view import failures
from pz_bench.view.requests import describe_requests
from pz_bench.view.thinking import NOTES, Thinking, read_thinking
from pz_envs.replies import parse_reply

NO_TRANSCRIPT = "The store has only the scores of this episode: `pz-bench pack` left out its text."
"""What is shown in place of a transcript that was left out."""

_THOUGHT = re.compile(r"<think>.*?(?:</think>|$)", re.DOTALL | re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Group:
    """What is shown of one row on one environment.

    ``cells`` hold the episodes to show, and ``counted`` are all that were played. ``rollouts`` are
    those of one training, as ``read_rollouts`` gives them. ``note`` is shown with the counts.
    ``repeats`` names the episodes that were left out, since they equal one that is shown.
    """

    row: str
    column: str
    cells: tuple[CellResult, ...]
    counted: tuple[EpisodeRecord, ...]
    rollouts: tuple[Mapping[str, Any], ...] = ()
    note: str = ""
    repeats: str = ""


def drop_repeats(group: Group) -> Group:
    """Return a group with one of the episodes that have the same task, replies and scores."""
    cells, sentences = [], []
    for cell in group.cells:
        by_course: dict[object, list[EpisodeRecord]] = {}
        for episode in cell.episodes:
            start = [step["observation"] for step in episode.steps[:1]]
            turns = [(step["action"], step["score"]) for step in episode.steps]
            course = episode.task_id, episode.instruction, *start, *turns, failures.ending(episode)
            by_course.setdefault(course, []).append(episode)
        cells.append(replace(cell, episodes=tuple(first for first, *_ in by_course.values())))
        for first, *others in by_course.values():
            if numbers := ", ".join(str(episode.episode) for episode in others):
                sentences.append(f"Same commands and scores as episode {first.episode}: {numbers}.")
    return replace(group, cells=tuple(cells), repeats=" ".join(sentences))


def read_reply(text: str) -> tuple[str, str]:
    """Return (reasoning, action) of a reply, tags taken off."""
    thought = "".join(_THOUGHT.findall(text))
    tag = "answer" if "<answer" in text.lower() else "action"
    command = parse_reply(text, tag=tag).command
    return re.sub(r"</?think>", "", thought, flags=re.IGNORECASE).strip(), command or text.strip()


class TurnView(NamedTuple):
    """One turn as the viewers show it. ``thought`` is a language model's reasoning."""

    observation: str
    thought: str
    command: str
    thinking: Thinking
    next_observation: str


def read_turns(episode: EpisodeRecord) -> list[TurnView]:
    """Return the turns of an episode that has its transcript."""
    observations = [
        *(str(step["observation"]) for step in episode.steps),
        episode.final_observation,
    ]
    replies = [read_reply(str(step["action"])) for step in episode.steps]
    course = [
        (command, after) for (_, command), after in zip(replies, observations[1:], strict=True)
    ]
    turns = []
    for index, (command, after) in enumerate(course):
        notes = episode.steps[index].get("notes", {})
        thought = replies[index][0] or str(notes.get("thought", ""))  # a server may return it apart
        thinking = read_thinking(notes, command, after, course[index + 1 :])
        turns.append(TurnView(observations[index], thought, command, thinking, after))
    return turns


def to_html(groups: Sequence[Group], *, replay: bool = False) -> str:
    """Return the page: why episodes failed, each episode, and the sample of training rollouts.

    It makes no request; texts are put into it as data, never as markup. With ``replay`` it opens
    with one turn of the first episode, in place of all turns of the first failure.
    """
    tasks: dict[str, int] = {}  # a task's name is long, and stands once
    described = [_group_data(group, tasks) for group in groups]
    data = json.dumps(
        {"groups": described, "tasks": list(tasks), "replay": replay}, separators=(",", ":")
    )
    # "<" as an escape: no text can end the script element it stands in.
    data = data.replace("<", "\\u003c")
    return Path(__file__).with_name("view.html").read_text("utf-8").replace("{{ data }}", data)


def to_json(cell: CellResult) -> str:
    """Return the cell's spec and its episodes as JSON; each turn has its commands and prompt."""
    episodes = [episode_data(episode) for episode in cell.episodes]
    for steps in (episode["steps"] for episode in episodes):
        for step, commands, prompt in zip(
            steps, commands_of(steps), prompts_of(steps), strict=True
        ):
            step |= {COMMANDS: commands, PROMPT: prompt}
    spec = cell.spec.model_dump(mode="json") | {"algorithm": cell.spec.player}
    data = {"id": cell.id, "title": cell.title, "env": cell.spec.env, "spec": spec}
    return json.dumps(data | {"episodes": episodes}, indent=1, allow_nan=False)


def episode_data(episode: EpisodeRecord) -> dict[str, Any]:
    """Return an episode with its outcome and ending, and each reply's reasoning and command."""
    values = {item.name: getattr(episode, item.name) for item in fields(episode)}
    values |= {
        "steps": tuple(map(dict, episode.steps)),
        "outcome": failures.outcome(episode),
        "ending": failures.ending(episode),
        "task": failures.task_of(episode),
    }
    if episode.scores_only:
        return values | {"note": NO_TRANSCRIPT}
    for step in values["steps"]:
        step["thought"], step["command"] = read_reply(str(step["action"]))
    return values


def _page_data(episode: EpisodeRecord) -> dict[str, Any]:
    """Return ``episode_data`` with each turn's ``thinking`` in place of those notes."""
    values = episode_data(episode)
    values |= {"headline": failures.headline(episode), "has_points": failures.has_points(episode)}
    if notes := values.pop("error_notes"):
        values["requests"] = describe_requests(notes)
    if not episode.scores_only:
        for step, turn in zip(values["steps"], read_turns(episode), strict=True):
            step["thinking"] = {
                name: part for name, part in turn.thinking._asdict().items() if part
            }
            step["notes"] = {k: v for k, v in step.get("notes", {}).items() if k not in NOTES}
    return values


def _group_data(group: Group, tasks: dict[str, int]) -> Mapping[str, Any]:
    tallies = failures.count_tasks(group.counted).items()
    return {
        "row": group.row,
        "column": group.column,
        "played": len(group.counted),
        "results": failures.describe_results(group.counted),
        "is_about_wins": failures.is_about_wins(group.counted),
        "endings": failures.count_endings(group.counted),
        "tasks": [[tasks.setdefault(task, len(tasks)), *tally] for task, tally in tallies],
        "cells": [
            {"id": cell.id, "title": cell.title, "episodes": list(map(_page_data, cell.episodes))}
            for cell in group.cells
        ],
        "rollouts": group.rollouts,
        "note": group.note,
        "repeats": group.repeats,
    }
