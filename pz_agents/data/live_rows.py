"""Writes rows that a script holds in memory to a file, which every process of a run can read."""

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_envs.datasets import cache_dir
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic


def list_data_files(data: Any) -> list[Any]:
    """Return the files that ``data`` names. Rows, a ``Dataset`` or a ``DataFrame`` become one.

    Raises:
        ConfigError: it is none of these, or a row cannot be written as JSON.
    """
    if data is None:
        return []
    parts = data if isinstance(data, list | tuple) and not _are_rows(data) else [data]
    return [part if isinstance(part, str | os.PathLike) else _store_rows(part) for part in parts]


def _are_rows(value: Any) -> bool:
    return (
        isinstance(value, Sequence) and bool(value) and all(isinstance(r, Mapping) for r in value)
    )


def _store_rows(table: Any) -> Path:
    """Return a file in pz's cache that is named after its rows, so that the same call resumes."""
    rows = table
    if hasattr(table, "to_dicts"):  # polars
        rows = table.to_dicts()
    elif hasattr(table, "iterrows"):  # pandas marks a missing value with NaN
        rows = table.astype(object).where(table.notna(), None).to_dict("records")
    elif hasattr(table, "to_list"):
        rows = table.to_list()
    if not _are_rows(rows):
        hint = ' Of several splits take one: data["train"].' if isinstance(table, Mapping) else ""
        raise ConfigError(
            f"`data` is {table!r:.80}. Allowed: files, a list of dictionaries, a Dataset or a "
            f"DataFrame, with at least one row.{hint}"
        )
    try:
        lines = [json.dumps(dict(row), default=_to_json) + "\n" for row in rows]
    except (TypeError, ValueError) as error:
        raise ConfigError(f"a row of `data` cannot be written as JSON: {error}") from None
    text = "".join(lines)
    path = cache_dir() / "rows" / f"rows-{hashlib.sha256(text.encode()).hexdigest()[:16]}.jsonl"
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, text)
    return path


def _to_json(value: Any) -> Any:
    for method in ("tolist", "isoformat"):  # arrays and NumPy's numbers; dates
        if hasattr(value, method):
            return getattr(value, method)()
    raise TypeError(f"it holds a {type(value).__name__}. Drop that column, or make it text")
