"""A folder of flat arrays with a header: how shops and goals lie on disk.

Written into a temporary folder beside its place and renamed when complete, so that a reader sees
all of it or nothing. The header names every file with its size and sha256; opening checks the
header's own checksum and the sizes. Files are little-endian arrays.
"""

import contextlib
import hashlib
import json
import mmap
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

import numpy as np
from numpy.typing import NDArray

from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.errors import DataError, InfraError
from pz_envs.files import fsync_folder, move_into_place, sha256_file, write_atomic

VERSION = 2
"""The format that is written. Version 1 has the same files, and is read as it is."""

_HEADER = "header.json"  # the file that makes a folder one of ours
_FORMAT = "pz-webshop"


@contextlib.contextmanager
def create_folder(target: Path) -> Iterator[FolderWriter]:
    """Give what writes a folder that appears as ``target`` only when ``finish`` is through.

    Leaving the context removes whatever was not finished.

    Raises:
        InfraError: nothing can be written there.
    """
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        folder = Path(tempfile.mkdtemp(dir=target.parent, prefix=f".{target.name}."))
        try:
            folder.chmod(0o755)
            yield FolderWriter(folder, target)
        finally:
            shutil.rmtree(folder, ignore_errors=True)
    except OSError as error:
        raise InfraError(
            f"cannot write {target} ({error.strerror or error}). Free space there, or choose "
            "another place: export PZ_CACHE=/some/folder, or another target folder"
        ) from error


class FolderWriter:
    """Writes the files of a folder that is being made; see ``create_folder``."""

    def __init__(self, folder: Path, target: Path) -> None:
        self._folder = folder
        self._target = target
        self._files: dict[str, str] = {}

    def add(self, name: str, dtype: Any) -> Path:
        """Return where to write the file ``name`` of elements ``dtype``."""
        self._files[name] = np.dtype(dtype).str
        return self._folder / name

    def save(self, name: str, values: NDArray[Any]) -> None:
        """Write an array as the file ``name``."""
        with open(self.add(name, values.dtype), "wb") as file:
            file.write(values.tobytes())

    def open_scratch(self) -> IO[bytes]:
        """Return a file without a name on the same disk; it is gone when it is closed."""
        return tempfile.TemporaryFile(dir=self._folder)

    def finish(self, facts: Mapping[str, Any]) -> None:
        """Write the header with ``facts`` and put the folder in its place.

        Where another process has put the same folder there meanwhile, that one stays.
        """
        files = {}
        for name, dtype in self._files.items():
            path = self._folder / name
            with open(path, "rb") as file:
                os.fsync(file.fileno())
            size = path.stat().st_size
            files[name] = {"size": size, "sha256": sha256_file(path), "dtype": dtype}
        body = {"format": _FORMAT, "version": VERSION, "facts": dict(facts), "files": files}
        text = json.dumps({**body, "checksum": _checksum(body)}, indent=1)
        write_atomic(self._folder / _HEADER, text)
        try:
            move_into_place(self._folder, self._target)
        except OSError:
            if not is_folder(self._target):
                raise
        fsync_folder(self._target.parent)


@dataclass(frozen=True, slots=True)
class Folder:
    """An opened folder: where it is, its header's facts, the element type of each file."""

    path: Path
    facts: Mapping[str, Any]
    dtypes: Mapping[str, str]
    remedy: str
    _views: list[mmap.mmap] = field(default_factory=list)

    def array(self, name: str) -> NDArray[Any]:
        """Return a file as a read-only memory-mapped array."""
        return np.frombuffer(self.view(name), dtype=self.dtypes[name])

    def view(self, name: str) -> mmap.mmap | bytes:
        """Return a file's memory-mapped content; an empty file cannot be mapped."""
        path = self.path / name
        if path.stat().st_size == 0:
            return b""
        with open(path, "rb") as file:
            self._views.append(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        return self._views[-1]

    def let_go(self) -> None:
        """Unmap all pages read so far; they stay in the kernel's cache and come back when needed.

        A mapped page counts as memory of the process that read it, however many others read it too.
        """
        if hasattr(mmap, "MADV_DONTNEED"):
            for view in self._views:
                view.madvise(mmap.MADV_DONTNEED)

    def bytes(self, name: str) -> bytes:
        """Return a file's whole content."""
        return (self.path / name).read_bytes()

    def damaged(self, name: str, problem: str) -> DataError:
        """Return the error for a file found broken while reading."""
        return DataError(f"{self.path / name} is damaged ({problem}). {self.remedy}")


def is_folder(path: Path) -> bool:
    """Return whether ``path`` is such a folder, by its header's presence alone."""
    return (path / _HEADER).is_file()


def open_folder(path: Path, remedy: str) -> Folder:
    """Open a folder and check its header and the size of every file.

    Args:
        path: the folder.
        remedy: what an error tells people to do, a sentence.

    Raises:
        DataError: the header or a file is missing, cut short, or of a later version; the message
            names the file.
    """
    header = path / _HEADER
    try:
        body = json.loads(header.read_bytes())
        checksum = body.pop("checksum")
        known, facts, files = (body["format"], body["version"]), body["facts"], body["files"]
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataError(f"{header} cannot be read ({error!r:.120}). {remedy}") from error
    if known[0] == _FORMAT and isinstance(known[1], int):
        check_format(body.get(FORMAT_KEY, known[1]), header)
    if known not in ((_FORMAT, 1), (_FORMAT, VERSION)):
        raise DataError(
            f"{header} has format {known[0]!r:.40} version {known[1]!r:.20}; this pz reads "
            f"{_FORMAT!r} version {VERSION}. {remedy}"
        )
    if checksum != _checksum(body):
        raise DataError(f"{header} is damaged (its checksum differs). {remedy}")
    for name, entry in files.items():
        size = (path / name).stat().st_size if (path / name).is_file() else None
        if size != entry["size"]:
            problem = "is missing" if size is None else f"has {size} bytes"
            raise DataError(f"{path / name} {problem}; {entry['size']} are expected. {remedy}")
    return Folder(path, facts, {name: entry["dtype"] for name, entry in files.items()}, remedy)


def _checksum(body: Mapping[str, Any]) -> str:
    return hashlib.sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()
