"""Figures of speed: the page shows what its commands printed, and no other page repeats them."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
BENCHMARKS = ROOT / "benchmarks"
PAGE = BENCHMARKS / "README.md"
OTHER_PAGES = [*(ROOT / "docs").rglob("*.md"), *ROOT.glob("README*.md")]
SCRIPTS = {
    section["run"].partition(" ")[0]
    for section in tomllib.loads((BENCHMARKS / "figures.toml").read_text("utf-8"))["section"]
}

_RATE = re.compile(
    r"(steps|states|simulations|tokens|episodes|trajectories)( a |/|, a )(s\b|second|CPU.second)"
)
_TABLE = """
[[section]]
title = "First"
run = "first.py"
text = "One."
[[section]]
title = "Second"
run = "second.py 3"
text = "Two."
"""
_PAGE = "Before.\n\n<!-- speeds: written by figures.py -->\n<!-- end -->\n\nAfter.\n"


def figures(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(folder / "benchmarks" / "figures.py"), *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


@pytest.fixture
def small(tmp_path: Path) -> Path:
    """A folder with the command, two scripts of its own and a page without figures."""
    folder = tmp_path / "benchmarks"
    folder.mkdir()
    shutil.copy(BENCHMARKS / "figures.py", folder)
    (folder / "figures.toml").write_text(_TABLE)
    (folder / "README.md").write_text(_PAGE)
    (folder / "first.py").write_text("print('first 1')")
    (folder / "second.py").write_text("import sys; print('second', sys.argv[1])")
    return tmp_path


def test_the_speeds_are_what_their_commands_printed(tmp_path: Path) -> None:
    shutil.copytree(BENCHMARKS, tmp_path / "benchmarks")
    copy = tmp_path / "benchmarks" / "README.md"
    assert figures(tmp_path, "--only").returncode == 0
    again = copy.read_text("utf-8")
    assert "Not measured yet." not in again, "run: make figures"
    assert again == PAGE.read_text("utf-8"), "run: python benchmarks/figures.py --only"


def test_every_script_backs_a_figure_on_a_page() -> None:
    text = "".join(page.read_text("utf-8") for page in (PAGE, *OTHER_PAGES))
    assert not [path.name for path in BENCHMARKS.glob("*/*.py") if path.name not in text]


def test_no_other_page_repeats_a_figure_that_the_command_measures() -> None:
    for page in OTHER_PAGES:
        for section in re.split(r"^(?=## )", page.read_text("utf-8"), flags=re.MULTILINE):
            named = set(re.findall(r"benchmarks/([\w/]+\.py)", section))
            assert not named & SCRIPTS, f"{page.name}: link to benchmarks/README.md instead"
            assert named or not _RATE.search(section), f"{page.name}: printed by no script"


def test_the_text_around_the_speeds_is_kept(small: Path) -> None:
    assert figures(small).returncode == 0
    page = (small / "benchmarks" / "README.md").read_text("utf-8")
    assert page.startswith("Before.\n")
    assert page.endswith("<!-- end -->\n\nAfter.\n")


def test_a_failing_script_keeps_its_old_figures_and_the_command_fails(small: Path) -> None:
    page = small / "benchmarks" / "README.md"
    assert figures(small).returncode == 0
    before = page.read_text("utf-8")
    assert "```text\nfirst 1\n```\n\nMeasured on: " in before
    assert "`python benchmarks/second.py 3`\n\n```text\nsecond 3\n```" in before
    (small / "benchmarks" / "first.py").write_text("print('half'); raise SystemExit('broken')")
    failed = figures(small)
    assert failed.returncode == 1
    assert "--only first" in failed.stdout
    assert "first 1" in page.read_text("utf-8")
    assert "half" not in page.read_text("utf-8")


def test_an_interrupted_run_goes_on_with_what_is_left(small: Path) -> None:
    page, second = small / "benchmarks" / "README.md", small / "benchmarks" / "second.py"
    works = second.read_text()
    second.write_text("import os, signal; os.kill(os.getppid(), signal.SIGINT); signal.pause()")
    assert figures(small).returncode == 130
    assert "first 1" in page.read_text("utf-8")
    second.write_text(works)
    (small / "benchmarks" / "first.py").write_text("print('first 2')")
    assert figures(small).returncode == 0
    assert "first 1" in page.read_text("utf-8")
    assert "second 3" in page.read_text("utf-8")
    assert figures(small, "--only", "first").returncode == 0
    assert "first 2" in page.read_text("utf-8")


def test_figures_of_other_arguments_are_not_shown_as_those_of_a_command(small: Path) -> None:
    table = small / "benchmarks" / "figures.toml"
    assert figures(small).returncode == 0
    table.write_text(table.read_text().replace("second.py 3", "second.py 4"))
    assert figures(small, "--only").returncode == 0
    page = (small / "benchmarks" / "README.md").read_text("utf-8")
    assert "first 1" in page
    assert "second 3" not in page


def test_the_page_names_no_folder_of_the_machine_that_measured() -> None:
    named = re.findall(r"(?<![\w.])/(?:home|root|tmp|var|work|Users)/\S*", PAGE.read_text("utf-8"))
    assert named == []


def test_the_page_has_measurements_and_no_goals() -> None:
    assert not re.search(r"(?i)\bgoals?\b|MISSED", PAGE.read_text("utf-8"))
