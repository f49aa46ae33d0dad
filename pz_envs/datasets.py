"""Where data files are, and how to get them: ``PZ_DATA``, then the user cache, then a download.

``get`` downloads (``pz-envs data get NAME``); only the MIT release of Zork I comes by itself, when
it is first played. ``PZ_OFFLINE=1`` stops both. Every download is checked against the sha256 that
its family recorded and lands whole or not at all. The data
themselves are nobody's but their authors': none of them ships with pz, and each data set says under
what licence it is published. Story files are found by md5, so your own folder may name them freely.

``hash_content`` says what a file or a folder holds. A folder's hash is that of the names below it
and of what they hold, so it is the same wherever the folder lies and however it is spelled. Hidden
files and compiled Python are no part of it.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import hashlib
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_envs.errors import ConfigError, DataError, InfraError, did_you_mean
from pz_envs.families import DataFile, Dataset, TaskHashes
from pz_envs.files import sha256_file, write_atomic

_LARGE = 16 << 20
_SETTLED_SECONDS = 1.0
_TIMEOUT_S = 30.0
_MOST_DOWNLOAD_BYTES = 512 << 20


def cache_dir() -> Path:
    """Return (and create) pz's cache: ``$PZ_CACHE``, ``$XDG_CACHE_HOME/pz`` or ``~/.cache/pz``.

    Raises:
        InfraError: the folder cannot be created.
    """
    folder = _cache_path()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise InfraError(
            f"cannot create the cache folder {folder} ({error.strerror}). "
            "Name one that can be written: export PZ_CACHE=/some/folder"
        ) from error
    return folder


def download_root() -> Path:
    """Return the folder that downloads go to, ``data`` in the cache; it need not exist yet."""
    return _cache_path() / "data"


def data_root() -> Path | None:
    """Return ``$PZ_DATA`` if set, else the download folder if it exists, else None.

    Raises:
        DataError: ``PZ_DATA`` names a folder that does not exist.
    """
    return next(iter(_roots()), None)


def find_file(folder: str, name: str) -> Path | None:
    """Return the first file ``name`` in ``folder`` of ``$PZ_DATA`` or the cache, or None."""
    paths = (root / folder / name for root in _roots())
    return next((path for path in paths if path.is_file()), None)


def find_files(folder: str, names: Iterable[str]) -> dict[str, Path]:
    """Return name -> path of those of ``names`` that ``find_file`` finds."""
    found = ((name, find_file(folder, name)) for name in names)
    return {name: path for name, path in found if path is not None}


def _find_first(pattern: str) -> Path | None:
    """Return the first path by name that a glob matches in ``$PZ_DATA`` or the cache."""
    paths = (root / name for root in _roots() for name in sorted(glob.glob(pattern, root_dir=root)))
    return next(paths, None)


def named_file(argument: Any) -> dict[str, Path]:
    """Return name -> path of the file or folder that an argument names; empty if it names none."""
    if argument is None or not (path := Path(str(argument)).expanduser()).exists():
        return {}
    return {path.resolve().name: path}


def files_of(folder: str) -> dict[str, Path]:
    """Return every file below ``folder``, by name, as ``find_file`` finds it."""
    below = [root / folder for root in _roots()]
    return {
        path.relative_to(root).as_posix(): path
        for root in reversed(below)
        for path in sorted(root.rglob("*"))
        if path.is_file()
    }


def find_story(md5: str) -> Path | None:
    """Return a file with this md5 anywhere below a ``jericho`` folder, or None."""
    for root in _roots():
        for path in sorted((root / "jericho").rglob("*.z*")):
            if path.is_file() and hash_file(path, "md5") == md5:
                return path
    return None


def all_datasets() -> Mapping[str, Dataset]:
    """Return every data set that a family names, by name."""
    from pz_envs.catalog import families  # which imports the families, and they this module

    return {dataset.name: dataset for family in families().values() for dataset in family.datasets}


def dataset_for(name: str) -> tuple[Dataset, tuple[DataFile, ...]]:
    """Return the data set and files that ``name`` means: a data set, or ``dataset/file``.

    Raises:
        ConfigError: no such data set or file; the message names the nearest.
    """
    key, _, member = name.partition("/")
    known = all_datasets()
    if key not in known:
        raise ConfigError(
            f"No data set `{key}`.{did_you_mean(key, known)} Known: {', '.join(known)}"
        )
    dataset = known[key]
    files = tuple(file for file in dataset.files if not member or file.name == member)
    if not files:
        names = [file.name for file in dataset.files]
        raise ConfigError(f"Data set `{key}` has no `{member}`.{did_you_mean(member, names)}")
    return dataset, files


def get(
    name: str,
    *,
    on_progress: Callable[[int, int, str], None] | None = None,
    on_bytes: Callable[[int, int], None] | None = None,
) -> Path:
    """Download what is not here yet, check it, and return the folder that holds the first file.

    A file that is already found with the right content is not fetched again.

    Args:
        name: of a data set, or ``dataset/file`` for one file.
        on_progress: called with (files done, files in all, name of the next file).
        on_bytes: called with (bytes here, bytes in all) while a large file comes.

    Raises:
        ConfigError: no such data set.
        InfraError: the cache folder cannot be written.
        DataError: no network, ``PZ_OFFLINE`` is set, or other bytes came than recorded.
    """
    dataset, files = dataset_for(name)
    folder = cache_dir() / "data" / dataset.folder
    for number, file in enumerate(files):
        if on_progress is not None:
            on_progress(number, len(files), file.name)
        if is_present(dataset, file):
            continue
        try:
            if file.size is None:
                write_atomic(folder / file.name, _fetch(file, _TIMEOUT_S))
            else:
                _stream(file, folder / file.name, on_bytes or (lambda done, size: None))
        except DataError as error:
            raise DataError(
                f"{error}. {_describe_part(folder / file.name)}. With a network, run: pz-envs data "
                f"get {dataset.name}   Without one, put the file at {folder / file.name}, or set "
                f"PZ_DATA to a folder that holds {dataset.folder}/{file.name}"
            ) from error
        except OSError as error:
            raise InfraError(
                f"cannot write {folder / file.name} ({error.strerror}). Free space there, or name "
                "another cache: export PZ_CACHE=/some/folder"
            ) from error
    if on_progress is not None:
        on_progress(len(files), len(files), "")
    first = find_file(dataset.folder, files[0].name)
    return folder if first is None else first.parent


def is_present(dataset: Dataset, file: DataFile) -> bool:
    """Return whether ``file`` is found with exactly the recorded content."""
    import gzip

    path = find_file(dataset.folder, file.name)
    if path is None:
        return False
    if file.size is not None:
        return path.stat().st_size == file.size and hash_file(path) == file.sha256
    if file.convert is None:
        return sha256_file(path) == file.sha256
    try:
        content = gzip.decompress(path.read_bytes())
    except (OSError, EOFError):
        return False
    return hashlib.sha256(content).hexdigest() == file.sha256


def hash_content(path: Path) -> str:
    """Return the hex sha256 of a file, or of a folder's names and files."""
    if path.is_file():
        return hash_file(path)
    lines = (f"{name} {hash_file(file)}\n" for name, file in files_below(path))
    return hashlib.sha256("".join(lines).encode()).hexdigest()


