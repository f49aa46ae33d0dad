"""Finds the files that have changed since a cell read them.

What cells write is no change: an agent's memory may grow from one seed to the next. A file has
changed if no chain of cells' writes leads from the content that a cell saw to today's.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from pz_bench.cell import CellSpec
from pz_bench.cell.file_names import list_anchors, locate_file
from pz_bench.cell.outputs import Span, read_history
from pz_bench.cell.unopened import find_unopened
from pz_bench.store.cells import read_cell
from pz_bench.store.file_record import (
    FILES,
    FileRecord,
    is_of_store,
    read_record,
)
from pz_envs._file_journal import hash_if_present, is_below
from pz_envs.errors import PzError


class ChangedFile(NamedTuple):
    """A file's path today, with the hash that a cell saw and today's; empty: it is missing."""

    path: str
    before: str
    now: str

    def __str__(self) -> str:
        name = os.path.relpath(self.path) if is_below(self.path, os.getcwd()) else self.path
        verb = "is gone" if not self.now else "changed" if self.before else "is new"
        return f"the file `{name}` {verb}"


class FileChanges:
    """Compares the records in the store ``runs`` with today's files, hashing each once."""

    def __init__(self, runs: Path) -> None:
        self._runs, self._began = runs, time.time()
        self._hash = functools.cache(hash_if_present)
        self._trace = functools.cache(self._trace_writes)

    def find(self, record: FileRecord | None, spec: CellSpec) -> list[ChangedFile]:
        """Return the changed files of a cell; ``spec`` is the cell as it is named today."""
        if record is None or not record.uses:
            return []
        locate = functools.partial(locate_file, anchors=list_anchors(spec))
        uses = [(path, use) for use in record.uses for path in locate(use.names)]
        changed = {
            path: use.after for path, use in uses if use.is_read and not self._holds(path, use)
        }
        if not changed:
            read = {path for path, use in uses if use.is_read}
            listed = [path for names in record.listed for path in locate(names)]
            unopened = {path for names in record.unopened for path in locate(names)}
            new = find_unopened(read, listed, os.getcwd()) - unopened - {path for path, _ in uses}
            gone = (path for path in unopened if not os.path.exists(path))
            changed = dict.fromkeys((p for p in (*new, *gone) if not self._is_output(p)), "")
        return [ChangedFile(path, changed[path], self._hash(path)) for path in sorted(changed)]

    def _is_output(self, path: str) -> bool:
        return is_of_store(path, self._runs) or path in self._writes

    def _holds(self, path: str, use: Span) -> bool:
        """Return whether a file is as ``use`` saw it, but for what cells have written."""
        if self._hash(path) in (use.before, use.after):
            return True
        since_creation, until_today = self._trace(path)
        if any(_precedes(use, write) for write in until_today):
            return True
        # A file that only cells have made may be deleted, and made again.
        is_made_anew = not self._hash(path) or any(not write.before for write in until_today)
        return is_made_anew and any(_precedes(write, use) for write in since_creation)

    def _trace_writes(self, path: str) -> tuple[list[Span], list[Span]]:
        """Return the writes that descend from a file's creation, and those that led to today."""
        writes = [*self._writes.get(path, ()), *read_history(path)]
        first = (write for write in writes if not write.before)
        # A running cell writes on while this is read.
        last = [write for write in self._writes.get(path, ()) if write.ended >= self._began]
        last += [write for write in writes if write.after == self._hash(path)]
        return _reach(first, writes, _precedes), _reach(last, writes, lambda a, b: _precedes(b, a))

    @functools.cached_property
    def _writes(self) -> dict[str, list[Span]]:
        writes: dict[str, list[Span]] = defaultdict(list)
        for file in self._runs.glob(f"*/{FILES}"):
            with contextlib.suppress(PzError):  # `store.verify` reports it
                record = read_record(file.parent)
                uses = [use for use in record.uses if use.before != use.after] if record else []
                anchors = list_anchors(read_cell(file.parent).spec) if uses else {}
                for use in uses:
                    for path in locate_file(use.names, anchors):
                        writes[path].append(use)
        return writes


def _precedes(first: Span, second: Span) -> bool:
    """Return whether ``second`` found the file as ``first`` had it, or both ran at one time."""
    overlap = first.began < second.ended and second.began < first.ended
    return overlap or second.before in (first.before, first.after)


def _reach(
    starts: Iterable[Span], uses: Sequence[Span], leads_to: Callable[[Span, Span], bool]
) -> list[Span]:
    """Return ``starts`` with all ``uses`` that they lead to, directly or not."""
    reached = list(starts)
    for start in reached:
        reached += [use for use in uses if leads_to(start, use)]
        uses = [use for use in uses if not leads_to(start, use)]
    return reached
