"""Says which rows of a user's file an evaluation scores, and if training may have seen them."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.env import make_source
from pz_agents.data.table import count_rows, select_rows
from pz_envs._records.splits import Selection, check_split, describe_too_small
from pz_envs.catalog import find


class SplitNote(NamedTuple):
    """Which rows are scored.

    text: one line for the console.
    on_training_data: training on the same file with the same arguments sees the scored rows.
    """

    text: str
    on_training_data: bool


def describe_split(env_id: str, env_kwargs: Mapping[str, Any]) -> SplitNote | None:
    """Return which rows an evaluation of an environment scores; None if it plays no user's file.

    Raises:
        ConfigError: there is no such environment, or an argument is wrong.
        DataError: the file cannot be read.
    """
    row = find(env_id)
    arguments = {**row.kwargs, **env_kwargs}
    split: Any = arguments.get("split", "test") or "all"
    selection: Selection[Any]
    if row.id == QUESTIONS_ENV:
        check_split(split)
        source = make_source(arguments)
        name, selection = source.path, select_rows(source, split, "grade")[1]
    elif row.family == "math" and arguments.get("path") is not None:
        from pz_envs.mathqa.sets import file_split, select_problems

        check_split(split)
        name, split = str(arguments["path"]), file_split(arguments.get("dataset", ""), split)
        selection = select_problems(name, split, arguments.get("strict_splits", True))
    elif row.family == "countdown" and arguments.get("source") not in (None, "generated", "tasks"):
        from pz_envs.countdown.puzzles import select_puzzles

        check_split(split)
        name = str(arguments["source"])
        selection = select_puzzles(name, split)
    else:
        return None
    # A `split` among the arguments holds for training too.
    is_trained_on = selection.is_whole or "split" in env_kwargs
    return SplitNote(describe_selection(Path(name).name, split, selection), is_trained_on)


def describe_selection(name: str, split: str, selection: Selection[Any]) -> str:
    """Return one line that says which rows of the file ``name`` are scored."""
    rows = count_rows(len(selection.items))
    if split != "test":
        return (
            f"{name}: {rows} of the split `{split}` are scored. For a model that was trained on "
            "this file, the score is on training data"
        )
    if selection.is_whole:
        return describe_too_small(name)
    if not selection.total:
        return f"{name}: its own test split is scored, {rows}"
    return (
        f"{name}: {len(selection.items):,} of {selection.total:,} rows are held out and scored; "
        "split=all scores every row"
    )
