"""What a table tells beside its scores: labels, clear leads, protocol, controls and warnings."""

from __future__ import annotations

import html
import re
from dataclasses import replace

import markdown
import pytest
from markdown_it import MarkdownIt

from pz_agents.rollout.evaluate import wilson
from pz_bench import report, scores, texttable
from pz_bench.report.content.headline import headline
from pz_bench.report.prose import findings, footnotes, protocol

COUNTDOWN, LINE, SHOP = "pz/Countdown-v0", "pz/NumberLine-v0", "pz/WebShop-v0"


@pytest.fixture
def cell(make_cell):
    """Return ``cell(algorithm, wins of 40, ...)``; ``known`` replaces fields of the result."""

    def make(name, wins, env=COUNTDOWN, known=None, **spec):
        model = None if name in ("random", "expert") else "mini"
        made = make_cell(name, env, [1] * wins + [0] * (40 - wins), **{"model": model, **spec})
        return replace(made, **(known or {}))

    return make


def notes(board):
    return "\n".join([*footnotes.notes(board, board.columns), *footnotes.warnings(board)])


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ((0.955, 0.782, 0.992), "95.5 [78, 99]"),
        ((0.0, 0.0, 0.133), "0.0 [0, 13]"),
        ((0.454, 0.451, 0.458), "45.4 [45.1, 45.8]"),
        ((0.992, 0.9, 0.994), "99.2 [90.0, 99.4]"),
        ((1.0, 1.0, 1.0), "100.0"),
    ],
)
def test_an_interval_has_its_two_ends_and_holds_its_mean(values, text):
    assert texttable.mean_text(*values) == text


@pytest.mark.parametrize("wins", [60, 59, 30, 1])
def test_scores_of_zero_or_one_have_wilsons_interval_in_any_environment(make_cell, wins):
    made = make_cell("a.py:A", "wordle.py:Wordle", [1] * wins + [0] * (60 - wins))
    board = report.build([made], "s")
    (score,) = board.rows[0].scores
    assert (score.low, score.high) == pytest.approx(wilson(wins, 60), abs=0.002)
    assert (score.interval, board.environments[0].short) == ("wilson", "Wordle")


def test_one_comparison_needs_no_correction(cell):
    comparison = scores.compare([cell("grpo", 24)], [cell("raft", 20)], "success")
    assert comparison.p_holm == comparison.p < 1


@pytest.mark.parametrize(
    ("wins", "bold"), [((30, 10, 5), ["grpo"]), ((30, 29, 5), []), ((30, 10, 29), [])]
)
def test_only_a_row_clearly_ahead_of_all_rivals_and_of_random_is_marked(cell, wins, bold):
    players = zip(("grpo", "raft", "random", "expert"), (*wins, 40), strict=True)
    made = [cell(name, count, env) for name, count in players for env in (COUNTDOWN, LINE)]
    table = headline(report.build(made, "s"))
    for column in (2, 3, 4):
        assert [row[1].text for row in table.rows if row[column].strong] == bold


def test_labels_name_rows_and_columns_and_decide_which_cells_are_one(cell):
    def labelled(name, row, column, **spec):
        return cell(name, 20, known={"row_label": row, "column_label": column}, **spec)

    made = [
        labelled(name, row, column, **spec)
        for name, row in (("grpo", "GRPO"), ("zeroshot", ""))
        for column, spec in (
            ("Chosen", {"agent_kwargs": {"choose": "whole"}}),
            ("Free", {}),
            ("Line", {"env": LINE, "model": "other"}),
        )
    ]
    board = report.build(made, "s")
    assert [column.short for column in board.environments] == ["Chosen", "Free", "Line"]
    sizes = {row.label: len(row.scores) for row in board.rows}
    assert sizes == {"GRPO": 3, "zeroshot · mini": 2, "zeroshot · other": 1}
    assert [c.against[11:] for c in board.comparisons] == ["mini", "mini", "other"]
    assert "chosen whole among the admissible commands (Chosen), otherwise written" in notes(board)


def test_a_stand_in_that_has_not_been_played_has_its_own_name(cell):
    waiting = [
        cell("random", 0, SHOP, env_kwargs={"source": "builtin"}).spec,
        cell("random", 0, "pz/ALFWorld-v0", env_kwargs={"source": "generated"}).spec,
    ]
    board = report.build([cell("random", 1)], "s", unselected=waiting)
    assert [column.short for column in board.unselected] == [
        "Generated households",
        "Built-in shop",
    ]


