"""Writes the leaderboards of the repository from their stores, leaderboards/SUITE.tar.xz.

    python tools/leaderboards.py [SUITE...]             what is committed, into leaderboards/
    python tools/leaderboards.py --all DIR [SUITE...]   also HTML, LaTeX and every plot

The question, the answer and the layout are those of today's built-in matrix. Where they were
edited, they are written into the store too, so that `pz-bench report --check` holds. The repository
keeps Markdown, CSV, JSON and the pictures that the Markdown shows; results.py then writes the pages
that quote them. All but the main tables are studies, whose files go to leaderboards/studies/. As a
hook of MkDocs, this file adds every table to the site, as leaderboards/SUITE.html and so on.
"""

from __future__ import annotations

import argparse
import re
import runpy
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

RESULTS = runpy.run_path(str(Path(__file__).with_name("results.py")))

_PAGE = ("title", "question", "answer", "tables", "published", "controls", "claims", "by_success")


def suites() -> list[str]:
    """Return the names of the suites whose stores are committed."""
    return sorted(path.name.removesuffix(".tar.xz") for path in LEADERBOARDS.glob("*.tar.xz"))


def with_layout(stored: store.Suite) -> store.Suite:
    """Return a suite with the answer and the layout of today's matrix."""
    matrix = load_matrix(stored.name)
    names = tuple(sorted(matrix.display_names.items()))
    return replace(stored, display_names=names, **{key: getattr(matrix, key) for key in _PAGE})


def unpack(suite: str, runs: Path) -> None:
    """Write a committed store's files into ``runs``, with its matrix's answer and layout."""
    pack.unpack(LEADERBOARDS / f"{suite}.tar.xz", runs)
    store.write_suite(runs, with_layout(store.read_suite(runs, suite)))


def update_store(suite: str) -> None:
    """Write the matrix's answer and layout into a committed store; its cells stay as they are."""
    archive = LEADERBOARDS / f"{suite}.tar.xz"
    with tempfile.TemporaryDirectory() as folder:
        runs = Path(folder)
        pack.unpack(archive, runs)
        stored = store.read_suite(runs, suite)
        if stored != with_layout(stored):
            unpack(suite, runs)
            paths = sorted(filter(Path.is_file, runs.rglob("*")))
            files = ((path.relative_to(runs).as_posix(), path.read_bytes()) for path in paths)
            write_atomic(archive, pack.compress(files))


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
    link = r"\]\(\.\./((?:\.\./)*leaderboards/)(?:studies/)?([\w-]+)\.(md|svg)"
    return re.sub(link, lambda m: f"]({m[1]}{m[2]}.{'html' if m[3] == 'md' else m[3]}", markdown)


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
    for suite in arguments.suites or suites():
        folder = arguments.all or RESULTS["find_folder"](suite)
        for name, content in all_files([suite]):
            if arguments.all or report._is_kept(name):
                write_atomic(folder / name, content)
                print(folder / name)
        if not arguments.all:
            update_store(suite)
    if not arguments.all:
        RESULTS["write_pages"]()
