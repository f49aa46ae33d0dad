"""Files that others may use too: the rule for outputs, atomic writes, locks, SQLite's shared log.

pz writes only into a new or empty place, or over what it wrote itself (``check_output``). A place
that cannot be written is refused before any work (``check_writable``).
A reader sees the old file or the new one, never half of either. A lock has one holder at a time,
and a holder that dies, however it dies, is no obstacle.
"""

import contextlib
import errno
import fcntl
import hashlib
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from pz_envs.errors import ConfigError, InfraError
from pz_envs.platforms import read_boot_id

if TYPE_CHECKING:
    import sqlite3

_IN_EMPTY_FOLDERS = (".DS_Store", ".gitignore", ".gitkeep", "lost+found")
_LOOK_SECONDS = 0.1
_READER_SECONDS = 2.0
"""How long a lock is waited for that is only shared, as it is during ``is_taken``."""
_NO_LOCKS = (errno.ENOSYS, errno.ENOLCK, errno.ENOTSUP, errno.EOPNOTSUPP)
_DENIED = (errno.EACCES, errno.EPERM, errno.EROFS)


def spell_folder(folder: Path | str) -> str:
    """Return a folder as a word of a command. A bare name could be an agent's or a model's."""
    name = str(folder)
    is_plain = os.sep in name and not name.startswith(("-", "~"))
    return name if is_plain or not os.path.isdir(name) else os.path.join(os.curdir, name)


def check_writable(path: Path | str) -> None:
    """Raise ConfigError unless this process may write the file or folder, or make it."""
    path = Path(path)
    place = next(up for up in (path, *path.parents, Path()) if os.path.exists(up))
    if place != path and not place.is_dir():
        raise ConfigError(f"{path} cannot be made, since {place} is a file. Name another place")
    folder = place.parent if place.is_file() else place  # a file is replaced by renaming
    if folder.is_dir() and not os.access(folder, os.W_OK | os.X_OK):
        raise ConfigError(
            f"{path} cannot be written, since the folder {folder.absolute()} is read-only for "
            "you. Name another place"
        )


@contextlib.contextmanager
def explain_denial() -> Iterator[None]:
    """Turn the system's refusal of a file or a folder into a ConfigError that names it."""
    try:
        yield
    except OSError as error:
        if error.errno not in _DENIED or error.filename is None:
            raise
        raise ConfigError(
            f"{error.filename}: {error.strerror}. Change its permissions, or name another place"
        ) from error


def check_output(path: Path | str, is_own: Callable[[Path], bool] | None = None) -> None:
    """Refuse an output unless its place is new or empty, or pz wrote what is there.

    Call it before any work, and before anything is written.

    Args:
        path: the file or folder that the user named.
        is_own: says by the content of ``path`` whether this output wrote it. It is asked only
            about a place that is not empty. An ``OSError`` or ``ValueError`` in it means no.

    Raises:
        ConfigError: the place cannot be written, or holds something else.
    """
    check_writable(path)
    check_free(Path(path), is_own)


def check_free(path: Path, is_own: Callable[[Path], bool] | None) -> None:
    """Do ``check_output`` for a place that may be only read."""
    if path.is_dir():
        is_free = all(entry.name in _IN_EMPTY_FOLDERS for entry in path.iterdir())
    else:  # A pipe or a device, such as /dev/stdout, holds nothing.
        is_free = not path.is_file() or path.stat().st_size == 0
    with contextlib.suppress(OSError, ValueError):
        is_free = is_free or (is_own is not None and is_own(path))
    if not is_free:
        raise ConfigError(
            f"{path} already holds something else, which pz does not overwrite. Name a new or "
            "empty place, or move it away"
        )


def move_into_place(unfinished: Path, folder: Path) -> None:
    """Rename a finished folder to ``folder``, which ``check_output`` found new or empty."""
    for name in _IN_EMPTY_FOLDERS:
        with contextlib.suppress(FileNotFoundError):
            (folder / name).rename(unfinished / name)
    unfinished.replace(folder)


