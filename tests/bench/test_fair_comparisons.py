"""Which rows a table compares: a start that played alike, and own against built-in learners."""

from __future__ import annotations

from dataclasses import replace

import pytest
from rich.console import Console

from pz_bench import report
from pz_bench.report.content.names import find_rows, label_rows
from pz_bench.report.render.latex import to_latex
from pz_bench.view import failures

PLAY = {"choose": False, "temperature": 1.0, "max_new_tokens": 256, "template": "brief"}
OWN = "/home/me/short.py:SHORT"


@pytest.fixture
def cell(make_cell):
    """Return ``cell(algorithm, wins of 40, ...)``; one reply of each episode was cut."""

    def make(name, wins, label="", cut=1, **play):
        values = [1] * wins + [0] * (40 - wins)
        spec = {"model": "mini", "own_algorithm": name == OWN, "agent_kwargs": play}
        made = make_cell(name, "pz/NumberLine-v0", values, **spec)
        episodes = tuple(replace(each, replies=4, cut_replies=cut) for each in made.episodes)
        return replace(made, episodes=episodes, play=PLAY | play, row_label=label)

    return make


def printed(board):
    console = Console(width=400)
    with console.capture() as capture:
        console.print(report.render_terminal(board, details=True))
    return capture.get()


def pairs(board, kind):
    return {(each.row, each.against) for each in board.comparisons if each.kind == kind}


@pytest.mark.parametrize(
    ("name", "value"),
    [("choose", "whole"), ("temperature", 0.4), ("max_new_tokens", 16), ("template", "chat")],
)
def test_a_gain_over_a_start_that_played_differently_is_not_credited(cell, name, value):
    board = report.build([cell("grpo", 30, **{name: value}), cell("zeroshot", 0)], "s")
    assert not board.comparisons
    assert f"give zeroshot · mini `agent_kwargs: {{{name}: {value}}}`" in printed(board)
    for text in (printed(board), report.to_html_table(board), to_latex(board)):
        assert text.count("no gain is credited to training") == 1
        assert "helped" not in text


def test_the_start_that_played_alike_is_the_one_compared(cell):
    starts = [cell("zeroshot", 0, "free"), cell("zeroshot", 30, "start", choose=True)]
    board = report.build([cell("grpo", 30, "mine", choose=True), *starts], "s")
    assert pairs(board, "trained") == {("mine [choose]", "start [choose]")}
    assert "no gain" not in printed(board)
    assert "mine {[}choose{]} &" in to_latex(board)


def test_a_reply_limit_that_cut_nothing_is_no_difference(cell):
    board = report.build([cell("grpo", 30, cut=0, max_new_tokens=16), cell("zeroshot", 0)], "s")
    assert pairs(board, "trained") == {("grpo · mini", "zeroshot · mini")}


def test_an_own_algorithm_is_compared_with_every_built_in_learner(cell):
    cells = [cell(OWN, 38, "mine"), cell("grpo", 20), cell("zeroshot", 0)]
    assert "leads grpo on NumberLine by +45.0 points [+28.9, +61.1]" in printed(
        report.build(cells, "s")
    )
    board = report.build([*cells, cell("dapo", 38), cell("grpo-shuffled", 0)], "s")
    assert pairs(board, "own") == {("mine", "grpo · mini"), ("mine", "dapo · mini")}


@pytest.mark.parametrize("name", ["mine", "./short.py:SHORT", "short.py:SHORT", OWN])
def test_a_labelled_row_is_found_by_its_label_and_by_its_algorithm(cell, name):
    rows = dict(label_rows([cell(OWN, 1, "mine", choose=True), cell("grpo", 1)]))
    assert find_rows(rows, name) == ["mine [choose]"]


@pytest.mark.parametrize(
    ("truncated", "ending"),
    [("stopped", "stopped by the agent"), ("invalid", "too many invalid actions")],
)
def test_a_player_that_stops_its_game_is_told_from_one_that_fails(cell, truncated, ending):
    episode = replace(cell("zeroshot", 0).episodes[0], truncated=truncated)
    assert failures.ending(episode) == ending


def test_invalid_actions_are_named_as_the_cause_of_a_limit(cell):
    lost = replace(cell("zeroshot", 0).episodes[0], truncated="turns")
    assert failures.ending(lost) == "turn limit"
    assert failures.ending(replace(lost, invalid=3)).startswith("mostly invalid actions")
