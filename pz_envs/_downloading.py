"""Downloads and checks the files of a data set, from their sources or from ``PZ_MIRROR``.

A mirror is a copy of pz's download folder behind a URL, and replaces every other address. Its files
must have the recorded bytes, or else hold exactly the recorded tasks.
"""

import gzip
import hashlib
import os
import shutil
import tempfile
import urllib.parse
import zlib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from pz_envs.errors import DataError
from pz_envs.families import DataFile, Dataset
from pz_envs.files import sha256_file, write_atomic
from pz_envs.streaming import OnBytes, stream_file

TIMEOUT_S = 30.0
RETRY_WAITS_S = (1.0, 3.0, 9.0)


def find_mirror() -> str | None:
    """Return the URL in ``PZ_MIRROR``, if any; raises DataError if it is no URL."""
    mirror = os.environ.get("PZ_MIRROR", "").strip()
    if mirror and not mirror.startswith(("http://", "https://", "file://")):
        raise DataError(
            f"PZ_MIRROR is {mirror!r}; expected a URL such as http://HOST:8000 or file:///FOLDER"
        )
    return mirror.rstrip("/") or None


def at_mirror(dataset: Dataset, file: DataFile) -> DataFile:
    """Return ``file`` with its address at the mirror; unchanged without a mirror."""
    if (mirror := find_mirror()) is None:
        return file
    url = f"{mirror}/{urllib.parse.quote(f'{dataset.folder}/{file.name}')}"
    # The mirror has the file as pz keeps it: converted and compressed.
    return file._replace(url=url, mirrors=(), convert=_decompress if file.convert else None)


def download_file(dataset: Dataset, file: DataFile, folder: Path, on_bytes: OnBytes) -> None:
    """Download one file into ``folder``; raises DataError unless it has the recorded content."""
    file = at_mirror(dataset, file)
    stream_file(file, folder / file.name, partial(_check, file), TIMEOUT_S, on_bytes, RETRY_WAITS_S)


def fetch_once(file: DataFile, timeout_s: float) -> bytes:
    """Return a small file's checked content, without a pause to retry; raises DataError."""
    with tempfile.TemporaryDirectory() as folder:
        target = Path(folder, "file")
        stream_file(file, target, partial(_check, file), timeout_s, lambda *_: None, waits_s=())
        return target.read_bytes()


def download_copy(
    dataset: Dataset,
    folder: Path,
    holds_tasks: Callable[[dict[str, Path]], bool],
    on_file: Callable[[DataFile], None],
    on_bytes: OnBytes,
) -> None:
    """Download all of a data set from the mirror, which may have repacked it.

    Raises:
        DataError: a file did not come, or the files hold other tasks. None is used then.
    """
    staging = folder / ".unchecked"
    paths = {file.name: staging / file.name for file in dataset.files}
    for file in dataset.files:
        on_file(file)
        unsized = at_mirror(dataset, file)._replace(size=None)
        stream_file(
            unsized, paths[file.name], lambda part: None, TIMEOUT_S, on_bytes, RETRY_WAITS_S
        )
    try:
        changed = [f.name for f in dataset.files if sha256_file(paths[f.name]) != f.sha256]
        if changed and not holds_tasks(paths):
            raise DataError(
                f"{', '.join(changed)} at {find_mirror()}: neither the sha256 nor the tasks are "
                "the recorded ones"
            )
        for name, path in paths.items():
            path.replace(folder / name)
    finally:
        shutil.rmtree(staging)


def _check(file: DataFile, part: Path) -> None:
    """Raise DataError unless a download is the recorded one; convert it where the file says so."""
    text = file.convert(part.read_bytes()) if file.convert else None
    digest = sha256_file(part) if text is None else hashlib.sha256(text).hexdigest()
    if digest != file.sha256:
        raise DataError(f"other bytes came: sha256 {digest}, expected {file.sha256}")
    if text is not None:
        write_atomic(part, gzip.compress(text, mtime=0))


def _decompress(content: bytes) -> bytes:
    try:
        return gzip.decompress(content)
    except (OSError, EOFError, zlib.error) as error:
        raise DataError(f"it is no gzip file: {error}") from error