def hash_file(path: Path, algorithm: str = "sha256") -> str:
    """Return a file's hash in hex; the sha256 of a large one is kept in pz's cache as well."""
    real = os.path.realpath(path)
    status = os.stat(real)
    if time.time() - status.st_ctime < _SETTLED_SECONDS:
        # It could be written again within the same tick of the clock.
        return _digest(real, algorithm)
    version = (status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino)
    return _hash_of_version(real, algorithm, version)


def _hash_text(files: Mapping[str, Path]) -> TaskHashes:
    """Return the hash of the text in files, plain or ``.gz``; raises DataError for a broken one."""
    import gzip
    import zlib

    digest = hashlib.sha256()
    for path in files.values():
        try:
            content = path.read_bytes()
            digest.update(gzip.decompress(content) if path.suffix == ".gz" else content)
        except (OSError, EOFError, zlib.error) as error:
            raise DataError(f"{path} cannot be read ({error})") from error
    return TaskHashes(digest.hexdigest())


def files_below(folder: Path) -> Iterator[tuple[str, Path]]:
    """Yield name and path of each file below ``folder``, in order; symbolic links are followed."""
    found: dict[str, Path] = {}
    pending, seen = [folder], {os.path.realpath(folder)}
    while pending:
        for path in sorted(pending.pop().iterdir()):
            real = os.path.realpath(path)
            if path.name.startswith(".") or path.name == "__pycache__":
                continue
            if path.is_file():
                found[path.relative_to(folder).as_posix()] = path
            elif path.is_dir() and real not in seen:
                seen.add(real)
                pending.append(path)
    yield from sorted(found.items())


