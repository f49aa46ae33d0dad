"""A journal of the files that a user's code imports, reads and writes, kept by an audit hook.

Each first access is appended at once, with the hash that the file had before it, so a killed
process loses nothing. pz's child processes append to their parent's journal. Python, installed
packages, pz and its cache are left out. The hook cannot see what programs and compiled code open;
it only notes that they ran.
"""

import contextlib
import functools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Literal, NamedTuple
from urllib.parse import unquote, urlsplit

from pz_envs._audit_hook import expect_users_code, set_listener
from pz_envs._version import PACKAGES
from pz_envs.datasets import download_root, hash_file
from pz_envs.process_child import JOURNAL_VARIABLE
from pz_envs.user_modules import is_library_file, is_pz_module

Kind = Literal["read", "write", "list", "read_by_pz", "unobserved", "spawned"]
"""``unobserved`` has no path: a program or a compiled library ran, and may have opened anything.
Neither has ``spawned``: the user's code started a program or a new Python, which has no hook."""

_Caller = Literal["user", "library", "pz_for_user", "pz", "inspection"]

_LISTINGS = ("os.listdir", "os.scandir")
_PROGRAMS = ("subprocess.Popen", "os.system", "os.posix_spawn", "os.spawn", "ctypes.dlopen")
_OF_ONE_PATH = frozenset({"open", *_LISTINGS})
_EVENTS = frozenset(
    {"open", "exec", "import", "os.rename", "sqlite3.connect", *_LISTINGS, *_PROGRAMS}
)
_OPEN_THROUGH_PYTHON = frozenset(
    {"numpy", "pydantic_core", "yaml", "markupsafe", "jiter", "regex", "charset_normalizer"}
    | (sys.stdlib_module_names - {"_dbm", "_gdbm"})
)
"""Packages whose compiled parts open no file behind the hook."""

_SPAWNERS = (".popen_spawn_posix", ".popen_forkserver", ".popen_loky_posix")
"""The modules by which multiprocessing and joblib start a new Python, without an audit event."""

_INSPECTORS = ("importlib.metadata", "importlib_metadata", "pz_agents.models.ledger")
_DEVICES = ("/proc/", "/sys/", "/dev/")
_TEMPORARY_CACHES = ("torchinductor_", "data-gym-cache/")  # the second is tiktoken's
_SYSTEM = ("/etc/", "/usr/", "/lib/", "/run/", "/System/", "/Library/", "/private/etc/")
_NO_INPUTS = ("/__pycache__/", "/.git/", ".egg-info/", ".dist-info/", "/.env/")
_CLOCK_TICK = 0.02


class Access(NamedTuple):
    """One line of a journal. ``digest`` is the file's hash before it; empty if there was none."""

    kind: Kind
    path: str = ""
    digest: str = ""


def hash_if_present(path: str) -> str:
    """Return a file's hash; empty if it is missing, unreadable or no regular file."""
    try:
        if os.path.exists(f"{path}-wal"):
            return _hash_database(path)
        return hash_file(Path(path)) if os.path.isfile(path) else ""
    except OSError:
        return ""


def _hash_database(path: str) -> str:
    """Return the hash that an SQLite file will have once its write-ahead log is checkpointed."""
    import sqlite3

    with tempfile.TemporaryDirectory() as folder:
        # Closing the file in this process would drop the locks of its open connections.
        subprocess.run(["cp", "--", f"{path}-wal", path, folder], capture_output=True)
        copy = Path(folder, os.path.basename(path))
        with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(copy)) as db:
            db.execute("PRAGMA wal_checkpoint")
        return hash_file(copy)


def is_below(path: str, folder: str) -> bool:
    """Return whether the absolute ``path`` is ``folder`` or lies in it."""
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def read_journal(path: Path) -> list[Access]:
    """Return the accesses in a journal, in order; a line that was cut short is skipped."""
    accesses = []
    with contextlib.suppress(FileNotFoundError):
        for line in path.read_bytes().splitlines():
            with contextlib.suppress(ValueError, TypeError):
                accesses.append(Access(*json.loads(line)))
    return accesses


def list_accesses() -> list[Access]:
    """Return the accesses in the journal that is being kept, if there is one."""
    return [] if _recorder is None else read_journal(_recorder.journal)


