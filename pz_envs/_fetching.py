"""Fetches freely licensed files when a game is first played.

Only small files under a free licence come unasked; today that is the MIT release of Zork I.
``PZ_OFFLINE=1`` stops every download. Listing environments and ``missing`` never download.
"""

import contextlib
import importlib.util
import logging
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future

from pz_envs import datasets
from pz_envs.catalog import engine_module, find, find_family, missing
from pz_envs.errors import DataError, InfraError
from pz_envs.families import DataFile, Dataset, Download, EnvRow, Kwargs
from pz_envs.files import locked, write_atomic

_FIRST_USE_TIMEOUT_S = 5.0
"""How long a download at first use waits for a server that is silent."""
_FIRST_USE_DEADLINE_S = 15.0
"""How long such a download may take in all, the lookup of the host's name included."""

_log = logging.getLogger(__name__)


def fetch_if_free(env_id: str, kwargs: Kwargs | None = None) -> bool:
    """Fetch the freely licensed files that an environment lacks; return whether it can be played.

    A download that fails is no error: ``missing`` then says what to do.

    Args:
        env_id: a name that ``find`` knows.
        kwargs: the environment's arguments, beside those of its row.

    Raises:
        ConfigError: no such environment.
        DataError: ``PZ_DATA`` names a folder that does not exist.
    """
    row, kwargs = find(env_id), kwargs or {}
    if missing_for(row, kwargs) is None:
        return True
    download = _free_download(row, kwargs)
    if download is not None:
        with contextlib.suppress(DataError):
            download()
    return missing_for(row, kwargs) is None


def find_download(row: EnvRow, kwargs: Kwargs) -> Download | None:
    """Return the download that an environment lacks with these arguments, if any."""
    choose = find_family(row.family)._missing_download
    return choose({**row.kwargs, **row.eval_kwargs, **kwargs}) if choose else None


def missing_for(row: EnvRow, kwargs: Kwargs | None = None) -> str | None:
    """Return None when ``row`` can be played with these arguments, else what to install or get."""
    download = find_download(row, kwargs or {})
    if download is None or not has_engine(row):
        return missing(row)
    if find_family(row.family).missing is not None and download == find_download(row, {}):
        return missing(row)
    sentence = f"The data set {download.name} is not here. Get it: pz-envs data get {download.name}"
    if download.generated_with:
        return f"{sentence}   Or play generated tasks: {download.generated_with}"
    return sentence


def has_engine(row: EnvRow) -> bool:
    """Return whether the package that plays an environment is installed."""
    module = engine_module(row)
    return module is None or importlib.util.find_spec(module) is not None


def comes_at_first_use(row: EnvRow, kwargs: Kwargs | None = None) -> bool:
    """Return whether making an environment would try to download its files; downloads nothing."""
    return not datasets.is_offline() and _free_download(row, kwargs or {}) is not None


def _free_download(row: EnvRow, kwargs: Kwargs) -> Callable[[], None] | None:
    """Return what downloads a row's free files; None if there are none or no engine for them."""
    choose = find_family(row.family)._free_download
    return choose({**row.kwargs, **kwargs}) if choose and has_engine(row) else None


def fetch_at_first_use(dataset: Dataset, remark: str) -> bool:
    """Download a freely licensed data set unless it is here, and say so in one line.

    Of several processes, one downloads and the others wait for it. If it fails, they fail too
    without a try of their own.

    Args:
        dataset: small, and free for anyone to copy.
        remark: ends the line that is logged.

    Returns:
        Whether this call downloaded anything.

    Raises:
        DataError: the download failed, or pz is offline; the message is the reason alone.
    """
    if datasets.is_offline():
        raise DataError("PZ_OFFLINE is set")
    began = time.time_ns()
    try:
        lock = datasets.cache_dir() / f"{dataset.name}.lock"
        with locked(lock) as descriptor:
            # The lock file holds the time and the reason of the last failure.
            failed_at, _, reason = lock.read_text("utf-8", "replace").partition(" ")
            absent = [file for file in dataset.files if not datasets.is_present(dataset, file)]
            if not absent:
                return False
            if failed_at.isdecimal() and began < int(failed_at) <= time.time_ns():
                raise DataError(reason)
            folder = datasets.download_root() / dataset.folder
            try:
                for file in absent:
                    write_atomic(folder / file.name, _fetch_in_time(dataset, file))
            except DataError as error:
                os.ftruncate(descriptor, 0)
                os.write(descriptor, f"{time.time_ns()} {error}".encode("utf-8", "replace"))
                raise
    except (OSError, InfraError) as error:
        raise DataError(str(error)) from error
    _log.warning(
        "Downloaded %s to %s (licence: %s; PZ_OFFLINE=1 turns downloads off). %s",
        dataset.title,
        folder,
        dataset.licence,
        remark,
    )
    return True


def _fetch_in_time(dataset: Dataset, file: DataFile) -> bytes:
    """Return a file's checked content. A thread fetches it, as a name lookup has no timeout."""
    from pz_envs._downloading import at_mirror, fetch_once  # urllib is slow to import

    file = at_mirror(dataset, file)
    content: Future[bytes] = Future()

    def run() -> None:
        try:
            content.set_result(fetch_once(file, _FIRST_USE_TIMEOUT_S))
        except Exception as error:  # raised by `result`
            content.set_exception(error)

    threading.Thread(target=run, daemon=True, name="download").start()
    try:
        return content.result(_FIRST_USE_DEADLINE_S)
    except TimeoutError:
        raise DataError(f"{file.url} took more than {_FIRST_USE_DEADLINE_S:g} s") from None
