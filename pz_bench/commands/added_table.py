"""The output of ``pz-bench add``: the new row's tests first, and then the table's files.

A note in the store has the last tests, and a hash of the files that were read and written. While
that hash holds, nothing is computed or written again.
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib.metadata
import json
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import NamedTuple

from pz_agents.commands.waiting import show_wait
from pz_bench import report, store
from pz_bench.cell import code_version
from pz_bench.commands import adding
from pz_bench.commands.compare import Line
from pz_bench.commands.printing import open_console, warn
from pz_bench.report.drawings import reuse_drawings
from pz_bench.store.sharing import SHARED, hold_suite
from pz_bench.texttable import fit_table
from pz_envs.files import write_atomic
from pz_envs.imports import pause_gc

_LIBRARIES = ("matplotlib", "numpy", "scipy")


class Written(NamedTuple):
    """A row's comparisons, the files with them last, and what is wrong with the store."""

    lines: Sequence[Line] = ()
    files: Sequence[str] = ()
    problems: Sequence[str] = ()


def write_table(
    runs: Path, suite: str, row: str, out: Path, *, show: bool, details: bool
) -> Written:
    """Test ``row`` and write the table. ``show`` prints the tests, with ``details`` the table."""
    note = runs / SHARED / f"{suite}.written.json"
    version = " ".join([code_version(), *map(importlib.metadata.version, _LIBRARIES)])

    def show_tests(lines: Sequence[Line]) -> None:
        if show and lines:
            table = adding.make_table(lines if details else adding.select_lines(lines))
            title = f"Paired tests of {row}   (percent)"
            open_console().print(fit_table(title, table, always=7))

    with hold_suite(runs, suite), pause_gc():
        inputs = [version, row, str(out), _hash_suite(runs, suite)]
        if not details and (written := _read_note(note, inputs)):
            show_tests(written.lines)
            return written
        show_wait("testing the row")
        if problems := store.verify_suite(runs, suite):
            return Written(problems=problems)
        results = store.load_suite(runs, suite)
        lines = adding.compare_row(results, row)
        show_tests(lines)
        plots = runs / SHARED / f"{suite}.plots"
        show_wait("writing the table and its plots")
        with reuse_drawings(plots, version):
            board = report.build_suite(runs, suite, results)
            paths = report.write(board, out, all_formats=False)
        if lines:
            paths.append(adding.write_tests(out, suite, lines))
        files = list(map(str, paths))
        values = {"inputs": inputs, "files": files, "outputs": _hash_states(paths)}
        write_atomic(note, json.dumps(values | {"lines": list(map(asdict, lines))}))
    warn(report.list_missing_letters(board))
    if show and (details or not lines):
        open_console().print(report.render_terminal(board, details=details))
    return Written(lines, files)


def _read_note(note: Path, inputs: list[str]) -> Written | None:
    """Return what was last written, if it came from these ``inputs`` and is still there."""
    with contextlib.suppress(OSError, ValueError, TypeError, KeyError):  # missing or damaged
        values = json.loads(note.read_bytes())
        outputs = _hash_states(list(map(Path, values["files"])))
        if values["lines"] and (values["inputs"], values["outputs"]) == (inputs, outputs):
            return Written([Line(**line) for line in values["lines"]], values["files"])
    return None


def _hash_suite(runs: Path, suite: str) -> str:
    """Return a hash of a suite's list of cells, and of the files that tables read of them."""
    listed = store.suite_path(runs, suite).read_bytes()
    paths = [
        path
        for cell in json.loads(listed)["cells"]
        for pattern in ("*.json*", f"{store.TRAIN}/*.json*")
        for path in sorted(store.cell_folder(runs, cell["id"]).glob(pattern))
    ]
    return hashlib.sha256(listed + _hash_states(paths).encode()).hexdigest()


def _hash_states(paths: Sequence[Path]) -> str:
    """Return a hash of the files' names, sizes and times of change."""
    states = []
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            status = path.stat()
            states.append((path.name, status.st_size, status.st_mtime_ns))
    return hashlib.sha256(ascii(states).encode()).hexdigest()
