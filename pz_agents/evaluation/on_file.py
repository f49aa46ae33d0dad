"""Decides how a model is evaluated on a user's file: by graded answers, or by its loss on chats.

A policy of an earlier release has no list of its trained tasks. Its run's settings tell whether it
has seen the rows that are scored.
"""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.data.env import make_source
from pz_agents.data.layouts import WholeChatError
from pz_agents.data.mixture import Mixture
from pz_agents.data.own_files import describe_selection
from pz_agents.data.table import Purpose, has_rows_with, select_rows
from pz_agents.policy_records.runs import read_run
from pz_envs._records.splits import check_split
from pz_envs.errors import DataError


@dataclass(frozen=True, slots=True)
class EvaluationPlan:
    """How to evaluate on a file.

    lines: what to tell the user first.
    chats: the rows whose loss is measured, if the file has no answers to grade; else None.
    """

    lines: list[str]
    chats: Mixture | None


def plan_evaluation(model: str | None, arguments: Mapping[str, Any]) -> EvaluationPlan:
    """Return how to evaluate ``model``, or an agent without one, on ``Questions(**arguments)``.

    Raises:
        ConfigError: an argument is wrong.
        DataError: the file holds neither questions with answers nor chats.
    """
    path = arguments["path"]
    source, split = make_source(arguments), arguments.get("split", "test")
    check_split(split)
    purpose: Purpose = "grade" if arguments.get("needs_answers", True) else "ask"
    try:
        table, selection = select_rows(source, split, purpose)
    except DataError as error:
        if model is None:
            raise
        purpose = "imitate"
        try:
            table, selection = select_rows(source, split, purpose)
        except DataError as chat_error:
            raise (chat_error if has_rows_with(error, WholeChatError) else error) from None
    lines = [f"{path}: {table.describe()}", describe_selection(path, split, selection)]
    run = read_run(model)
    if selection.total and any(_trains_on_all(entry, path) for entry in run.get("datasets") or ()):
        lines.append(f"{model} was trained on all of {path}, so the score is on training data")
    if purpose == "imitate":
        lines += [
            *table.skipped.lines(),
            "not all rows have an answer to grade: measuring the loss",
        ]
        chats = Mixture([source], 0, once=True, purpose=purpose, split=split)
        return EvaluationPlan(lines, chats)
    return EvaluationPlan(lines, None)


def find_stored_reading(
    run: Mapping[str, Any], path: str, columns: Mapping[str, Any]
) -> dict[str, bool]:
    """Return the arguments with which ``path``, a file of ``run``, has that run's held-out rows."""
    entries = [*(run.get("datasets") or ()), run.get("env_kwargs") or {}]
    reading = {
        name: False
        for name in ("join_columns", "strict_splits")
        if any(entry.get(name) is False for entry in entries)
    }
    with contextlib.suppress(DataError):
        if not reading or _list_held_out(path, columns) == _list_held_out(
            path, {**columns, **reading}
        ):
            return {}
    return reading


def _list_held_out(path: str, arguments: Mapping[str, Any]) -> list[bytes]:
    selection = select_rows(make_source({**arguments, "path": path}), "test")[1]
    return [entry.packed for entry in selection.items]


def _trains_on_all(entry: Mapping[str, Any], path: str) -> bool:
    trained, scored = (Path(name).expanduser().resolve() for name in (entry["path"], path))
    return entry.get("split") == "train" and trained == scored
