"""Tables on narrow terminals."""

from __future__ import annotations

import io
import re
from dataclasses import replace

import pytest
from rich.console import Console

from pz_bench import report
from pz_bench.commands import status


@pytest.mark.parametrize("width", [120, 90, 60, 45])
def test_a_narrow_terminal_still_shows_every_score(make_cell, width):
    made = [
        make_cell(name, f"pz/{game}-v0", [0.1, 0.2])
        for name in ("a.py:OneRatherLongName", "b.py:AnotherLongName", "random")
        for game in ("Zork1", "Zork2", "Zork3", "Detective", "Pentari")
    ]
    console = Console(width=width, file=io.StringIO(), record=True)
    console.print(report.render_terminal(report.build(made, "games")))
    text = console.export_text()
    assert max(len(line) for line in text.splitlines()) <= width
    assert {"Detective", "Pentari", "Zork1", "Zork2", "Zork3"} <= set(text.split())
    table = text
    assert len(re.findall(r"15\.0\b", table)) == 3 * (5 + 1)
    assert ("15.0 [" in table) != ("the page has the" in " ".join(table.split()))


def test_long_answer_keeps_its_last_sentence(make_cell):
    board = report.build([make_cell("random", "pz/Zork1-v0", [0.1, 0.2])], "games")
    console = Console(width=45, file=io.StringIO(), record=True)
    console.print(report.render_terminal(replace(board, answer="It wins. " * 50 + "Perhaps.")))
    assert "Perhaps." in console.export_text()


def test_a_narrow_status_keeps_state_cell_and_progress():
    cell = status.CellStatus(
        "0123456789abcdef", "grpo on pz/Countdown-v0, seed 0", ("small",), "running", None,
        "train", 3, 60, 75.0, 0.5, 0.5, 0.0, (), {"loss": 0.1, "reward": 0.4},
    )  # fmt: skip

    def text(width):
        console = Console(width=width, file=io.StringIO(), record=True)
        console.print(status.table([cell]))
        return console.export_text()

    assert "Hidden" not in text(130)
    assert "Hidden in 60 columns: " in text(60)
    for width in (60, 50):
        assert "train 3/60" in text(width)
        assert "training" in text(width).partition("Hidden")[2]