@contextlib.contextmanager
def record_files() -> Iterator[None]:
    """Keep a temporary journal during the block, unless one is being kept already.

    It has this process's accesses only once pz has loaded a user's code.
    """
    if _recorder is not None:
        yield
        return
    with tempfile.TemporaryDirectory(prefix="pz-files-", ignore_cleanup_errors=True) as folder:
        _open_journal(Path(folder, "journal"))
        try:
            yield
        finally:
            stop_journal()


@contextlib.contextmanager
def pause_journal() -> Iterator[None]:
    """Leave this thread's accesses during the block out of the journal."""
    _thread.busy = True
    try:
        yield
    finally:
        _thread.busy = False


def start_journal(journal: Path, packages: Iterable[str] = ()) -> None:
    """Append to ``journal`` from now on; the installed ``packages`` count as the user's code.

    It begins with the accesses of the journal that it replaces: those modules are still imported,
    and what they have read may be cached.
    """
    expect_users_code()
    _open_journal(journal, packages)


def _open_journal(journal: Path, packages: Iterable[str] = ()) -> None:
    global _recorder
    set_listener(_audit)
    earlier, _recorder = _recorder, None
    recorder = _Recorder(journal.absolute(), packages)
    for (kind, path), digest in earlier.seen.items() if earlier else ():
        recorder.append(kind, path, digest)
    os.environ[JOURNAL_VARIABLE] = json.dumps([str(recorder.journal), *recorder.packages])
    _recorder = recorder


def join_journal() -> None:
    """Append to the journal of the parent process."""
    journal, *packages = json.loads(os.environ[JOURNAL_VARIABLE])
    start_journal(Path(journal), packages)


def stop_journal() -> None:
    """Record nothing more."""
    global _recorder
    set_listener(None)
    _recorder = None
    os.environ.pop(JOURNAL_VARIABLE, None)


