"""Finds the files that have changed since a cell read them.

What cells write is no change: an agent's memory may grow from one seed to the next. A file has
changed if no chain of cells' writes leads from the content that a cell saw to today's.
A cell that reads an index which another has built depends on the index's sources too.
"""

import contextlib
import functools
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from pz_agents.sdk.sources import entry_file
from pz_bench.cell import CellSpec
from pz_bench.cell.file_names import list_anchors, locate_file
from pz_bench.cell.outline import list_code
from pz_bench.cell.outputs import CELLS, PLANNING, Span, read_history
from pz_bench.store.cells import read_cell
from pz_bench.store.file_record import (
    FILES,
    FileRecord,
    FileUse,
    find_unopened,
    is_of_store,
    list_files,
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


class _CellFiles(NamedTuple):
    """A cell's record, with the paths that its files have today."""

    uses: list[tuple[str, FileUse]]
    listed: set[str]
    read_whole: set[str]
    unopened: set[str]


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
        files = _locate(record, spec)
        changed = self._compare(files) or self._compare_sources(files)
        return [ChangedFile(path, changed[path], self._hash(path)) for path in sorted(changed)]

    def _compare(self, files: _CellFiles) -> dict[str, str]:
        """Return the hash that a cell saw of each changed file, by its path."""
        reads = [(path, use) for path, use in files.uses if use.is_read]
        changed = {path: use.after for path, use in reads if not self._holds(path, use)}
        read = {path for path, _ in reads}
        if any(path.endswith(".py") for path in changed):  # it names other files now
            return changed
        logs = {path for path, _ in files.uses} - read
        new = find_unopened(read, logs, files.listed, os.getcwd()) - files.unopened
        new |= {path for folder in files.read_whole for path in list_files(folder)} - read
        gone = (path for path in files.unopened if not os.path.exists(path))
        return changed | {path: "" for path in (*new, *gone) if not self._is_output(path)}

    def _compare_sources(self, files: _CellFiles) -> dict[str, str]:
        """Return the changed data from which other cells had built a file that this one read."""
        changed, opened = {}, {path for path, _ in files.uses}
        for path, use in files.uses:
            if not use.is_read or use.before != use.after:
                continue
            for builder in self._builders.get((path, use.before), ()):
                for source, before in self._compare(builder).items():
                    if source in opened or source.endswith(".py"):
                        continue
                    # Code that names the source may build the file again when that is newer.
                    is_named = source in files.unopened and os.path.exists(source)
                    is_newer = is_named and os.path.getmtime(source) > use.began
                    if is_newer or self._hash(path) != use.before:
                        changed[source] = before
        return changed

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
        writes = [*self._writes.get(path, ()), *read_history(CELLS, path)]
        # An import's write counts if cells repeat it. An index that it builds once may have new
        # sources, which no cell has seen.
        creates = {not write.before for write in writes}
        writes += [write for write in read_history(PLANNING, path) if (not write.before) in creates]
        first = (write for write in writes if not write.before)
        # A running cell writes on while this is read.
        last = [write for write in self._writes.get(path, ()) if write.ended >= self._began]
        last += [write for write in writes if write.after == self._hash(path)]
        return _reach(first, writes, _precedes), _reach(last, writes, lambda a, b: _precedes(b, a))

    @functools.cached_property
    def _writes(self) -> dict[str, list[Span]]:
        writes: dict[str, list[Span]] = defaultdict(list)
        for files in self._writers:
            for path, use in files.uses:
                if use.before != use.after:
                    writes[path].append(use)
        return writes

    @functools.cached_property
    def _builders(self) -> dict[tuple[str, str], list[_CellFiles]]:
        """The cells that wrote a file, by its path and the hash that they left."""
        builders = defaultdict(list)
        for files in self._writers:
            for path, use in files.uses:
                if use.after not in ("", use.before):
                    builders[path, use.after].append(files)
        return builders

    @functools.cached_property
    def _writers(self) -> list[_CellFiles]:
        writers = []
        for file in self._runs.glob(f"*/{FILES}"):
            with contextlib.suppress(PzError):  # `store.verify` reports it
                record = read_record(file.parent)
                if record and any(use.before != use.after for use in record.uses):
                    writers.append(_locate(record, read_cell(file.parent).spec))
        return writers


def _locate(record: FileRecord, spec: CellSpec) -> _CellFiles:
    locate = functools.partial(locate_file, anchors=list_anchors(spec))
    entries = {str(entry_file(place)) for place in list_code(spec).values()}
    located = (locate(use.names) for use in record.uses)
    if any(len(paths) > 1 and entries.intersection(paths) for paths in located):
        locate = functools.partial(locate, is_copy=True)
    return _CellFiles(
        uses=[(path, use) for use in record.uses for path in locate(use.names)],
        listed={path for names in record.listed for path in locate(names)},
        read_whole={path for names in record.read_whole for path in locate(names)},
        unopened={path for names in record.unopened for path in locate(names)},
    )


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
