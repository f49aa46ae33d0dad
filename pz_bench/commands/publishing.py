"""Writes and prints leaderboards, for the commands ``run`` and ``report``."""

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

    A damaged file stops only the tables that need it.

    Returns:
        What is wrong, which is printed too, and the files that were written.
    """
    problems: list[str] = []
    written: list[str] = []
    for name in names:
        if damages := store.verify_suite(runs, name):
            problems += damages
        elif check:
            problems += report.differences(runs, [name], out)
        else:
            written += _write_table(runs, name, out, show=show, details=details)
    problems = list(dict.fromkeys(problems))
    warn(problems)
    return problems, written


def _write_table(runs: Path, name: str, out: Path, *, show: bool, details: bool) -> list[str]:
    show_wait("writing the table and its plots")
    with hold_suite(runs, name, read_only=True):
        board = report.load(runs, name)
        files = report.write(board, out)
    warn(report.list_missing_letters(board))
    if show and board.rows:
        open_console().print(report.render_terminal(board, details=details))
        say(f"open: {out / f'{name}.html'}")
    return list(map(str, files))
