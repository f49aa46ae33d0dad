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

import contextlib
import functools
import glob
import hashlib
import logging
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_envs.errors import ConfigError, DataError, InfraError, did_you_mean
from pz_envs.families import DataFile, Dataset, TaskHashes, TaskSet
from pz_envs.files import NoLocksError, locked, sha256_file, write_atomic
from pz_envs.migrate import is_supplied_by_user

_LARGE = 16 << 20
_SETTLED_SECONDS = 1.0
_GZIP_MAGIC = b"\x1f\x8b"
_OFFLINE = "PZ_OFFLINE is set; allow downloads: unset PZ_OFFLINE"

_log = logging.getLogger(__name__)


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


def find_file(folder: str, name: str, *others: str) -> Path | None:
    """Return the file ``name`` or one of ``others`` in ``folder``; ``$PZ_DATA``'s comes first."""
    paths = (root / folder / file for root in _roots() for file in (name, *others))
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

    A file that is already found with the right content is not fetched again. A download that breaks
    off is retried and resumed. ``PZ_MIRROR`` names a mirror that replaces every address.

    Args:
        name: of a data set, or ``dataset/file`` for one file.
        on_progress: called with (files done, files in all, name of the next file).
        on_bytes: called with (bytes here, bytes in all) while a file comes.

    Raises:
        ConfigError: no such data set.
        InfraError: the cache folder cannot be written.
        DataError: no network, ``PZ_OFFLINE`` is set, or other bytes came than recorded.
    """
    dataset, files = dataset_for(name)
    folder = cache_dir() / "data" / dataset.folder
    if len(files) > 1 and (root := os.environ.get("PZ_DATA")):
        present = {path.name for path in Path(root, dataset.folder).expanduser().glob("*")}
        files = tuple(file for file in files if not is_supplied_by_user(file.name, present))
    current = files[0]

    def on_file(file: DataFile) -> None:
        nonlocal current
        current = file
        if on_progress is not None:
            on_progress(files.index(file), len(files), file.name)

    try:
        _get_files(dataset, files, folder, on_file, on_bytes or (lambda done, size: None))
    except DataError as error:
        target = folder / current.name
        raise DataError(
            f"{error}. {_describe_part(target)}.\n"
            f"Try again: pz-envs data get {name}   (PZ_MIRROR=URL names a mirror)\n"
            f"Or put the file at {target}, or set PZ_DATA to a folder that holds "
            f"{dataset.folder}/{current.name}"
        ) from error
    except OSError as error:
        raise InfraError(
            f"cannot write {folder / current.name} ({error.strerror}). Free space there, or name "
            "another cache: export PZ_CACHE=/some/folder"
        ) from error
    if on_progress is not None:
        on_progress(len(files), len(files), "")
    for file in files:
        path = find_file(dataset.folder, file.name)
        if path != folder / file.name and not is_present(dataset, file):
            _log.warning("%s has other content, and hides the download. Move it away", path)
    first = find_file(dataset.folder, files[0].name)
    return folder if first is None else first.parent


def _get_files(
    dataset: Dataset,
    files: tuple[DataFile, ...],
    folder: Path,
    on_file: Callable[[DataFile], None],
    on_bytes: Callable[[int, int], None],
) -> None:
    """Download the absent ones of ``files``; of several processes, one does and the others wait."""
    from pz_envs._downloading import download_copy, download_file, find_mirror

    lock = cache_dir() / f"{dataset.name}.download.lock"
    task_set = _find_task_set(dataset)
    for file in files:
        if is_present(dataset, file):
            on_file(file)
            continue
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(NoLocksError):  # the checksum still guards the file
                stack.enter_context(locked(lock))
            if is_present(dataset, file):
                continue
            if task_set and files == dataset.files and not is_offline() and find_mirror():
                is_copy = functools.partial(_holds_tasks, task_set)
                download_copy(dataset, folder, is_copy, on_file, on_bytes)
                return
            on_file(file)
            if is_offline():
                raise DataError(f"could not download {file.name} from {file.url} ({_OFFLINE})")
            download_file(dataset, file, folder, on_bytes)


def _find_task_set(dataset: Dataset) -> TaskSet | None:
    """Return the tasks of a data set that may be repacked, else None."""
    from pz_envs.catalog import families

    hashes = {file.name: file.sha256 for file in dataset.files}
    task_sets = (task_set for family in families().values() for task_set in family._task_sets)
    return next((task_set for task_set in task_sets if task_set.download == hashes), None)


def is_present(dataset: Dataset, file: DataFile) -> bool:
    """Return whether ``file`` is found with the recorded content, or repacked with its tasks."""
    path = find_file(dataset.folder, file.name)
    if path is None:
        return False
    if _has_content(path, file):
        return True
    task_set = _find_task_set(dataset)
    if task_set is None:
        return False
    return _holds_tasks(task_set, find_files(dataset.folder, task_set.download))


def _has_content(path: Path, file: DataFile) -> bool:
    if file.size is not None:
        return path.stat().st_size == file.size and hash_file(path) == file.sha256
    if file.convert is None:
        return sha256_file(path) == file.sha256
    try:
        return _hash_text({file.name: path}).tasks == file.sha256
    except DataError:
        return False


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


def _holds_tasks(
    task_set: TaskSet, files: Mapping[str, Path], *, with_solutions: bool = False
) -> bool:
    """Return whether files hold exactly the tasks of a published set. Broken files do not."""
    try:
        hashes = _hash_tasks(task_set, files)
    except DataError:
        return False
    return hashes == task_set.hashes if with_solutions else hashes.tasks == task_set.hashes.tasks


def _hash_files(files: Mapping[str, Path | str]) -> dict[str, str]:
    return {
        name: file if isinstance(file, str) else hash_content(file) for name, file in files.items()
    }


def _hash_tasks(task_set: TaskSet, files: Mapping[str, Path]) -> TaskHashes:
    """Return the hashes of the tasks in files. Reading them takes seconds, so this is cached."""
    version = repr((task_set.hashes.tasks, sorted(_hash_files(files).items())))
    name = f"hashes/{hashlib.sha256(version.encode()).hexdigest()}.tasks"
    with contextlib.suppress(OSError, InfraError, ValueError):
        tasks, solutions = (cache_dir() / name).read_text("ascii").split(" ")
        return TaskHashes(tasks, solutions)
    hashes = task_set.hash_tasks(files)
    with contextlib.suppress(OSError, InfraError):
        write_atomic(cache_dir() / name, " ".join(hashes))
    return hashes


def _hash_text(files: Mapping[str, Path]) -> TaskHashes:
    """Return the hash of the text in files, plain or ``.gz``; raises DataError for a broken one."""
    import gzip
    import zlib

    digest = hashlib.sha256()
    for path in files.values():
        try:
            content = path.read_bytes()
            digest.update(gzip.decompress(content) if content[:2] == _GZIP_MAGIC else content)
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


def _describe_part(target: Path) -> str:
    from pz_envs.streaming import count_received

    kept = count_received(target)
    return f"The next try goes on after {kept:,} bytes" if kept else "Nothing was written"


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
        note = cache_dir() / "hashes" / f"{key}.v2"
        if not note.is_file():
            write_atomic(note, sha256_file(path))
        return note.read_text("ascii")
    return sha256_file(path)


def _digest(path: str, algorithm: str) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, algorithm).hexdigest()
