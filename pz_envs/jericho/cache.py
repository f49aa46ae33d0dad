"""The cache of admissible commands."""

import contextlib
import json
import logging
import os
import sqlite3
from collections import OrderedDict
from pathlib import Path

from pz_envs._formats import CACHE_FORMAT, NewerFormatError, check_format
from pz_envs.datasets import cache_dir
from pz_envs.files import use_write_ahead_log

_LOG = logging.getLogger(__name__)
_WAIT_S = 5.0
"""Seconds to wait for another process that writes to the cache."""


def _find_host_file() -> Path:
    """Return this host's file: SQLite's WAL breaks if two hosts share one in a home folder.

    The first host keeps the plain name, under which earlier releases have stored their lists.
    """
    folder, host = cache_dir() / "jericho", os.uname().nodename
    owner = folder / "commands.host"
    with contextlib.suppress(OSError):  # it has an owner, or cannot be written
        folder.mkdir(parents=True, exist_ok=True)
        with open(owner, "xb") as file:
            file.write(os.fsencode(host))
    with contextlib.suppress(OSError):
        if owner.read_bytes() != os.fsencode(host):
            return folder / f"commands-{host}.sqlite"
    return folder / "commands.sqlite"


class CommandCache:
    """Lists on disk, shared by a host's processes, with recent ones in memory; for one thread.

    One sqlite file in WAL mode: readers never wait, a writer killed in the middle leaves the last
    complete list, and lists are JSON. A file that is not a sound database is renamed aside and a
    new one begun. The cache is a convenience: when the disk refuses, it says so once and goes on in
    memory. So it does with a file of a later release, which it leaves as it is; the format's number
    is sqlite's ``user_version``.

    Args:
        path: the sqlite file; by default this host's, under ``jericho/`` in pz's cache folder.
        in_memory: how many lists are also kept in memory, the least recently used leave first.
    """

    def __init__(self, path: Path | str | None = None, *, in_memory: int = 20_000) -> None:
        self.path = Path(path) if path is not None else _find_host_file()
        self._limit = in_memory
        self._recent: OrderedDict[bytes, tuple[str, ...]] = OrderedDict()
        self._connection: sqlite3.Connection | None = None
        self._owner = 0
        self._disk = True

    def get(self, key: bytes) -> tuple[str, ...] | None:
        """Return the list kept under ``key``, or None."""
        commands = self._recent.get(key)
        if commands is None:
            row = self._ask("SELECT list FROM commands WHERE key = ?", (key,))
            if row is None:
                return None
            commands = tuple(json.loads(row[0]))
        self._remember(key, commands)
        return commands

    def put(self, key: bytes, commands: tuple[str, ...]) -> None:
        """Keep a list; the first one kept under a key stays, so that all processes agree."""
        self._ask("INSERT OR IGNORE INTO commands VALUES (?, ?)", (key, json.dumps(commands)))
        self._remember(key, commands)

    def _remember(self, key: bytes, commands: tuple[str, ...]) -> None:
        self._recent[key] = commands
        self._recent.move_to_end(key)
        if len(self._recent) > self._limit:
            self._recent.popitem(last=False)

    def _ask(self, statement: str, values: tuple[object, ...]) -> tuple[str] | None:
        """Return the first row of an answer; a damaged file gets one more try, with a new one."""
        for first_try in (True, False):
            if not self._disk:
                return None
            try:
                row: tuple[str] | None = self._open().execute(statement, values).fetchone()
                return row
            except NewerFormatError as error:
                _LOG.warning("%s Until then, lists of commands are kept in memory only.", error)
                self._disk = False
            except (sqlite3.Error, OSError) as error:
                damaged = not isinstance(error, sqlite3.OperationalError | OSError)
                if damaged and first_try:
                    self._connection = None
                    self._set_aside(error)
                    continue
                _LOG.warning("%s cannot be used (%s); lists are in memory only", self.path, error)
                self._disk = False
        return None

    def _open(self) -> sqlite3.Connection:
        # A connection must not cross a fork; the child opens its own and forgets the parent's.
        if self._connection is None or self._owner != os.getpid():
            self.path.parent.mkdir(parents=True, exist_ok=True)
            connection = sqlite3.connect(
                self.path, timeout=_WAIT_S, isolation_level=None, check_same_thread=False
            )
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            check_format(max(version, 0), self.path)
            use_write_ahead_log(connection, _WAIT_S)
            if version < CACHE_FORMAT:
                connection.execute(f"PRAGMA user_version = {CACHE_FORMAT}")
            connection.execute(
                "CREATE TABLE IF NOT EXISTS commands"
                " (key BLOB PRIMARY KEY, list TEXT NOT NULL) WITHOUT ROWID"
            )
            self._connection, self._owner = connection, os.getpid()
        return self._connection

    def _set_aside(self, error: Exception) -> None:
        """Rename the broken file; whoever else has it open keeps writing to the renamed one."""
        aside = self.path.with_name(f"{self.path.name}.corrupt-{os.getpid()}")
        _LOG.info("%s is damaged (%s); renamed to %s, starting anew", self.path, error, aside)
        for suffix in ("", "-wal", "-shm"):
            source = self.path.with_name(self.path.name + suffix)
            try:
                source.replace(aside.with_name(aside.name + suffix))
            except FileNotFoundError:
                continue
