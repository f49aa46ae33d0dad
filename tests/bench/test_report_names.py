"""Tables name what was played: stand-ins, earlier tasks, help by the expert; text stays text."""

from __future__ import annotations

import csv
import io
import json
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from rich.console import Console

from pz_bench import report
from pz_envs._formats import FORMAT_VERSION
from pz_envs.jericho import MIT_ZORK1_MD5

ALFWORLD, SHOP, ZORK, LINE = "pz/ALFWorld-v0", "pz/WebShop-v0", "pz/Zork1-v0", "pz/NumberLine-v0"
GAMES = {"games_valid_seen.tar.xz": "ab"}
FORMAT_1_COLUMNS = (
    "rank,label,algorithm,model,anchor,trained,tiny,environment,status,reason,command,metric,value,"
    "low,high,interval,success_rate,score,max_score,turns,invalid_share,format_error_share,"
    "sampled_tokens,prompt_tokens,seconds,improve,improve_per_base,best,pass_at,cut_replies,"
    "truncated,tasks,episodes,failures,seeds,planned,max_turns,"
)


def with_data(cell, data):
    return replace(cell, identity={"data": data})


def terminal(board):
    console = Console(width=200, file=io.StringIO())
    console.print(report.render_terminal(board, details=True))
    return console.file.getvalue()


@pytest.mark.parametrize(
    ("env", "kwargs", "data", "name"),
    [
        (ALFWORLD, {"source": "generated"}, {}, "Generated households"),
        (SHOP, {"source": "builtin"}, {}, "Built-in shop"),
        (ZORK, {}, {"story": MIT_ZORK1_MD5}, "Zork1 r119"),
        ("pz/Math-v0", {"path": "/data/qa.jsonl"}, {"qa.jsonl": "ab"}, "Math (qa.jsonl)"),
    ],
)
def test_a_stand_in_has_its_own_name_and_no_published_figures(make_cell, env, kwargs, data, name):
    board = report.build(
        [with_data(make_cell("random", env, [1, 0], env_kwargs=kwargs), data)], "s"
    )
    assert [column.short for column in board.environments] == [name]
    assert board.published == ()
    for text in (terminal(board), report.to_markdown(board), report.as_csv(board)):
        assert name in text


def test_a_stand_in_and_its_benchmark_are_two_columns_and_are_not_compared(make_cell):
    waiting = replace(make_cell("c.py:C", ALFWORLD, [], status="not_run"), identity={})
    made = [
        with_data(make_cell("a.py:A", ALFWORLD, [1, 1], env_kwargs={"source": "generated"}), {}),
        with_data(make_cell("b.py:B", ALFWORLD, [1, 0], max_turns=50), GAMES),
    ]
    board = report.build([*made, waiting], "s")
    assert [column.short for column in board.environments] == [
        "ALFWorld seen",
        "Generated households",
    ]
    assert {figure.environment for figure in board.published} == {ALFWORLD}
    assert [row.rivals for row in board.rows] == [0, 0, 0]
    assert board.rows[-1].scores[0].environment == ALFWORLD


def test_the_small_shop_has_only_the_figures_that_were_measured_in_it(make_cell):
    cell = make_cell("random", SHOP, [1, 0], env_kwargs={"source": "products_1000"}, max_turns=15)
    board = report.build([cell], "s")
    assert {figure.source for figure in board.published} == {"webshop-rl"}
    assert {figure.environment for figure in board.published} == {board.environments[0].name}


def test_cells_of_earlier_tasks_are_marked_and_never_ranked_against_new_ones(make_cell):
    def earlier(name, values):
        return replace(make_cell(name, LINE, values), earlier_tasks="85e0d64")

    old = [earlier("a.py:A", [1, 1, 1]), earlier("b.py:B", [1, 1, 0])]
    board = report.build([*old, make_cell("a.py:A", LINE, [1, 0, 0])], "s")
    assert [(row.label, row.rank, row.rivals) for row in board.rows] == [
        ("a.py:A", 1, 0),
        ("a.py:A [earlier tasks]", None, 0),
        ("b.py:B [earlier tasks]", None, 0),
    ]
    assert (board.left_out, board.leads) == ((), ())
    assert "Never ranked against the other rows" in terminal(board)
    alone = report.build(old, "s")
    assert [(row.label, row.rank) for row in alone.rows] == [("a.py:A", 1), ("b.py:B", 1)]
    assert "release 85e0d64" in terminal(alone)


def test_r3l_says_in_its_name_when_the_expert_reflects(make_cell):
    made = [
        make_cell("r3l", env, [1, 0], model="tiny", train={"options": {"reflector": reflector}})
        for env, reflector in ((LINE, "expert"), (ZORK, "model"))
    ]
    labels = {row.label for row in report.build(made, "s").rows}
    assert labels == {"r3l (expert reflector) · tiny", "r3l · tiny"}


