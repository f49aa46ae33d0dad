"""A matrix's written answer: its figures follow the results, and a false one is not shown."""

from __future__ import annotations

import pytest

import pz_bench
from pz_bench import report, store
from pz_bench.report.prose import footnotes

LINE = "pz/NumberLine-v0"


@pytest.fixture
def build(make_cell):
    plans = {"grpo": (30, 3), "raft": (29, 3), "dapo": (38, 1), "zeroshot": (10, 1)}
    cells = [
        make_cell(name, LINE, [1] * wins + [0] * (40 - wins), seed=seed, model="mini")
        for name, (wins, seeds) in plans.items()
        for seed in range(seeds)
    ]
    return lambda answer: report.build(cells, "s", question="Does it learn?", answer=answer)


@pytest.mark.parametrize(
    ("figure", "text"),
    [
        ("grpo @ NumberLine", "75.0"),
        ("grpo won @ mean", "75.0"),
        ("grpo | zeroshot @ NumberLine", "25.0 to 75.0"),
        ("grpo ~ raft @ NumberLine", "72.5 to 75.0"),
        ("grpo > zeroshot @ NumberLine", "50.0 [33.8, 66.2]"),
        ("raft - grpo @ NumberLine", "−2.5 [−7.6, +2.6]"),
    ],
)
def test_figures_are_filled_in(build, figure, text):
    page = report.to_markdown(build(f"It has {{{figure}}}."))
    assert page.startswith(f"# s\n\n**Does it learn?**\n\nIt has {text}.\n\n|")


@pytest.mark.parametrize(
    ("figure", "problem"),
    [
        ("grpo > raft @ NumberLine", "is not clearly ahead"),
        ("grpo ~ zeroshot @ NumberLine", "clearly differ"),
        ("dapo > zeroshot @ NumberLine", "Add 2 training seeds"),
        ("gpro @ NumberLine", "no row `gpro`"),
        ("grpo @ NumberLime", "Did you mean `NumberLine`"),
        ("grpo", "{ROW @ COLUMN}"),
    ],
)
def test_an_answer_that_the_results_do_not_bear_out_gives_way(build, figure, problem):
    board = build(f"Surely {{{figure}}}.")
    assert problem in footnotes.warnings(board)[0]
    assert "Surely" not in report.to_markdown(board)


def test_a_store_keeps_question_and_answer(tmp_path):
    suite = store.Suite("s", question="Why?", answer="{a @ b}")
    store.write_suite(tmp_path, suite)
    assert store.read_suite(tmp_path, "s") == suite


@pytest.mark.slow
def test_page_finds_other_data_by_its_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "math").mkdir()
    (tmp_path / "math/aime25.jsonl").write_text('{"problem": "1 + 1?", "answer": "2"}\n')
    monkeypatch.setenv("PZ_DATA", str(tmp_path))
    rows = [{"algorithms": ["expert"], "environments": ["pz/AIME25-v0"], "episodes": 1}]
    page = {"question": "How many?", "answer": "{expert @ AIME25} %."}
    tables = [{"title": "Math", "columns": ["AIME25"]}]
    board = pz_bench.run({"name": "m", "rows": rows, "tables": tables, **page}, jobs=1).board
    assert board.answer.startswith("100.0 %. AIME25: Not recognised")
    assert len(board.parts) == 1