def write_atomic(path: Path | str, data: bytes | str) -> None:
    """Write ``data`` to ``path`` by temporary file, fsync and rename; creates parent folders."""
    path = Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    payload = data.encode("utf-8") if isinstance(data, str) else data
    handle, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(payload)
            file.flush()
            os.fsync(file.fileno())
        os.chmod(temporary, 0o644)
        os.replace(temporary, path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    fsync_folder(path.parent)


def link_file(source: str, target: str) -> None:
    """Give a file a second name, or copy it where the file system has no hard links."""
    try:
        os.link(os.path.realpath(source), target)
    except OSError:
        shutil.copy2(source, target)


def fsync_folder(folder: Path) -> None:
    """Make renames inside ``folder`` durable."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def sha256_file(path: Path | str) -> str:
    """Return the hex sha256 of a file, read in blocks."""
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@contextlib.contextmanager
def locked(file: Path) -> Iterator[int]:
    """Wait for the lock ``file``, make it if needed, and hold it; gives its open descriptor."""
    descriptor = _open(file)
    try:
        _flock(file, descriptor, fcntl.LOCK_EX)
        yield descriptor
    finally:
        os.close(descriptor)


class Locked(InfraError):
    """Another process holds the lock."""


class NoLocksError(InfraError, OSError):
    """A file system has no locks."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.strerror = message


def _flock(file: Path, descriptor: int, operation: int) -> bool:
    """Return whether the lock was taken; raises NoLocksError where there are none."""
    try:
        fcntl.flock(descriptor, operation)
    except OSError as error:
        # SMB answers EACCES for a lock that is held.
        if operation & fcntl.LOCK_NB and error.errno in (errno.EAGAIN, errno.EACCES):
            return False
        if error.errno not in _NO_LOCKS:
            raise
        raise NoLocksError(
            f"The file system of {file.parent} cannot lock files ({error.strerror}). Use a folder "
            "on another one, or have it mounted with locks (Lustre: -o flock)"
        ) from None
    return True


def take_lock(file: Path, what: Path, does: str, *, wait_seconds: float = 0.0) -> int:
    """Take the lock ``file`` for as long as this process lives, or fail.

    Args:
        file: made when it is not there; says who holds it.
        what: what the lock is of, for the error.
        does: what this process does with it, for the error of the next.
        wait_seconds: how long to wait for another holder to end.

    Returns:
        The descriptor to close when the lock is to be given up.

    Raises:
        Locked: another process holds the lock.
        NoLocksError: the file system has no locks.
    """
    descriptor = _open(file)
    give_up = time.monotonic() + wait_seconds
    try:
        while not _flock(file, descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB):
            if time.monotonic() >= give_up + (0.0 if is_taken(file) else _READER_SECONDS):
                holder = os.read(descriptor, 200).decode(errors="replace").partition("\n")[0]
                holder = holder or "an unknown process"
                raise Locked(
                    f"{what} is open in {holder}; stop that one first, or use another place"
                )
            time.sleep(_LOOK_SECONDS)
    except BaseException:
        os.close(descriptor)
        raise
    os.ftruncate(descriptor, 0)
    host = os.uname().nodename
    # The first line is for people, and the others for `find_other_host`.
    lines = f"process {os.getpid()} on {host} {does}\n{host}\n{read_boot_id()}"
    os.write(descriptor, lines.encode())
    return descriptor


def is_taken(file: Path) -> bool:
    """Return whether a process holds the lock ``file``."""
    try:
        descriptor = os.open(file, os.O_RDONLY)
    except FileNotFoundError:
        return False
    try:
        return not _flock(file, descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except NoLocksError:
        return False
    finally:
        os.close(descriptor)


def find_other_host(file: Path) -> str | None:
    """Return the host that holds the lock ``file``; None if it is on this machine, or not known."""
    lines = file.read_text("utf-8", "replace").split("\n") if is_taken(file) else []
    # Containers on one machine have different names.
    if len(lines) < 3 or lines[1] == os.uname().nodename or lines[2] == read_boot_id():
        return None
    return lines[1]


def _open(file: Path) -> int:
    return os.open(file, os.O_RDWR | os.O_CREAT, 0o666)


def use_write_ahead_log(database: sqlite3.Connection, seconds: float) -> None:
    """Let several processes read and write ``database``; waits up to ``seconds`` for others.

    SQLite's own timeout does not hold here: of two who switch a new file, one may fail at once.
    """
    until = time.monotonic() + seconds
    while True:
        try:
            database.execute("PRAGMA journal_mode = WAL")
            break
        except database.OperationalError as error:
            if "locked" not in str(error) or time.monotonic() > until:
                raise
            time.sleep(_LOOK_SECONDS)
    database.execute("PRAGMA synchronous = NORMAL")
