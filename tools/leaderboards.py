"""Writes the leaderboards of the repository from their stores, leaderboards/SUITE.tar.xz.

    python tools/leaderboards.py [SUITE...]             what is committed, into leaderboards/
    python tools/leaderboards.py --all DIR [SUITE...]   also HTML, LaTeX and every plot

The question, the answer and the layout are those of today's built-in matrix, so they can be edited
without packing its store again. The repository keeps Markdown, CSV, JSON and the pictures that the
Markdown shows. As a hook of MkDocs, this file adds the rest to the site, as leaderboards/SUITE.html
and so on.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_bench import report, store
from pz_bench.matrix import load_matrix
from pz_bench.store import pack
from pz_envs.files import write_atomic

LEADERBOARDS = Path(__file__).resolve().parents[1] / "leaderboards"

_PAGE = ("question", "answer", "tables", "published", "controls")


def suites() -> list[str]:
    """Return the names of the suites whose stores are committed."""
    return sorted(path.name.removesuffix(".tar.xz") for path in LEADERBOARDS.glob("*.tar.xz"))


def unpack(suite: str, runs: Path) -> None:
    """Write a committed store's files into ``runs``, with its matrix's answer and layout."""
    pack.unpack(LEADERBOARDS / f"{suite}.tar.xz", runs)
    matrix, stored = load_matrix(suite), store.read_suite(runs, suite)
    store.write_suite(runs, replace(stored, **{name: getattr(matrix, name) for name in _PAGE}))


def all_files(names: Sequence[str]) -> Iterator[tuple[str, bytes]]:
    """Yield (file name, bytes) of every file of these suites."""
    for suite in names:
        with tempfile.TemporaryDirectory() as runs:
            unpack(suite, Path(runs))
            board = report.load(Path(runs), suite)
            if board.answer_problem:
                sys.exit(f"The answer in {suite}.yaml does not fit: {board.answer_problem}")
            yield from report.files(board).items()


def on_files(files: Any, config: Any) -> Any:
    """Add the pages, plots, CSV and JSON to a MkDocs site."""
    from mkdocs.structure.files import File

    for name, content in all_files(suites()):
        if not name.endswith(".md"):  # MkDocs would turn it into a second SUITE.html
            files.append(File.generated(config, f"leaderboards/{name}", content=content))
    return files


def on_page_markdown(markdown: str, **_: Any) -> str:
    """Point a page's links to the site's leaderboards; the Markdown ones are outside docs/."""
    link = r"\]\(\.\./((?:\.\./)*leaderboards/[\w-]+)\.(md|svg)"
    return re.sub(link, lambda m: f"]({m[1]}.{'html' if m[2] == 'md' else m[2]}", markdown)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("suites", nargs="*", help="all of them by default")
    parser.add_argument("--all", type=Path, metavar="DIR", help="write every file, into DIR")
    arguments = parser.parse_args()
    if unknown := sorted(set(arguments.suites) - set(suites())):
        parser.error(
            f"no store for {', '.join(unknown)}; pack it first: "
            "pz-bench pack leaderboards/SUITE.tar.xz --suite SUITE"
        )
    for name, content in all_files(arguments.suites or suites()):
        if arguments.all or report._is_kept(name):
            path = (arguments.all or LEADERBOARDS) / name
            write_atomic(path, content)
            print(path)
