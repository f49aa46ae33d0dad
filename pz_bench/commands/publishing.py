"""Writes and prints leaderboards, for the commands ``run`` and ``report``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from pz_agents.commands.waiting import show_wait
from pz_bench import report, store
from pz_bench.commands.printing import open_console, say, warn
from pz_bench.store.sharing import hold_suite


def publish(
    runs: Path,
    names: Sequence[str],
    out: Path,
    *,
    show: bool,
    check: bool = False,
    details: bool = False,
) -> tuple[list[str], list[str]]:
    """Write and print leaderboards, or only compare them with what is written.

    Returns:
        What is wrong, which is printed too, and the files that were written.
    """
    problems = store.verify(runs)
    written: list[str] = []
    if check and not problems:
        problems = report.differences(runs, names, out)
    elif not problems:
        for name in names:
            show_wait("writing the table and its plots")
            with hold_suite(runs, name, read_only=True):
                board = report.load(runs, name)
                files = [str(path) for path in report.write(board, out)]
            warn(report.list_missing_letters(board))
            if show:
                open_console().print(report.render_terminal(board, details=details))
                say(f"open: {out / f'{name}.html'}")
            written += files
    warn(problems)
    return problems, written