def is_offline() -> bool:
    """Return whether ``PZ_OFFLINE`` forbids downloads."""
    return os.environ.get("PZ_OFFLINE", "").strip().lower() not in ("", "0", "false", "no", "off")


def _fetch(file: DataFile, timeout_s: float) -> bytes:
    """Return what to write: the file as its source has it, or its text, compressed."""
    import gzip

    content = _download(file, timeout_s)
    if file.convert is not None:
        content = file.convert(content)
    digest = hashlib.sha256(content).hexdigest()
    if digest != file.sha256:
        raise DataError(
            f"{file.url} gave other bytes than recorded for {file.name}: sha256 {digest}, expected "
            f"{file.sha256}"
        )
    return content if file.convert is None else gzip.compress(content, mtime=0)


def _stream(file: DataFile, target: Path, on_bytes: Callable[[int, int], None]) -> None:
    from pz_envs.streaming import stream_file

    if is_offline():
        raise DataError(
            f"could not download {file.name} (PZ_OFFLINE is set; allow downloads: unset PZ_OFFLINE)"
        )
    stream_file(file, target, _TIMEOUT_S, on_bytes)


def _describe_part(target: Path) -> str:
    from pz_envs.streaming import count_received

    kept = count_received(target)
    return f"The next try goes on after {kept:,} bytes" if kept else "Nothing was written"


def _download(file: DataFile, timeout_s: float) -> bytes:
    import http.client
    import urllib.request

    failed = f"could not download {file.name} from {file.url}"
    if is_offline():
        raise DataError(f"{failed} (PZ_OFFLINE is set; allow downloads: unset PZ_OFFLINE)")
    content = bytearray()
    try:
        with urllib.request.urlopen(file.url, timeout=timeout_s) as response:
            while block := response.read(1 << 20):
                content += block
                if len(content) > _MOST_DOWNLOAD_BYTES:
                    raise DataError(f"{failed} (it is over {_MOST_DOWNLOAD_BYTES:,} bytes)")
            if getattr(response, "length", None):  # announced bytes that did not come
                raise DataError(f"{failed} (the connection ended after {len(content):,} bytes)")
    except (http.client.HTTPException, OSError) as error:
        raise DataError(f"{failed} ({getattr(error, 'reason', None) or error})") from error
    return bytes(content)


def _cache_path() -> Path:
    chosen = os.environ.get("PZ_CACHE")
    if chosen:
        return Path(chosen).expanduser()
    base = os.environ.get("XDG_CACHE_HOME")
    return (Path(base) if base else Path.home() / ".cache") / "pz"


def _roots() -> Iterator[Path]:
    chosen = os.environ.get("PZ_DATA")
    if chosen:
        root = Path(chosen).expanduser()
        if not root.is_dir():
            raise DataError(
                f"PZ_DATA is {chosen!r}, which is not a folder. Set it to a folder of data sets, "
                "or unset it: unset PZ_DATA"
            )
        yield root
    downloads = download_root()
    if downloads.is_dir():
        yield downloads


@functools.lru_cache(maxsize=65_536)
def _hash_of_version(path: str, algorithm: str, version: tuple[int, ...]) -> str:
    if version[0] < _LARGE or algorithm != "sha256":
        return _digest(path, algorithm)
    key = hashlib.sha256(repr((path, version)).encode()).hexdigest()
    with contextlib.suppress(OSError, InfraError):
        note = cache_dir() / "hashes" / key
        if not note.is_file():  # earlier releases put no format number into the name
            note = note.with_suffix(".v2")
        if not note.is_file():
            write_atomic(note, sha256_file(path))
        return note.read_text("ascii")
    return sha256_file(path)


def _digest(path: str, algorithm: str) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, algorithm).hexdigest()
