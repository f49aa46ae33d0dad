"""How the cells of a store stand: the list of ``pz-bench status``, and of ``run`` while it runs.

Everything comes from files, so any process that can read the folder can look, on this machine or
over a shared disk, and no run is slowed by it. Episodes are read only of the cells that are shown,
and again only when there are more.
"""

import contextlib
import json
import math
import os
import textwrap
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from itertools import zip_longest
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from rich.cells import cell_len, chop_cells
from rich.console import Console, ConsoleOptions, Group
from rich.live import Live
from rich.measure import Measurement
from rich.segment import Segment
from rich.style import Style
from rich.text import Text

from pz_bench import store
from pz_bench.spelling import spell_command
from pz_bench.store.draws import counts_tasks
from pz_bench.store.progress import RATE_LIMITED, phase_seconds_left
from pz_bench.texttable import Fitted
from pz_envs._formats import NewerFormatError
from pz_envs._records.splits import warn_once
from pz_envs._terminal import printable
from pz_envs.errors import DataError

if TYPE_CHECKING:
    from pz_bench.runner import Board, Job, View
    from pz_bench.runner.time_left import TimeLeft

_TAIL_BYTES = 16_384
_FRAME_SECONDS = 0.5
_END_LINES = 10
_FIRST_LINE_SECONDS = 10.0
_PAUSE_SHARE = 0.125
_LONGEST_PAUSE_SECONDS = 300.0
_STYLES = {
    "running": "bold", "done": "green", "failed": "red", "not_run": "yellow", "locked": "yellow"
}  # fmt: skip
_ORDER = ("running", "failed", "locked", "owed", "done", "not_run")
_COLUMNS = ("id", "state", "cell", "progress", "left", "score %", "success %", "training")
_LESS = ("training", "success %", "left", "score %", "id")
_METRICS = ("score", "success", "well_formed", "reward", "loss", "kl")
_OLD_TASKS, _NO_TABLE = "old tasks", "in no table"
_MARKS = {
    _OLD_TASKS: "an earlier release evaluated it on other tasks; not ranked against newer cells",
    _NO_TABLE: "replaced by a newer cell, or no longer in its matrix",
}


class Entry(NamedTuple):
    """What is quickly known of a cell: enough to count it and to order it."""

    cell: store.SuiteCell
    state: str
    suites: Sequence[str] = ()
    is_listed: bool = True


@dataclass(frozen=True, slots=True)
class CellStatus:
    """One cell as its files show it.

    ``state`` is ``running`` while a process measures the cell and ``owed`` until it is finished.
    ``phase``, ``done`` and ``total`` say how far it is; ``seconds_left`` is what is left of the
    phase at the speed so far. ``score`` is the mean normalised score and ``success`` the success
    rate of the episodes so far, None before the first or where they are not told. ``seconds`` is
    the wall clock that its finished processes took, ``code`` the versions of pz's code that
    measured it, ``metrics`` the last line of its training metrics. ``mark`` is set for an old
    cell: ``old tasks`` if it played an earlier release's tasks, ``in no table`` if it is finished
    and no suite lists it.
    """

    id: str
    title: str
    suites: tuple[str, ...]
    state: str
    reason: str | None
    phase: str
    done: int
    total: int
    seconds_left: float | None
    score: float | None
    success: float | None
    seconds: float
    code: tuple[str, ...]
    metrics: Mapping[str, Any]
    mark: str = ""
    rate_limited: bool = False


def list_cells(runs: Path, suite: str | None = None) -> list[Entry]:
    """Return the cells of a suite, or every cell of the store, each once.

    Raises:
        ConfigError: the store has no such suite.
        DataError: a suite's file is broken.
    """
    names = store.suite_names(runs) if suite is None else (suite,)
    listed: dict[str, store.SuiteCell] = {}
    suites: dict[str, list[str]] = {}
    for name in names:
        for cell in store.read_suite(runs, name).cells:
            listed.setdefault(cell.id, cell)
            suites.setdefault(cell.id, []).append(name)
    for name in sorted(os.listdir(runs)) if suite is None and runs.is_dir() else ():
        if name not in listed and (runs / name / store.CELL).exists():
            with _skip_damaged():
                listed[name] = store.SuiteCell(name, store.read_cell(runs / name).spec)
    entries = []
    for cell in listed.values():
        with _skip_damaged():
            state = _state(runs, cell)
            entries.append(Entry(cell, state, suites.get(cell.id, ()), cell.id in suites))
    return entries


@contextlib.contextmanager
def _skip_damaged() -> Iterator[None]:
    """Name a damaged cell in a warning, and go on with the others."""
    try:
        yield
    except NewerFormatError:
        raise
    except DataError as error:
        warn_once(str(error))


def _state(runs: Path, cell: store.SuiteCell) -> str:
    status = store.peek_status(runs, cell.id) or ("not_run" if cell.reason else "owed")
    if status != "partial":
        return status
    return "running" if store.is_held(store.cell_folder(runs, cell.id)) else "owed"


