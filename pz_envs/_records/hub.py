"""Data sets of the Hugging Face hub, named ``org/name`` or ``org/name:config``.

They are loaded by ``datasets``, which downloads them once. With ``PZ_OFFLINE=1``, or when the hub
cannot be reached, the copy that ``hf download`` left in the cache is used.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_envs._records.record import Record
from pz_envs._records.tables import drop_filler
from pz_envs.errors import DataError, require

_HUB_ID = re.compile(r"(\w[\w.-]*)/\w[\w.-]*(?::[\w.-]+)?", re.ASCII)


def is_hub_id(name: str) -> bool:
    """Return whether ``name`` has the form of a hub id and does not begin with a local folder."""
    match = _HUB_ID.fullmatch(name)
    return match is not None and not Path(match[1]).exists()


@functools.lru_cache(maxsize=4)
def load_splits(name: str) -> Mapping[str, Any]:
    """Return the published splits of a hub data set by name.

    Raises:
        ConfigError: ``datasets`` is not installed.
        DataError: it cannot be loaded; the message has the command that fetches it.
    """
    datasets = require("datasets", "pz-envs[data]")
    repository, _, config = name.partition(":")
    reason = "it is not in the cache, and PZ_OFFLINE is set"
    for location in _list_locations(repository):
        try:
            return dict(datasets.load_dataset(location, config or None))
        except Exception as error:  # datasets passes on the errors of the network and of builders
            reason = " ".join(str(error).partition("Example of usage")[0].split())[:300]
    raise DataError(
        f"{name} is no file here, and cannot be loaded as a data set of the Hugging Face hub: "
        f"{reason.rstrip('.')}. Fetch it: hf download {repository} --repo-type dataset   To choose "
        f"a configuration, write {repository}:NAME"
    )


def _list_locations(repository: str) -> Iterator[str]:
    if os.environ.get("PZ_OFFLINE", "") in ("", "0"):
        yield repository
    hub = require("huggingface_hub", "pz-envs[data]")
    with contextlib.suppress(OSError, ValueError):
        yield hub.snapshot_download(repository, repo_type="dataset", local_files_only=True)


def scan_split(name: str, split: str) -> Iterator[Record]:
    """Yield the rows of one published split; raises DataError if one cannot be decoded."""
    rows, number = load_splits(name)[split], 0
    try:
        for number, row in enumerate(rows, start=1):
            yield Record(f"{name}/{split}", number, drop_filler(row))
    except Exception as error:  # decoding images or sound raises what their libraries raise
        raise DataError(f"{name}/{split}:{number + 1}: cannot be read: {error}") from error
