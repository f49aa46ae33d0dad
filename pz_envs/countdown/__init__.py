"""Countdown: make the target from the numbers, each used exactly once."""

import contextlib
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from pz_envs.countdown.files import FILES
from pz_envs.datasets import _hash_text, find_files, named_file
from pz_envs.errors import PzError
from pz_envs.families import (
    DataFile,
    Dataset,
    Download,
    EnvRow,
    Family,
    Kwargs,
    Prompt,
    TaskHashes,
    TaskSet,
)

_SOURCE = (
    "https://raw.githubusercontent.com/liumy2010/UFT/"
    "ad3c8ec7d258d4e4cf3f359dd75925d0f127a520/data/countdown/"
)


def _missing_download(kwargs: Kwargs) -> Download | None:
    name = FILES.get(kwargs["split"]) if kwargs.get("source") == "tasks" else None
    return Download("countdown") if name and name not in _played_files(kwargs) else None


def _played_files(kwargs: Kwargs) -> Mapping[str, Path | str]:
    from pz_envs._records.splits import SPLIT_RULE
    from pz_envs.countdown.puzzles import select_puzzles

    source = kwargs.get("source", "generated")
    if source == "tasks":
        return find_files("countdown", FILES.values())
    if source == "generated":
        return {}
    with contextlib.suppress(PzError):  # making the environment reports a broken file
        if not select_puzzles(str(source), kwargs.get("split") or "all").is_whole:
            return {**named_file(source), **SPLIT_RULE}
    return named_file(source)


def _rewrite(content: bytes, rows: int) -> bytes:
    # Imported here: every process that imports pz_envs would pay for it.
    from pz_envs.countdown.puzzles import jsonl_from_parquet

    return jsonl_from_parquet(content, rows)


_DOWNLOADS = (
    DataFile(
        FILES["train"],
        "09e30ea4b9879c32d51ac733f9fa4d284c77ce49754a797f612fa29aafa9d871",
        _SOURCE + "train.parquet",
        partial(_rewrite, rows=10240),
    ),
    DataFile(
        FILES["test"],
        "f8041880f98993303e2d55e2419a3578e398d5cbcbdbef0afbed62a976f0d0ce",
        _SOURCE + "test.parquet",
        partial(_rewrite, rows=1024),
    ),
)
# Of one gzip of each file. The bytes of a gzip differ between versions of Python.
_GZIP_HASHES = {
    FILES["train"]: "1bbc4bf552bd772f10064f09ff8c1c0612b00cf833a7c0a94823c9ef20728528",
    FILES["test"]: "f17666d5487f16ab157de791d815ced6a3c4fbeacd8f661a960dff48a5e95fcf",
}

FAMILY = Family(
    name="countdown",
    title="Countdown number puzzles",
    score="1 when an answer used every number once and made the target exactly, else 0.",
    success="The answer uses every number exactly once and equals the target exactly.",
    position=1,
    turns="Attempts",
    lists_commands=False,
    rows=(
        EnvRow(
            id="pz/Countdown-v0",
            family="countdown",
            entry_point="pz_envs.countdown.env:CountdownEnv",
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "test"},
            max_turns=16,
        ),
    ),
    datasets=(
        Dataset(
            "countdown",
            "10,240 train and 1,024 test rows of Countdown-Tasks-3to4 (liumy2010/UFT at ad3c8ec)",
            "countdown",
            "Apache-2.0",
            _DOWNLOADS,
        ),
    ),
    prompt=Prompt(reminder=""),
    files=_played_files,
    _missing_download=_missing_download,
    _task_sets=tuple(
        TaskSet(
            reference={file.name: _GZIP_HASHES[file.name]},
            download={},
            hashes=TaskHashes(file.sha256),
            find_files=partial(find_files, "countdown", [file.name]),
            hash_tasks=_hash_text,
        )
        for file in _DOWNLOADS
    ),
)