def as_data(runs: Path, entries: Sequence[Entry]) -> dict[str, Any]:
    """Return the list for JSON: the number of cells by suite and state, and the cells."""
    rows = [asdict(read_status(runs, entry)) for entry in entries]
    return {"suites": _counts(entries), "cells": rows}


def frame(runs: Path, entries: Sequence[Entry], lines: int) -> Group:
    """Return the list for a terminal: a line a suite, then ``lines`` cells, running ones first."""
    heads = [
        f"{name}: {_count_text(Counter(counts))}" for name, counts in _counts(entries).items()
    ] or [_count_text(Counter(entry.state for entry in entries))]
    shown = sorted(entries, key=lambda entry: _ORDER.index(entry.state))[:lines]
    more = len(entries) - len(shown)
    cells = [read_status(runs, entry) for entry in shown]
    marks = sorted({cell.mark for cell in cells if cell.mark})
    return Group(
        *(Text(printable(head), style="bold") for head in heads),
        table(cells),
        *(Text(f"[{mark}]: {_MARKS[mark]}") for mark in marks),
        *([Text(f"and {more} more: {spell_command(runs, 'status', '--all')}")] if more else []),
    )


def head(jobs: Sequence[Job]) -> str:
    """Return how many cells of a run are in each state."""
    return _count_text(Counter(job.state for job in jobs))


@contextmanager
def show_run(console: Console, runs: Path) -> Iterator[View]:
    """Yield a view of a run: the list of its cells on a terminal, else lines as they go on.

    The list is gone when the block ends.
    """
    from pz_bench.runner.time_left import TimeLeft

    time_left = TimeLeft()
    if not console.is_terminal:
        yield _Lines(console, time_left)
        return
    drawn = 0.0
    with Live(console=console, auto_refresh=False, transient=True) as live:

        def show(board: Board, ended: Job | None) -> None:
            nonlocal drawn
            if time.monotonic() - drawn < _FRAME_SECONDS:
                return
            entries = [Entry(store.SuiteCell(job.id, job.spec), job.state) for job in board.jobs]
            cells = frame(runs, entries, max(console.height - 6, 3))
            live.update(Group(describe_time_left(time_left(board.jobs)), cells), refresh=True)
            drawn = time.monotonic()

        yield show


class _Lines:
    """The view of a run for a pipe or a notebook: about ten lines of cells that end, and failures.

    The end of a long training always has a line. While none is printed, a line tells of a running
    cell. The pause before it grows with the time, so that a long training fills no log.
    """

    def __init__(self, console: Console, time_left: TimeLeft) -> None:
        self._console, self._time_left = console, time_left
        self._began = time.monotonic()
        self._now = 0.0
        self._printed: float | None = None
        self._ended = 0

    def __call__(self, board: Board, ended: Job | None) -> None:
        elapsed = math.floor(time.monotonic() - self._began)
        self._now = max([elapsed, *(job.seconds for job in board.jobs)])
        if ended is not None:
            self._ended += 1
            is_sampled = self._ended % math.ceil(len(board.jobs) / _END_LINES) == 0
            is_long_training = ended.spec.trains and ended.seconds >= _FIRST_LINE_SECONDS
            if ended.state != "done" or is_sampled or is_long_training:
                self._print(board, ended, "" if ended.reason is None else f": {ended.reason}")
            return
        running = [job for job in board.jobs if job.state == "running"]
        if not running:
            return
        job, last = max(running, key=lambda job: job.seconds), self._printed or 0.0
        pause = min(max(_FIRST_LINE_SECONDS, _PAUSE_SHARE * last), _LONGEST_PAUSE_SECONDS)
        if self._now - last >= pause or (self._printed is None and job.trains):
            self._print(board, job, f": {describe_phase(job)}")

    def _print(self, board: Board, job: Job, detail: str) -> None:
        counts = board.counts()
        settled = len(board.jobs) - counts["owed"] - counts["running"]
        took = f"{job.seconds:.1f} s" + (", without its training" if job.source else "")
        text = f"{store._state_name(job.state):7} {job.title} ({took}){detail}"
        line = f"[{settled}/{len(board.jobs)}] {text}"
        if len(board.jobs) > 1 and (total := describe_time_left(self._time_left(board.jobs))):
            line += f" | {total}"
        self._console.print(printable(line), markup=False, highlight=False, soft_wrap=True)
        self._printed = self._now


def describe_phase(job: Job) -> str:
    """Return how far a running cell is, and how long its phase will last."""
    done, total = job.progress.get("done"), job.progress.get("total")
    text = f"{job.progress['phase']} {done}/{total}" if job.progress else "starting"
    if job.progress.get(RATE_LIMITED):
        return f"{text}, waits for a rate limit"
    left = _duration(phase_seconds_left(job.progress))
    bound = "at most " if "is_limit" in job.progress else ""
    return f"{text}, {bound}{left} left" if left else text


def describe_time_left(seconds: float | None) -> str:
    """Return how long a whole run will last; empty where that is not known."""
    return "" if seconds is None else f"about {_duration(seconds)} left in all"


