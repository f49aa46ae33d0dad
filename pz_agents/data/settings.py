"""The settings of one data set in ``datasets``."""

import os
from collections.abc import Mapping
from typing import Any, Literal

import pydantic

from pz_agents.config import Settings

DATA_ENV = "pz/Data-v0"
"""What ``env`` is called in a run that trains on ``datasets``. It is in no catalogue."""


class DataSource(Settings):
    """One data set of a mixture."""

    path: str
    """A JSON Lines, JSON, CSV, TSV, xlsx or Parquet file, a folder of such files, or the id of a
    data set on the Hugging Face hub."""

    input: str = "prompt"
    """The column that the model is shown. Left at `prompt`, the usual names are tried too:
    `problem`, `question`, `query`, `instruction`, `input`, and chats in `messages`, with the row's
    passage and options. `a+b` shows two columns."""

    output: str | None = None
    """The column with the gold answer, or with the reply that `sft` learns. None tries the usual
    names: `answer`, `solution`, `completion`, `output` and others."""

    weight: float = pydantic.Field(default=1.0, gt=0)
    """The file's relative weight in the mixture."""

    split: Literal["train", "eval", "both"] = "train"
    """Use the rows for `train`, for `eval`, or for `both` (a tenth is held out). `train`: all rows
    are trained on. `eval`: all rows are held out for `eval_episodes`. `both`: a tenth is held out
    and the rest is trained on; `--data` sets this."""

    skip: int = pydantic.Field(default=0, ge=0)
    """How many rows that cannot be read are skipped. One more is an error."""

    join_columns: bool = True
    """Show a question with its row's passage and options. False shows it alone, which also changes
    the held-out rows."""

    strict_splits: bool = True
    """Train only on the files, or values of the column `split`, that are named `train`. False
    ignores that column, and trains on every file without `test`, `val`, `dev` or `eval` in its
    name."""

    @pydantic.model_validator(mode="before")
    @classmethod
    def _accept_short_forms(cls, values: Any) -> Any:
        """Take a bare path for `{path: ...}`, and drop `type`: the file tells its own format."""
        if isinstance(values, str | os.PathLike):
            return {"path": os.fspath(values)}
        if isinstance(values, Mapping) and values.get("type") in (None, "jsonl", "parquet"):
            return {key: value for key, value in values.items() if key != "type"}
        return values


def hold_out_for_evaluation(datasets: Any) -> Any:
    """Return the setting ``datasets`` of a run that evaluates.

    If no data set has held-out rows, each one that names no split gets ``split: both``. Values of
    the wrong form are returned as they are, for the validation to report.
    """
    entries = []
    for entry in datasets if isinstance(datasets, list | tuple) else [datasets]:
        if isinstance(entry, DataSource):
            entry = entry.model_dump(exclude_unset=True)
        entries.append({"path": entry} if isinstance(entry, str | os.PathLike) else entry)
    if not all(isinstance(e, Mapping) and e.get("split", "train") == "train" for e in entries):
        return datasets
    return [{"split": "both", **entry} for entry in entries]