def test_a_table_says_how_its_rows_were_played(cell):
    greedy = {"play": {"temperature": 0.0, "max_new_tokens": 12, "choose": False}}
    made = [
        cell(name, 20, env, known, max_turns=turns)
        for name, known in (("grpo", greedy), ("raft", greedy), ("zeroshot", None))
        for env, turns in ((COUNTDOWN, 1), (LINE, 6))
    ]
    board = report.build([*made, cell("a.py:A", 20, max_turns=1)], "s")
    said = (
        "Turn limit: 6 (NumberLine), otherwise 1. Temperature: 1 (zeroshot), otherwise 0. "
        "Reply limit: the agent's default (zeroshot), otherwise 12 tokens. "
        "Replies: written freely."
    )
    assert said in notes(board)
    assert said in protocol.paragraph(board)


def test_trained_tasks_are_marked_and_a_count_of_none_removes_the_mark(cell):
    def board(trained):
        known = {"trained_tasks": trained, "evaluated_tasks": 19}
        return report.build([cell("grpo", 20, "pz/Zork1-v0", known)], "s")

    assert "seen in training" in report.to_markdown(board(13))
    assert "seen in training" not in report.to_markdown(board(0))


def test_success_stands_beside_a_partial_score(make_cell):
    made = [make_cell("random", env, [1, 0.5, 0.5, 0]) for env in (COUNTDOWN, SHOP)]
    (row,) = headline(report.build(made, "s")).rows
    assert [(cell.sort, cell.note) for cell in row[3:]] == [(0.25, ""), (0.5, "25.0 % won")]


def test_controls_are_not_counted_as_learners(cell):
    wins = {"zeroshot": 10, "grpo": 30, "grpo-shuffled": 11, "more-sft": 10, "r3l": 29}
    board = report.build([cell(*item) for item in wins.items()], "s", controls=["r3l"])
    assert [c.row for c in board.comparisons if c.kind == "trained"] == ["grpo · mini"]
    assert [row.name for row in board.rows if row.rank] == ["grpo", "zeroshot"]


def test_the_page_says_where_no_learner_is_ahead_of_random(cell):
    wins = {"zeroshot": 5, "grpo": 8, "raft": 27, "random": 26}
    said = " ".join(findings.findings(report.build([cell(*item) for item in wins.items()], "s")))
    assert "No trained model is clearly ahead of random play on Countdown" in said


def test_a_kind_of_warning_stands_once_and_stays_out_of_latex(cell):
    made = [
        cell(name, 20, seed=seed, known={"warnings": (f"{seed + steps} steps had no group",)})
        for name, steps in (("grpo", 8), ("raft", 3))
        for seed in (1, 0)
    ]
    board = report.build(made, "s")
    assert footnotes.warnings(board) == [
        "grpo and raft on Countdown, for example: 8 steps had no group."
    ]
    assert len(board.warnings) == 4
    assert "had no group" not in report.to_latex(board)


def test_markdown_leaves_out_advice(cell):
    board = report.build([cell("first", 20, known={"warnings": ("no group. Take more.",)})], "s")
    assert "Take more" in footnotes.warnings(board)[0]
    assert "- first on Countdown: no group.\n" in report.to_markdown(board)


def test_the_same_weights_and_no_update_are_called_so(cell):
    def trained(name, weights):
        return cell(name, 20, known={"weights": weights, "start_weights": "start"})

    board = report.build(
        [trained("grpo", "a"), trained("dapo", "a"), trained("raft", "start")], "s"
    )
    assert "The same weights: dapo and grpo on Countdown." in notes(board)
    assert "raft on Countdown: no update" in notes(board)
    assert [row[2].note for row in headline(board).rows] == ["", "", "no update"]


@pytest.mark.parametrize(
    "render",
    [
        lambda text: markdown.markdown(text, extensions=["tables", "attr_list"]),
        MarkdownIt("commonmark").enable(["table", "strikethrough"]).render,
    ],
    ids=["Python-Markdown", "CommonMark"],
)
@pytest.mark.parametrize(
    "odd",
    [
        "<img src=x onerror=1> &lt; &#60;",
        r"a\|b \<i> ~~c~~ $d$ *e* _f_ `g` [h](i) ![j](k) [1, 2](l) \\",
        "# <!-- {: onclick=1 } C#",
    ],
)
def test_users_text_reads_as_it_was_written_in_both_kinds_of_markdown(cell, render, odd):
    failed = {"row_label": odd, "status": "not_run", "episodes": (), "command": odd}
    made = [cell("grpo", 30, known={"row_label": odd}), cell("grpo", 0, LINE, failed)]
    made.append(cell("raft", 29))
    page = render(report.to_markdown(report.build(made, "s", odd)).partition("<details>")[0])
    assert not re.search(r"<(?!/|(h1|p|table|thead|tbody|tr|th|td|br|sub|ul|li|code)\b)|<h1 ", page)
    for tag in ("h1", "td", "p"):
        texts = map(html.unescape, re.findall(rf"<{tag}>(.*?)</{tag}>", page))
        assert any(text.startswith(odd) for text in texts), tag
