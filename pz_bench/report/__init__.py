"""Leaderboards as files and on the terminal, from finished cells.

``build`` computes, everything else only lays out. The same cells give the same bytes in every file:
no date, no folder of this machine, one order, numbers rounded once.
"""

import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from pz_bench import store
from pz_bench.report import _check
from pz_bench.report.content import headline
from pz_bench.report.content.board import Leaderboard
from pz_bench.report.content.curves import read_training
from pz_bench.report.leaderboard import build
from pz_bench.report.own_files import check_table_files
from pz_bench.report.prose.lists import listed
from pz_bench.report.render import episodes
from pz_bench.report.render.data_files import as_csv, as_json
from pz_bench.report.render.html import to_html
from pz_bench.report.render.html import to_html_table as to_html_table
from pz_bench.report.render.latex import list_figures, missing_letters, to_latex
from pz_bench.report.render.markdown import to_markdown
from pz_bench.report.render.terminal import render_terminal
from pz_envs._terminal import printable
from pz_envs.files import write_atomic

__all__ = ["Leaderboard", "build", "differences", "files", "load", "render_terminal", "write"]

_MOST_LETTERS = 12
_KEPT = (".md", ".csv", ".json")
_MARKDOWN_PICTURES = ("-training.svg", "-scores.svg", "-evaluations.svg")


def load(runs: Path, name: str) -> Leaderboard:
    """Return a suite's leaderboard from the store alone.

    Raises:
        ConfigError: the store has no such suite.
        DataError: a file of it is broken.
    """
    return build_suite(runs, name, store.load_suite(runs, name))


def build_suite(runs: Path, name: str, results: Sequence[store.CellResult]) -> Leaderboard:
    """Return a suite's leaderboard from the ``results`` that ``store.load_suite`` has read."""
    suite = store.read_suite(runs, name)
    steps = {cell.id: read_training(store.cell_folder(runs, cell.id)) for cell in results}
    board = build(
        results,
        name,
        suite.title,
        steps,
        suite.unselected,
        claims=suite.claims,
        controls=suite.controls,
        runs=runs,
        question=suite.question,
        answer=suite.answer,
        tables=suite.tables,
        published=suite.published,
        reference=suite.leaderboard,
        absent=suite.absent,
        display_names=dict(suite.display_names),
    )
    if suite.title or not board.environments or not all(cell.added for cell in suite.cells):
        return board
    headings = [column.heading for column in board.environments]  # no matrix has named this table
    return replace(board, title=listed(headings, "environments"))


def write(board: Leaderboard, folder: Path, *, all_formats: bool = True) -> list[Path]:
    """Write the files of the leaderboard into ``folder`` and return their paths, in order.

    Without ``all_formats``, a plot gets a PNG or a PDF only if the LaTeX file shows it, or if the
    folder has an earlier one.

    Raises:
        ConfigError: the folder holds other files of these names.
        DataError: it holds this suite's leaderboard from a later release.
    """
    in_latex = list_figures(board.suite).values()

    def is_wanted(name: str) -> bool:
        return all_formats or name.endswith(".svg") or name in in_latex or (folder / name).exists()

    contents = files(board, is_wanted)
    check_table_files(folder, board.suite, contents)
    for name in sorted(contents, key=lambda name: not name.endswith(".json")):
        write_atomic(folder / name, contents[name])
    return [folder / name for name in contents]


def list_missing_letters(board: Leaderboard) -> list[str]:
    """Return a warning for the plots, and one for the LaTeX, if they cannot show some letters."""
    from pz_bench.report.plots.canvas import fonts_of

    warnings = []
    if letters := fonts_of(board).missing:
        warnings.append(
            f"No font on this machine has {letters[:_MOST_LETTERS]}: the PNG and PDF plots show "
            "boxes. Install one, such as Noto Sans CJK, and run pz-bench report."
        )
    if letters := missing_letters(to_latex(board)):
        warnings.append(
            f"LaTeX's standard fonts lack {letters[:_MOST_LETTERS]}: {board.suite}.tex has code "
            "points instead. For a paper, use labels in Latin or Greek letters."
        )
    return warnings


def differences(runs: Path, names: Sequence[str], out: Path) -> list[str]:
    """Return how the files under ``out`` differ from what the store gives, naming each file.

    Markdown, CSV, JSON and the pictures that the Markdown page shows must be there. The other
    files are compared if they are.

    Raises:
        DataError: a leaderboard under ``out`` is from a later release.
    """
    problems = []
    for suite in names:
        words = ["pz-bench", "report", "--suite", suite, "--runs", str(runs), "--out", str(out)]
        again = f"Write it anew: {shlex.join(words)}"
        contents = files(load(runs, suite))
        required = {name for name in contents if _is_kept(name)}
        problems += [
            printable(f"{problem}\n  {again}")
            for problem in _check.file_differences(suite, contents, required, out)
        ]
    return problems


def _is_kept(name: str) -> bool:
    """Return whether a file belongs in version control; the others can be made from the store."""
    return name.endswith((*_KEPT, *_MARKDOWN_PICTURES))


def files(
    board: Leaderboard, is_wanted: Callable[[str], bool] = lambda name: True
) -> dict[str, bytes]:
    """Return file name -> bytes: Markdown, CSV, JSON, HTML, LaTeX, episodes and wanted plots."""
    from pz_bench.report import plots

    drawn = plots.files(board, is_wanted)
    texts = {
        "md": to_markdown(board, [name for name in drawn if _is_kept(name)]),
        "csv": as_csv(board),
        "json": as_json(board),
        "html": to_html(board, drawn),
        "tex": to_latex(board, drawn),
    }
    named = {f"{board.suite}.{kind}": text for kind, text in texts.items()}
    if board.origin is not None:
        named[headline.episodes_page(board)] = episodes.sample_page(board, board.origin)
    return {name: text.encode("utf-8", "backslashreplace") for name, text in named.items()} | drawn