def _counts(cells: Sequence[Entry]) -> dict[str, dict[str, int]]:
    """Return suite -> state -> number of cells."""
    names = sorted({name for cell in cells for name in cell.suites})
    return {name: dict(Counter(c.state for c in cells if name in c.suites)) for name in names}


def _count_text(counts: Counter[str]) -> str:
    parts = [f"{counts[name]} {store._state_name(name)}" for name in _ORDER if counts[name]]
    noun = "cell" if counts.total() == 1 else "cells"
    return f"{counts.total()} {noun}: {', '.join(parts) or 'none yet'}"


def table(cells: Sequence[CellStatus]) -> Fitted:
    """Return the table of these cells for a terminal."""
    texts = list(zip(_COLUMNS, *map(_texts, cells), strict=True))
    widths = [max(map(cell_len, column)) for column in texts]

    def build(kept: Sequence[int], width: int) -> _Columns:
        limited = [min(widths[n], width) if _COLUMNS[n] == "cell" else widths[n] for n in kept]
        return _Columns([texts[n] for n in kept], limited)

    return Fitted(_COLUMNS, tuple(_COLUMNS.index(name) for name in _LESS), build)


@dataclass(frozen=True, slots=True)
class _Columns:
    """Columns of plain texts, each with its head first; rich's table takes a millisecond a row."""

    texts: Sequence[Sequence[str]]
    widths: Sequence[int]

    def __rich_measure__(self, console: Console, options: ConsoleOptions) -> Measurement:
        width = sum(self.widths) + 2 * len(self.widths)
        return Measurement(width, width)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        state = [column[0] for column in self.texts].index("state")
        for number, row in enumerate(zip(*self.texts, strict=True)):
            plain = None if number else Style(dim=True)
            style = plain or Style.parse(_STYLES.get(row[state].replace(" ", "_"), ""))
            for line in zip_longest(*map(_wrap, row, self.widths), fillvalue=""):
                padded = [
                    text + " " * (width + 2 - cell_len(text))
                    for text, width in zip(line, self.widths, strict=True)
                ]
                yield Segment("".join(padded[:state]), plain)
                yield Segment(padded[state], style)
                yield Segment("".join(padded[state + 1 :]) + "\n", plain)


def _wrap(text: str, width: int) -> list[str]:
    """Break a text into lines that take at most ``width`` columns of a terminal."""
    if cell_len(text) <= width:
        return [text]
    if cell_len(text) > len(text):  # wide characters
        return chop_cells(text, width)
    return textwrap.wrap(text, width, break_on_hyphens=False)


def _texts(cell: CellStatus) -> tuple[str, ...]:
    """Return a cell's line, a text a column."""
    metrics = {name: cell.metrics.get(name) for name in _METRICS}
    return (
        cell.id,
        store._state_name(cell.state),
        printable(f"{cell.title} [{cell.mark}]" if cell.mark else cell.title),
        f"{cell.phase} {cell.done}/{cell.total}".strip(),
        "rate limit" if cell.rate_limited else _duration(cell.seconds_left),
        "" if cell.score is None else f"{100 * cell.score:.1f}",
        "" if cell.success is None else f"{100 * cell.success:.1f}",
        ", ".join(f"{k} {v:.3g}" for k, v in metrics.items() if isinstance(v, int | float)),
    )


def read_status(runs: Path, entry: Entry) -> CellStatus:
    """Return all that a cell's files say of how it stands."""
    cell, state, suites, is_listed = entry
    folder = store.cell_folder(runs, cell.id)
    if (folder / store.CELL).exists():
        known = store.read_cell(folder)
    else:
        known = store.CellResult(cell.spec, reason=cell.reason)
    progress = store.read_progress(folder) if state == "running" else {}
    try:
        played = store.read_totals(folder, counts_tasks(known.evaluation))
    except NewerFormatError:
        raise
    except DataError:
        played = store.Totals()
    mark = _NO_TABLE if state == "done" and not is_listed else ""
    done = int(progress.get("done", played.episodes))
    total = int(progress.get("total", cell.spec.episodes))
    return CellStatus(
        id=cell.id,
        title=known.title,
        suites=tuple(suites),
        state=state,
        reason=known.reason,
        phase=str(progress.get("phase", "")),
        done=done,
        total=total,
        seconds_left=phase_seconds_left(progress),
        score=played.score if played.rated else None,
        success=played.success if played.rated else None,
        seconds=known.seconds,
        code=known.code,
        metrics=_last_line(folder / "train" / "metrics.jsonl"),
        mark=_OLD_TASKS if known.earlier_tasks else mark,
        rate_limited=RATE_LIMITED in progress,
    )


def _last_line(path: Path) -> Mapping[str, Any]:
    """Return the last whole line of a file of JSON lines, empty without one."""
    try:
        with open(path, "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _TAIL_BYTES))
            lines = file.read().split(b"\n")[:-1]
        values = json.loads(lines[-1]) if lines else {}
    except OSError, ValueError:
        return {}
    return values if isinstance(values, dict) else {}


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return ""
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes:02} min" if hours else f"{minutes}:{rest:02}"