def test_a_label_says_where_the_model_chose_among_the_commands(make_cell):
    made = [
        make_cell("raft", LINE, [1, 0], model="mini"),
        make_cell("grpo", LINE, [1, 0], model="mini", train={"choose": True}),
        make_cell("grpo", ZORK, [1, 0], model="mini"),
        make_cell("zeroshot", LINE, [1, 0], model="mini", agent_kwargs={"choose": True}),
    ]
    labels = {row.label for row in report.build(made, "s").rows}
    assert labels == {"grpo · mini [choose: NumberLine]", "zeroshot · mini [choose]", "raft · mini"}


def test_a_score_on_training_data_is_marked_in_every_form(make_cell):
    board = report.build([replace(make_cell("grpo", LINE, [1, 0]), on_training_data=True)], "s")
    for text in (terminal(board), report.to_markdown(board), report.to_html(board)):
        assert "% won, seen" in text
        assert "Seen in training: scored on tasks that were trained on" in text
    assert list(csv.DictReader(io.StringIO(report.as_csv(board))))[1]["on_training_data"] == "True"


def test_an_own_file_was_training_data_only_in_earlier_releases(make_cell):
    cell = make_cell("grpo", "pz/Math-v0", [1, 0], env_kwargs={"path": "qa.jsonl"})
    data = {"qa.jsonl": "ab"}
    cells = (replace(with_data(cell, data), earlier_tasks="85e0d64"), with_data(cell, data))
    flags = [report.build([one], "s").rows[0].scores[0].on_training_data for one in cells]
    assert flags == [True, False]


def test_csv_columns_keep_their_positions_and_both_files_have_the_format(make_cell):
    board = report.build([make_cell("random", LINE, [1, 0])], "s")
    assert report.as_csv(board).startswith(f"{FORMAT_1_COLUMNS}format_version,")
    assert json.loads(report.as_json(board))["format_version"] == FORMAT_VERSION


@pytest.mark.parametrize("name", ["=1+1.py:A", "+a.py:A", "-a.py:A", "@a.py:A", "\t=a.py:A"])
def test_no_csv_cell_is_a_formula(make_cell, name):
    text = report.as_csv(report.build([make_cell(name, LINE, [1, 0])], "s"))
    assert {line["label"] for line in csv.DictReader(io.StringIO(text))} == {f"'{name}"}


def test_users_text_stays_text_in_every_file_and_on_the_terminal(make_cell):
    odd = "\x1b[2J\x9b\u202e &lt; ~~x~~ $y$ [/bold] <b> 模型"
    made = [
        make_cell(f"_{odd}.py:A", LINE, [1, 0], agent_kwargs={"note": odd}),
        make_cell("b.py:B", LINE, [], status="not_run", reason=f"{odd}\ud800", command=odd),
    ]
    board = report.build(made, "s", odd)
    files = {
        name: data for name, data in report.files(board).items() if name[-3:] not in ("png", "pdf")
    }
    texts = {name: data.decode() for name, data in files.items()} | {"terminal": terminal(board)}
    assert json.loads(texts.pop("s.json"))["title"] == odd
    for name, text in texts.items():
        assert not set(text) & set("\x1b\x9b\u202e"), name
    assert texts["s.md"].startswith(
        r"# \\x1b\[2J\\x9b\\u202e &amp;lt; &#126;&#126;x&#126;&#126; &#36;y&#36; "
        r"\[/bold\] &lt;b> 模型"
    )
    assert "<b>" not in texts["s.html"]
    assert "<b> 模型" in "".join(ElementTree.fromstring(files["s-scores.svg"]).itertext())


def test_choosing_in_one_column_is_a_footnote_and_in_no_name(make_cell):
    made = [
        make_cell(name, env, [1, 0], model="mini", agent_kwargs={"choose": env == LINE})
        for name in ("grpo", "zeroshot")
        for env in (LINE, ZORK)
    ]
    board = report.build(made, "s")
    assert {row.label for row in board.rows} == {"grpo · mini", "zeroshot · mini"}
    top = report.to_markdown(board).partition("<summary>Protocol")[0]
    assert top.count("among the admissible commands (NumberLine)") == 1


def test_a_name_has_no_setting_that_differs_only_between_environments(make_cell):
    made = [
        make_cell("grpo", env, [1, 0], model="mini", train={"steps": steps, "learning_rate": rate})
        for env, steps in ((LINE, 8), (ZORK, 12))
        for rate in (0.1, 0.2)
    ]
    assert {row.label: len(row.scores) for row in report.build(made, "s").rows} == {
        "grpo · mini (learning_rate=0.1)": 2,
        "grpo · mini (learning_rate=0.2)": 2,
    }


def test_an_environment_that_no_run_has_chosen_is_a_column_and_changes_no_number(make_cell):
    made = [make_cell("a.py:A", env, [1, 0]) for env in (LINE, SHOP)]
    board = report.build(made, "s", unselected=[make_cell("a.py:A", ZORK, []).spec])
    assert board.rows[0].macro == report.build(made, "s").rows[0].macro
    for text in (terminal(board), report.to_markdown(board), report.to_html(board)):
        assert "Zork1" in text
        assert "not run" in text
