"""Ranks of rows that played different environments, and the sentences that open a page."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest
from rich.console import Console

from pz_bench import report
from pz_bench.report.content.headline import first_table, headline
from pz_bench.report.prose import findings

COUNTDOWN, MATH, LINE = "pz/Countdown-v0", "pz/Math-v0", "pz/NumberLine-v0"
SOKOBAN, ZORK = "pz/Sokoban-v0", "pz/Zork1-v0"


@pytest.fixture
def cells_of(make_cell):
    """Return cells from player -> environment -> wins of 20; `trained` players have one seed."""

    def make(wins, trained=()):
        return [
            make_cell(
                name,
                env,
                [1] * count + [0] * (20 - count),
                seed=seed,
                model="tiny" if name in ("grpo", "zeroshot") else None,
            )
            for name, row in wins.items()
            for env, count in row.items()
            for seed in range(1 if name in trained else 2)
        ]

    return make


@pytest.fixture
def ragged(cells_of):
    """Language models cannot be compared with world models but through the untrained model."""
    every = (COUNTDOWN, MATH, LINE, SOKOBAN, ZORK)
    wins = {
        "random": dict.fromkeys(every, 3),
        "expert": dict.fromkeys(every, 20),
        "zeroshot": dict(zip(every, (5, 5, 2, 2, 1), strict=True)),
        "grpo": {COUNTDOWN: 16, MATH: 7},
        "unizero": {LINE: 15, SOKOBAN: 8},
        "priorzero": {LINE: 16, SOKOBAN: 8, ZORK: 2},
    }
    return report.build(cells_of(wins, trained=("grpo", "unizero", "priorzero")), "ragged")


def ranks(board):
    return [(row.label, row.rank) for row in board.rows]


def test_only_complete_row_is_not_ranked_first(ragged):
    table = headline(ragged)
    assert [row[0].text for row in table.rows] == ["no rank"] * 4 + ["reference"] * 2
    assert ranks(ragged)[3] == ("zeroshot · tiny", None)
    assert "No rank: the row lacks a column." in report.to_markdown(ragged)


def test_page_opens_with_what_the_ranks_do_not_show(ragged):
    (against_random,) = findings.opening(ragged)
    assert against_random == "No trained model is clearly ahead of random play on Zork1."
    page = report.to_markdown(ragged)
    assert page.index(against_random) < page.index("| priorzero") < page.index("<details>")
    assert "this holds for these trained models only" in page.partition("<details>")[0]


def test_such_a_table_fits_a_terminal_of_80_columns_in_one_piece(ragged):
    console = Console(width=80, file=io.StringIO(), record=True)
    console.print(report.render_terminal(ragged))
    table = console.export_text().partition("No trained model")[0]
    assert table.count("priorzero") == table.count("Sokoban") == 1


@pytest.mark.parametrize(
    ("wins", "expected"),
    [
        ([{LINE: 9, MATH: 19}, {LINE: 9, MATH: 1}, {LINE: 9}], [1, 2, None]),
        ([{LINE: 9, MATH: 19}, {LINE: 9, MATH: 1}, {LINE: 20}, {LINE: 0}], [1, 2, None, None]),
        ([{LINE: 9, MATH: 1}, {COUNTDOWN: 9, LINE: 1}, {MATH: 9, COUNTDOWN: 1}], [None] * 3),
        ([{LINE: 19}, {LINE: 2, MATH: 20}], [1, 2]),  # nobody is compared in Math
        ([{LINE: 19}, {LINE: 2}, {MATH: 19}, {MATH: 2}], [1, 2, 1, 2]),
    ],
)
def test_row_that_lacks_a_compared_column_has_no_rank(cells_of, wins, expected):
    names = [f"{letter}.py:{letter}" for letter in "ABCD"[: len(wins)]]
    board = report.build(cells_of(dict(zip(names, wins, strict=True))), "s")
    assert [row.rank for row in sorted(board.rows, key=lambda row: row.label)] == expected


def test_ranked_rows_keep_their_mean_beside_a_lacking_row(cells_of):
    wins = {"a.py:A": {LINE: 9, MATH: 19}, "b.py:B": {LINE: 9, MATH: 1}, "c.py:C": {LINE: 20}}
    board = report.build(cells_of(wins), "s")
    assert len(board.shared) == 2
    assert findings.opening(board)[0].startswith("Among ranked rows, A leads B on ")


def test_returns_are_in_no_percentage(make_cell):
    def toll(name, reward):
        cell = make_cell(name, LINE, [0] * 20, most=0.0)
        return replace(cell, episodes=tuple(replace(e, reward=reward) for e in cell.episodes))

    cells = [toll("a.py:Idle", 0.0), toll("b.py:Knock", -0.05)]
    cells += [make_cell(cell.spec.algorithm, MATH, [0] * 20) for cell in cells]
    board = report.build(cells, "s")
    assert findings.opening(board) == ["Idle leads Knock on NumberLine and Math."]
    assert "50.0" not in report.to_markdown(board) + report.to_html(board, {})


def test_rows_that_cannot_be_told_apart_share_a_rank_and_a_control_has_none(cells_of):
    wins = {"a.py:A": 17, "b.py:B": 16, "c.py:C": 2, "d.py:D": 20}
    board = report.build(cells_of({k: {LINE: n} for k, n in wins.items()}), "s", controls=["D"])
    assert [row[0].text for row in headline(board).rows] == ["1 (tie)", "1 (tie)", "2", "control"]
    assert findings.findings(board) == [
        "A is not clearly ahead of B on NumberLine, and scores no more than D."
    ]


def test_a_column_with_few_seeds_decides_no_rank(make_cell):
    plans = {"grpo": (18, 0), "raft": (8, 20)}
    made = [
        make_cell(name, env, [1] * n + [0] * (20 - n), seed=seed, model="tiny")
        for name, wins in plans.items()
        for env, n, seeds in zip((LINE, MATH), wins, (3, 1), strict=True)
        for seed in range(seeds)
    ]
    board = report.build([*made, make_cell("dapo", MATH, [1] * 20, model="tiny")], "s")
    assert [(row.name, row.rank) for row in board.rows] == [
        ("grpo", 1),
        ("raft", 2),
        ("dapo", None),
    ]
    assert headline(board).rows[1][-1].note == "1 seed"


def test_two_columns_of_one_game_count_once(make_cell):
    made = [make_cell("a.py:A", ZORK, [0, 0], env_kwargs={"fixed_seed": s}) for s in (True, False)]
    (row,) = report.build([*made, make_cell("a.py:A", "pz/Zork2-v0", [1, 1])], "s").rows
    assert row.macro.mean == 0.5


def test_a_column_of_one_row_alone_leaves_the_mean_over_the_shared_ones(cells_of):
    wins = {"a.py:A": {LINE: 10, MATH: 20, ZORK: 0}, "b.py:B": {LINE: 10, MATH: 10}}
    table = headline(report.build(cells_of(wins), "s"))
    assert table.headers[2].text == "Mean of 2 shared"
    assert [row[2].sort for row in table.rows] == [0.75, 0.5]


def test_an_unfinished_best_row_stands_first_without_a_rank(cells_of, make_cell):
    unfinished = make_cell("z.py:Z", LINE, [1, 1], status="partial", episodes=20)
    board = report.build([*cells_of({"a.py:A": {LINE: 9}, "b.py:B": {LINE: 3}}), unfinished], "s")
    assert ranks(board) == [("z.py:Z", None), ("a.py:A", 1), ("b.py:B", 2)]
    assert "Not ranked: Z on NumberLine: 2 of 20 episodes." in report.to_markdown(board)


def test_not_run_differs_from_not_in_the_matrix(cells_of, make_cell):
    made = cells_of({"a.py:A": {LINE: 9, MATH: 9, ZORK: 9}, "b.py:B": {LINE: 3}})
    board = report.build(made, "s", unselected=[make_cell("b.py:B", MATH, []).spec])
    table = headline(board)
    shown = {head.text: cell.text for head, cell in zip(table.headers, table.rows[1], strict=True)}
    assert (shown["Math"], shown["Zork1"]) == ("not run", "–")
    assert board.rows[1].reason == "not run: Math; not planned: Zork1"


def test_a_footnote_stands_once(cells_of):
    made = cells_of({"zeroshot": dict.fromkeys((LINE, MATH, COUNTDOWN), 1)})
    cut = [
        replace(cell, episodes=tuple(replace(e, replies=2, cut_replies=1) for e in cell.episodes))
        for cell in made
    ]
    page = report.to_markdown(report.build(cut, "s"))
    assert page.count("Cut short") == page.count("machinery check") == 1


def test_a_wide_table_has_a_line_for_each_environment_also_in_80_columns(make_cell):
    games = "Advent Awaken Balances Deephome Detective Dragon Karn Library Pentari Zork1 Zork2"
    players = ("random", "zeroshot", "grpo", "unizero", "priorzero", "expert")
    made = [
        make_cell(name, f"pz/{game}-v0", [1, 0.5], model="mini" if name in players[1:3] else None)
        for game in games.split()
        for name in players
    ]
    made[3] = replace(made[3], status="not_run", episodes=())
    board = report.build(made, "s")
    assert [row[0].text for row in first_table(board).rows][-11:] == games.split()
    console = Console(width=80, file=io.StringIO(), record=True)
    console.print(report.render_terminal(board))
    text = console.export_text()
    assert (text.count("───\n"), text.count("not run  ")) == (1, 1)
    assert len(text.rpartition("\ntraining ")[2].strip().splitlines()) <= 7


@pytest.mark.parametrize(("status", "rank"), [("partial", None), ("not_run", 1)])
def test_row_with_a_pending_cell_has_no_rank(make_cell, status, rank):
    cells = [make_cell(f"{name}.py:act", "pz/Countdown-v0", [0] * 8) for name in ("good", "poor")]
    cells.append(make_cell("good.py:act", "pz/NumberLine-v0", [1] * 8))
    cells.append(make_cell("poor.py:act", "pz/NumberLine-v0", [], episodes=8, status=status))
    assert [row.rank for row in report.build(cells, "suite").rows] == [1, rank]


def test_releases_are_ordered_by_number(make_cell):
    cells = [
        replace(
            make_cell(f"{name}.py:act", "pz/Countdown-v0", [0, 1]), release=release, code=(name,)
        )
        for name, release in (("new", "0.10.0"), ("old", "0.9.0"))
    ]
    board = report.build(cells, "suite")
    assert board.versions["pz-bench"] == ("0.9.0", "0.10.0")
    assert "releases 0.9.0, 0.10.0" in report.to_markdown(board)
