"""The output of ``pz-bench add``: the new row's tests first, and then the table's files."""

import importlib.metadata
from collections.abc import Sequence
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
    version = " ".join([code_version(), *map(importlib.metadata.version, _LIBRARIES)])
    with hold_suite(runs, suite), pause_gc():
        show_wait("testing the row")
        if problems := store.verify_suite(runs, suite):
            return Written(problems=problems)
        results = store.load_suite(runs, suite)
        lines = adding.compare_row(results, row)
        if show and lines:
            table = adding.make_table(lines if details else adding.select_lines(lines))
            open_console().print(fit_table(f"Paired tests of {row}   (percent)", table, always=7))
        plots = runs / SHARED / f"{suite}.plots"
        show_wait("writing the table and its plots")
        with reuse_drawings(plots, version):
            board = report.build_suite(runs, suite, results)
            paths = report.write(board, out, all_formats=False)
        if lines:
            paths.append(adding.write_tests(out, suite, lines))
    warn(report.list_missing_letters(board))
    if show and (details or not lines):
        open_console().print(report.render_terminal(board, details=details))
    return Written(lines, list(map(str, paths)))
