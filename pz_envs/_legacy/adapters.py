"""Translates the calls and members of release 85e0d64 in ``pz_envs``.

This file is imported while the modules that it adapts are, so it imports them inside functions.
"""

from __future__ import annotations

import functools
import inspect
import os
from typing import Any

from pz_envs._legacy.forwarding import Function, warn_caller, warn_old

_FOLDERS = {"zork_mit": "jericho/zork_mit"}
"""The data sets of 85e0d64 whose folder has another name than they have."""


def make_env(function: Function, /, env_id: str, *, split: Any = None, **kwargs: Any) -> Any:
    """Read ``split="train"`` or ``"eval"`` as ``purpose``, where it names no real split."""
    if split is None:
        return function(env_id, **kwargs)
    if split in ("train", "eval") and kwargs.get("purpose") is None and _is_purpose(env_id, split):
        warn_old(f"make_env(split={split!r})", f"purpose={split!r}")
        return function(env_id, **{**kwargs, "purpose": split})
    return function(env_id, split=split, **kwargs)


def _is_purpose(env_id: str, split: str) -> bool:
    from pz_envs.catalog import find, load_object

    row = find(env_id)
    if not row.id.startswith("pz/"):
        return False
    if split == "eval" and row.family == "webshop":
        warn_caller(
            "make_env(split='eval') plays WebShop's own `eval` goals. In release 85e0d64 it played "
            "the test goals; for those use purpose='eval'"
        )
        return False
    takes_split = "split" in inspect.signature(load_object(row.entry_point)).parameters
    return split == "eval" or not (takes_split and row.train_kwargs)


def find_file(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Take the name of a data set in place of its folder."""
    if "dataset" in kwargs:
        warn_old("pz_envs.datasets.find_file(dataset=)", "`folder=`")
        dataset = kwargs.pop("dataset")
        return function(_FOLDERS.get(dataset, dataset), *args, **kwargs)
    path = function(*args, **kwargs)
    if path is None and args and args[0] in _FOLDERS:
        warn_old(f"pz_envs.datasets.find_file({args[0]!r})", f"the folder {_FOLDERS[args[0]]!r}")
        return function(_FOLDERS[args[0]], *args[1:], **kwargs)
    return path


def new_data_file(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Take ``rows``, the number of Countdown puzzles to keep of a Parquet file."""
    if len(args) == 5 and isinstance(args[4], int):
        kwargs["rows"] = args[4]
        args = args[:4]
    if "rows" in kwargs:
        from pz_envs.countdown.puzzles import jsonl_from_parquet

        warn_old("pz_envs.datasets.DataFile(rows=)", "`convert=`")
        if (rows := kwargs.pop("rows")) is not None:
            kwargs["convert"] = functools.partial(_convert_rows, jsonl_from_parquet, rows=rows)
    return function(*args, **kwargs)


def _convert_rows(convert: Function, content: bytes, rows: int) -> Any:
    return convert(content, rows)


def _read_file_rows(file: Any) -> Any:
    return getattr(file.convert, "keywords", {}).get("rows")


file_rows = property(_read_file_rows)


def init_family(function: Function, /, *args: Any, **kwargs: Any) -> None:
    """Take ``extra`` and ``dataset``, which stood where ``rows`` and ``position`` stand."""
    if len(args) > 5 and isinstance(args[5], str | None):
        kwargs |= zip(("extra", "dataset", "turns"), args[5:], strict=False)
        args = args[:5]
    if "extra" in kwargs or "dataset" in kwargs:
        from pz_envs.families import Dataset

        warn_old("Family(extra=, dataset=)", "EnvRow(extra=, dataset=) in its `rows`")
        kwargs["module"] = kwargs.pop("extra", None)
        if name := kwargs.pop("dataset", None):
            kwargs["datasets"] = (Dataset(name, name, name, "", ()),)
    function(*args, **kwargs)


def _read_family_extra(family: Any) -> Any:
    return next((row.extra for row in family.rows if row.extra), family.module)


def _read_family_dataset(family: Any) -> Any:
    names = [*(row.dataset for row in family.rows), *(item.name for item in family.datasets)]
    return next(filter(None, names), None)


family_extra = property(_read_family_extra)
family_dataset = property(_read_family_dataset)


def init_game(function: Function, /, *args: Any, **kwargs: Any) -> None:
    """Take ``has_walkthrough`` in place of ``expert_score``; a walkthrough reaches the maximum."""
    by_position = len(args) == 8 and isinstance(args[7], bool)
    has_expert_score = len(args) > 6 or "expert_score" in kwargs
    if has_expert_score and not by_position and "has_walkthrough" not in kwargs:
        function(*args, **kwargs)
        return
    warn_old("pz_envs.jericho.Game without `expert_score`", "`expert_score=`, None without one")
    names = ("name", "title", "md5", "file", "max_score", "start_score", "has_walkthrough")
    kwargs |= zip(names, args[1:], strict=False)
    score = kwargs.get("max_score") if kwargs.pop("has_walkthrough", True) else None
    function(args[0], expert_score=score, **kwargs)


def close_cache(cache: Any) -> None:
    """Close the file; the cache may be used again."""
    connection, cache._connection = cache._connection, None
    if connection is not None and cache._owner == os.getpid():
        connection.close()
