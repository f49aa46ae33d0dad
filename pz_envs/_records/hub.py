"""Data sets of the Hugging Face hub, named ``org/name`` or ``org/name:config``.

They are loaded by ``datasets``, which downloads them once. With ``PZ_OFFLINE=1``, or when the hub
fails, a cached copy is used only if it is known to be whole: ``datasets`` finished preparing it, or
``hf download`` left every file of the repository's listing.
"""

import contextlib
import logging
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_envs._caching import locked_cache
from pz_envs._records.record import Record
from pz_envs._records.tables import drop_filler
from pz_envs.datasets import is_offline
from pz_envs.errors import DataError, require

_HUB_ID = re.compile(r"(\w[\w.-]*)/\w[\w.-]*(?::[\w.-]+)?", re.ASCII)
_log = logging.getLogger(__name__)


def is_hub_id(name: str) -> bool:
    """Return whether ``name`` has the form of a hub id and does not begin with a local folder."""
    match = _HUB_ID.fullmatch(name)
    return match is not None and not Path(match[1]).exists()


@locked_cache(4)
def load_splits(name: str) -> Mapping[str, Any]:
    """Return the published splits of a hub data set by name.

    Raises:
        ConfigError: ``datasets`` is not installed.
        DataError: it cannot be loaded; the message has the command that fetches it.
    """
    datasets = require("datasets", "pz-envs[data]")
    repository, _, config = name.partition(":")
    reason = "no whole copy is in the cache, and PZ_OFFLINE is set"
    if not is_offline():
        try:
            return dict(datasets.load_dataset(repository, config or None))
        except Exception as error:  # datasets passes on the errors of the network and of builders
            reason = _describe(error)
    try:
        splits = _load_cached(datasets, repository, config or None)
    except Exception as error:  # as above
        splits, reason = None, _describe(error) if is_offline() else reason
    if splits is not None:
        if not is_offline():
            _log.warning("%s: the hub failed (%s), so the cached copy is used", name, reason)
        return splits
    raise DataError(
        f"{name} is no file here, and cannot be loaded as a data set of the Hugging Face hub: "
        f"{reason.rstrip('.')}. Fetch it: hf download {repository} --repo-type dataset   To choose "
        f"a configuration, write {repository}:NAME"
    )


def _describe(error: Exception) -> str:
    return " ".join(str(error).partition("Example of usage")[0].split())[:300]


def _load_cached(datasets: Any, repository: str, config: str | None) -> dict[str, Any] | None:
    """Return the splits of a whole copy in the cache, or None. Uses no network."""
    if (folder := _find_whole_snapshot(repository)) is not None:
        return dict(datasets.load_dataset(folder, config))
    cache = require("datasets.packaged_modules.cache.cache", "pz-envs[data]")
    name = repository.partition("/")[2]
    with contextlib.suppress(OSError, ValueError):
        prepared = cache.Cache(
            repo_id=repository, dataset_name=name, config_name=config, version="auto", hash="auto"
        )
        return dict(prepared.as_dataset())
    return None


def _find_whole_snapshot(repository: str) -> str | None:
    """Return the folder that ``hf download`` made, if it has every file of its listing."""
    hub = require("huggingface_hub", "pz-envs[data]")
    if not hasattr(hub, "get_cached_repo_tree"):  # older versions keep no listing
        return None
    try:
        listing = hub.get_cached_repo_tree(repository, repo_type="dataset")
        folder: str = hub.snapshot_download(repository, repo_type="dataset", local_files_only=True)
    except OSError, ValueError, hub.errors.CachedRepoTreeNotFoundError:
        return None
    return folder if all(Path(folder, file.path).is_file() for file in listing) else None


def scan_split(name: str, split: str) -> Iterator[Record]:
    """Yield the rows of one published split; raises DataError if one cannot be decoded."""
    rows, number = load_splits(name)[split], 0
    try:
        for number, row in enumerate(rows, start=1):
            yield Record(f"{name}/{split}", number, drop_filler(row))
    except Exception as error:  # decoding images or sound raises what their libraries raise
        raise DataError(f"{name}/{split}:{number + 1}: cannot be read: {error}") from error
