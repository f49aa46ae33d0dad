"""Downloads a file to disk, block by block. It retries, and resumes a download that broke off.

The bytes go to a hidden ``.part`` file. It gets the file's name only when its sha256 is the
recorded one. A timeout, a broken connection and a busy server are retried. A wrong address is not.
"""

import errno
import http.client
import logging
import os
import shutil
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from http import HTTPStatus
from pathlib import Path

from pz_envs.errors import DataError
from pz_envs.families import DataFile
from pz_envs.files import fsync_folder

MAX_UNSIZED_BYTES = 512 << 20
"""The limit for a file without a recorded size."""

OnBytes = Callable[[int, int], None]

_HUB = "https://huggingface.co/"
_BLOCK = 1 << 20
_BUSY = (408, 429, 500, 502, 503, 504)
_BROKEN = (
    TimeoutError,
    ConnectionResetError,
    ConnectionAbortedError,
    ssl.SSLEOFError,
    http.client.BadStatusLine,
)

_log = logging.getLogger(__name__)


class _TransientError(DataError):
    """A failure that another try may not have."""


def stream_file(
    file: DataFile,
    target: Path,
    check: Callable[[Path], None],
    timeout_s: float,
    on_bytes: OnBytes,
    waits_s: Sequence[float],
) -> None:
    """Download ``file`` to ``target`` from its first source that delivers it.

    Args:
        file: ``HF_ENDPOINT`` replaces the Hugging Face hub in its addresses.
        target: appears whole or not at all. The caller keeps other processes from it.
        check: gets the complete download and may rewrite it; raises DataError if it is wrong.
        timeout_s: how long a source may be silent.
        on_bytes: called with the bytes that are here, and the size, where that is known.
        waits_s: the pauses after tries that bring no new byte. Other tries are repeated at once.

    Raises:
        DataError: no source delivered the recorded bytes; the message has each one's reason.
        OSError: the file cannot be written.
    """
    part = _part_of(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    lacking = (file.size or 0) - count_received(target)
    if lacking > shutil.disk_usage(target.parent).free:
        raise OSError(errno.ENOSPC, f"it needs {lacking / 1e6:,.0f} MB")

    def download(url: str) -> None:
        received = count_received(target)
        if file.size is None or received < file.size:
            _receive(url, part, file.size, timeout_s, on_bytes)
        try:
            check(part)
        except DataError as error:
            part.unlink()
            if received:  # the fault may be in the bytes that were kept
                raise _TransientError(str(error)) from error
            raise

    reasons = []
    for url in map(_at_endpoint, (file.url, *file.mirrors)):
        try:
            _retry(download, url, target, waits_s)
        except DataError as error:
            reasons.append(f"from {url} ({error})")
        else:
            part.replace(target)
            fsync_folder(target.parent)
            return
    raise DataError(f"could not download {file.name} {', nor '.join(reasons)}")


def count_received(target: Path) -> int:
    """Return how many bytes an unfinished download of ``target`` has left."""
    part = _part_of(target)
    return part.stat().st_size if part.is_file() else 0


def _part_of(target: Path) -> Path:
    return target.with_name(f".{target.name}.part")


def _at_endpoint(url: str) -> str:
    endpoint = os.environ.get("HF_ENDPOINT", "").rstrip("/")
    return f"{endpoint}/{url.removeprefix(_HUB)}" if endpoint and url.startswith(_HUB) else url


def _retry(
    download: Callable[[str], None], url: str, target: Path, waits_s: Sequence[float]
) -> None:
    waits, furthest = iter(waits_s), count_received(target)
    while True:
        try:
            return download(url)
        except _TransientError as error:
            if count_received(target) > furthest:
                waits, furthest = iter(waits_s), count_received(target)
                continue
            if (seconds := next(waits, None)) is None:
                raise
            _log.warning("%s: %s; trying again in %g s", target.name, error, seconds)
            time.sleep(seconds)


def _open(url: str, start: int, timeout_s: float) -> http.client.HTTPResponse:
    """Request the bytes from ``start`` on; all of them if the source has no more than that."""
    try:
        request = urllib.request.Request(url, headers={"Range": f"bytes={start}-"} if start else {})
        response: http.client.HTTPResponse = urllib.request.urlopen(request, timeout=timeout_s)
    except urllib.error.HTTPError as error:
        if start and error.code == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
            return _open(url, 0, timeout_s)
        kind = _TransientError if error.code in _BUSY else DataError
        raise kind(f"{error.code} {error.reason}") from error
    except (http.client.HTTPException, OSError, ValueError) as error:
        reason = getattr(error, "reason", None) or error
        kind = _TransientError if isinstance(reason, _BROKEN) else DataError
        raise kind(str(reason)) from error
    return response


def _receive(url: str, part: Path, size: int | None, timeout_s: float, on_bytes: OnBytes) -> None:
    """Append the rest of a file to ``part``; raises DataError if the source fails."""
    done = part.stat().st_size if part.is_file() else 0
    limit = size or MAX_UNSIZED_BYTES
    with _open(url, done, timeout_s) as response:
        if response.status != HTTPStatus.PARTIAL_CONTENT:
            done = 0  # the source sends all of it again
        if (length := getattr(response, "length", None)) is not None:
            if size not in (None, done + length):  # e.g. a login page
                raise DataError(f"it has {done + length:,} bytes, expected {size:,}")
            size = done + length
        with part.open("ab" if done else "wb") as output:
            while block := _read_block(response):
                done += output.write(block)
                if done > limit:
                    part.unlink()
                    raise DataError(f"it is over {limit:,} bytes")
                if size is not None:
                    on_bytes(done, size)
            output.flush()
            os.fsync(output.fileno())
    if size is not None and done < size:
        raise _TransientError(f"the connection ended after {done:,} of {size:,} bytes")


def _read_block(response: http.client.HTTPResponse) -> bytes:
    try:
        return response.read1(_BLOCK)
    except (http.client.HTTPException, OSError) as error:
        raise _TransientError(f"the connection broke: {error}") from error