class _Recorder:
    """Turns the audit events of this process into the lines of one journal."""

    def __init__(self, journal: Path, packages: Iterable[str]) -> None:
        self.journal, self.packages = journal, frozenset(packages)
        self.seen: dict[tuple[Kind, str], str] = {}
        self._outer_frames = {frame for frame, _ in traceback.walk_stack(sys._getframe())}
        self._program_began = float("inf")
        self._project = os.getcwd()
        self._data = os.path.realpath(os.environ.get("PZ_DATA") or download_root())
        own = [Path(__file__).parents[1] / name.replace("-", "_") for name in PACKAGES]
        own.append(download_root().parent)
        folders = (os.path.realpath(folder) for folder in own)
        self._ignored = tuple(f"{f}/" for f in folders if not is_below(self._project, f))
        home, temporary = os.path.realpath(os.path.expanduser("~")), tempfile.gettempdir()
        caches = filter(None, map(os.environ.get, ("HF_HOME", "HF_HUB_CACHE", "XDG_CACHE_HOME")))
        self._of_libraries = (
            *_SYSTEM,
            *(f"{home}/{name}" for name in (".", "Library/")),
            *(f"{os.path.realpath(folder)}/" for folder in (sys.prefix, *caches)),
        )
        self._ignored += tuple(f"{os.path.realpath(temporary)}/{n}" for n in _TEMPORARY_CACHES)

    def append(self, kind: Kind, path: str = "", digest: str | None = None) -> None:
        if (kind, path) in self.seen:
            return
        if digest is None:
            digest = hash_if_present(path) if kind in ("read", "write") else ""
        with open(self.journal, "ab", buffering=0) as file:
            file.write(json.dumps([kind, path, digest]).encode() + b"\n")
        self.seen[kind, path] = digest

    def handle(self, event: str, arguments: tuple[Any, ...], frame: FrameType) -> None:
        target = arguments[0]
        if event == "open":
            self._access(target, _kinds_of(arguments[2]), frame)
        elif event == "exec":  # unlike `open`, it names the source of cached bytecode
            name = getattr(target, "co_filename", "<")
            if not name.startswith("<") and (path := self._locate(name)) and os.path.isfile(path):
                self.append("read", path)
        elif event == "import":  # only a compiled module comes with its file
            if arguments[1] and target.partition(".")[0] not in _OPEN_THROUGH_PYTHON:
                self.append("unobserved")
                self._access(arguments[1], ["read"], frame)
            elif target.endswith(_SPAWNERS):
                self.append("unobserved")
                self.append("spawned")
        elif event == "os.rename":
            for name in arguments[:2]:
                self._access(name, ["write"], frame)
        elif event == "sqlite3.connect":
            name = os.fsdecode(target)
            name = unquote(urlsplit(name).path) if name.startswith("file:") else name
            if name not in ("", ":memory:"):
                self._access(name, ["read", "write"], frame)
        elif event in _LISTINGS:
            if "importlib" not in frame.f_code.co_filename:
                self._access(target or ".", ["list"], frame)
        elif target and (caller := self._find_caller(frame)) != "pz":
            self.append("unobserved")
            if caller == "user":
                self.append("spawned")
                self._program_began = min(self._program_began, time.time() - _CLOCK_TICK)

    def _locate(self, name: Any) -> str:
        """Return the full path of a file that may be the user's; else an empty text."""
        if isinstance(name, int):
            return ""
        folder, base = os.path.split(os.path.abspath(os.fsdecode(name)))
        path = os.path.join(folder, base)
        if "/site-packages/" in path or any(part in f"{path}/" for part in _NO_INPUTS):
            return ""
        real, is_library = _resolve_folder(folder)
        is_device = f"{real}/".startswith(_DEVICES) and not is_below(real, "/dev/shm")
        if is_library or is_device or f"{real}/".startswith(self._ignored):
            return ""
        # A link in the project may be pointed elsewhere, so it is kept.
        return path if is_below(path, self._project) else os.path.join(real, base)

    def _access(self, name: Any, kinds: list[Kind], frame: FrameType) -> None:
        path = self._locate(name)
        if not path or all((kind, path) in self.seen for kind in kinds):
            return
        caller = self._find_caller(frame, path)
        if caller == "inspection" or (caller != "user" and self._is_of_library(path)):
            return
        # Data and models that pz loads have identities of their own.
        if caller in ("pz", "pz_for_user") and is_below(path, self._data):
            return
        if caller == "pz":
            if kinds == ["read"] and not path.endswith(".py"):
                self.append("read_by_pz", path)
            return
        if os.path.isfile(path) and os.path.getmtime(path) >= self._program_began:
            self.append("write", path, "")  # the output of a program
        for kind in kinds:
            self.append(kind, path)

    def _is_of_library(self, path: str) -> bool:
        """Return whether a path is where libraries keep their settings and caches."""
        project = f"{self._project}/"
        return any(
            path.startswith(start) and not (project.startswith(start) and path.startswith(project))
            for start in self._of_libraries
        )

    def _find_caller(self, innermost: FrameType, path: str = "") -> _Caller:
        """Return on whose behalf a frame runs, which may be opening ``path``."""
        is_in_pz = is_in_library = False
        for frame, _ in traceback.walk_stack(innermost):
            module, file = str(frame.f_globals.get("__name__")), frame.f_code.co_filename
            top = module.partition(".")[0]
            if frame in self._outer_frames:
                return "pz"
            if module.startswith(_INSPECTORS) or frame.f_code is hash_file.__code__:
                return "inspection"
            if module == "linecache" and path.endswith(".py"):  # for a traceback
                return "inspection"
            if is_pz_module(module):
                is_in_pz = True
            elif top in self.packages or module == "__main__" or _is_users_code(file):
                return "pz_for_user" if is_in_pz else "library" if is_in_library else "user"
            elif top not in sys.stdlib_module_names:
                is_in_library = True
        return "pz" if is_in_pz else "library"


def _kinds_of(flags: int) -> list[Kind]:
    if not flags & (os.O_WRONLY | os.O_RDWR):
        return ["read"]
    return ["write"] if flags & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL) else ["read", "write"]


@functools.lru_cache(4096)
def _resolve_folder(folder: str) -> tuple[str, bool]:
    """Return a folder's real path, and whether it belongs to Python or an installed package."""
    return os.path.realpath(folder), is_library_file(os.path.join(folder, "_"))


def _is_users_code(file: str) -> bool:
    return not file.startswith("<") and not _resolve_folder(os.path.dirname(file))[1]


_recorder: _Recorder | None = None
_thread = threading.local()


def _is_installed(name: object) -> bool:
    """Return whether a path plainly lies in an installed package; imports open thousands."""
    return isinstance(name, str) and "/site-packages/" in name and ".." not in name


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or (recorder := _recorder) is None or getattr(_thread, "busy", False):
        return
    if event in _OF_ONE_PATH and _is_installed(arguments[0]):
        return
    with pause_journal(), contextlib.suppress(Exception):  # it would reach the user's own call
        recorder.handle(event, arguments, sys._getframe(1))
