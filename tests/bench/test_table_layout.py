"""A matrix's tables: stand-ins under a label, notes of columns, and the sizes of trainings."""

import csv
import io
from dataclasses import replace

import pytest
from rich.console import Console

from pz_bench import report
from pz_bench.layout import TableLayout
from pz_bench.matrix import load_matrix
from pz_bench.matrix.selection import Selection
from pz_bench.matrix.suites import update_suite
from pz_bench.report.render.html import to_html
from pz_bench.report.render.latex import to_latex
from pz_bench.report.render.markdown import to_markdown

LINE = "pz/NumberLine-v0"
HEADING = "ALFWorld (Generated households)"
TABLE = TableLayout(title="T", columns=["ALFWorld"], column_notes={"ALFWorld": "Seen games"})


def first_screen(board):
    return to_markdown(board).partition("<details>")[0]


def to_terminal(board):
    console = Console(file=io.StringIO(), width=200)
    console.print(report.render_terminal(board))
    return console.file.getvalue()


@pytest.fixture
def generated(make_cell):
    cell = make_cell("a.py:A", "pz/ALFWorld-v0", [1, 0], env_kwargs={"source": "generated"})
    return replace(cell, column_label="ALFWorld")


@pytest.fixture
def real(make_cell):
    cell = make_cell("b.py:B", "pz/ALFWorld-v0", [1, 1])
    data = {"games_valid_seen.tar.xz": "ab"}
    return replace(cell, column_label="ALFWorld", identity={"data": data})


@pytest.mark.parametrize(
    "render", [to_markdown, to_latex, to_terminal, pytest.param(to_html, marks=pytest.mark.slow)]
)
def test_stand_in_is_named_and_lacks_its_benchmarks_note(render, generated, real):
    assert "Seen games" in render(report.build([real], "s", tables=[TABLE]))
    page = render(report.build([generated], "s", tables=[TABLE]))
    assert HEADING in page
    assert "Seen games" not in page


def test_label_selects_the_benchmark_and_its_stand_in(generated, real):
    answer = "{b.py:B @ ALFWorld} and {a.py:A @ ALFWorld}."
    board = report.build([generated, real], "s", tables=[TABLE], answer=answer)
    assert [board.column_keys[name] for name in board.parts[0].columns] == ["ALFWorld", HEADING]
    assert board.answer.startswith("100.0 and 50.0. ALFWorld: Households that pz generates")


def test_csv_keeps_the_label_of_a_stand_in(generated):
    *_, line = csv.DictReader(io.StringIO(report.as_csv(report.build([generated], "s"))))
    assert line["column"] == "ALFWorld"
    assert "pz generates" in line["stand_in"]


def test_training_totals_are_means_over_seeds(make_cell):
    grpo = [make_cell("grpo", LINE, [1, 0], model="tiny", seed=seed) for seed in (0, 1)]
    unizero = make_cell("unizero", LINE, [1, 0])
    steps = [{"step": n, "reward": 0, "episodes": 10, "sampled_tokens": 6000} for n in (1, 2, 3)]
    totals = [{"step": n, "reward": 0, "episodes": 7 * n} for n in (1, 2)]
    training = {grpo[0].id: steps, grpo[1].id: steps[:1], unizero.id: totals}
    table = TableLayout(title="T", columns=[LINE], training=True)
    board = report.build([*grpo, unizero], "s", training=training, tables=[table])
    scores = [row.scores[0] for row in board.rows]
    assert {(s.training_episodes, s.training_tokens) for s in scores} == {(20, 12000), (14, None)}
    for render in (to_markdown, to_latex):
        assert "20 episodes, 12k tokens" in render(board)
    assert "12k" not in first_screen(board)


def test_folded_table_and_omitted_row_leave_the_first_screen(make_cell):
    cells = [make_cell(f"a.py:{name}", LINE, [1, 0]) for name in ("Main", "Side")]
    tables = [
        TableLayout(title="First", columns=[LINE], omit_rows=["Side"], folded=True),
        TableLayout(title="Second", columns=[LINE], folded=True),
    ]
    board = report.build(cells, "s", tables=tables, answer="None.")
    for text in (first_screen(board), to_terminal(board)):
        assert "Main" in text
        assert "Side" not in text
    for render in (to_markdown, report.to_html_table):
        assert "Side" in render(board).partition("<summary>Second")[2].partition("</details>")[0]


def test_display_names_change_pages_but_not_the_csv(real):
    names = {"b.py:B": "Ours", "ALFWorld": "Easy rooms"}
    board = report.build([real], "s", tables=[TABLE], display_names=names)
    assert "| Ours |" in first_screen(board)
    assert "- Easy rooms: Seen games" in first_screen(board)
    assert report.as_csv(board) == report.as_csv(report.build([real], "s"))


def test_display_name_skips_a_stand_in_and_a_taken_name(generated, real):
    names = {"a.py:A": "B", "ALFWorld": "Seen", "ALFWord": "Typo"}
    board = report.build([generated, real], "s", display_names=names)
    assert {*board.row_names.values(), *board.short_names.values()} == {"A", "B", "Seen", HEADING}
    assert "Did you mean `ALFWorld`" in board.warnings[0].text


def test_display_names_reach_the_store(tmp_path):
    row = {"algorithms": ["random"], "environments": [LINE], "episodes": 1}
    matrix = {"name": "s", "rows": [row], "display_names": {"random": "chance"}}
    selection = Selection(load_matrix(matrix))
    jobs = selection.plan_jobs(tmp_path, selection.cells, False, ())
    update_suite(tmp_path, load_matrix(matrix), jobs, (), by_hand=False)
    assert report.load(tmp_path, "s").row_names == {"random": "chance"}


@pytest.mark.parametrize("second", ["mini", "mini-countdown"])
def test_heading_names_the_model_of_a_labelled_row(make_cell, second):
    models = {LINE: "mini", "pz/Countdown-v0": second}
    cells = [make_cell("zeroshot", env, [1, 0], model=model) for env, model in models.items()]
    board = report.build([replace(cell, row_label="ours") for cell in cells], "s")
    assert f"Countdown<br><sub>% solved<br>{second}</sub>" in first_screen(board)


def test_heading_names_no_model_over_rows_with_two(make_cell):
    models = {"grpo": "mini", "raft": "mini", "opmd": "mini-math"}
    cells = [
        replace(make_cell(algorithm, LINE, [1, 0], model=model), row_label=algorithm)
        for algorithm, model in models.items()
    ]
    assert "mini" not in first_screen(report.build(cells, "s"))


def test_protocol_says_that_a_prior_alone_writes_freely(make_cell):
    alone = make_cell("priorzero", LINE, [1, 0], agent_kwargs={"mode": "zeroshot"})
    chooser = make_cell("grpo", LINE, [1, 0], model="mini", agent_kwargs={"choose": True})
    assert "written freely" in to_markdown(report.build([alone, chooser], "s"))


def test_omitted_rows_take_their_columns_along(make_cell):
    cells = [make_cell("random", LINE, [1, 0]), make_cell("expert", "pz/Countdown-v0", [1, 0])]
    table = TableLayout(title="T", columns=["*"], omit_rows=["expert"])
    assert report.build(cells, "s", tables=[table]).parts[0].columns == (LINE,)


def test_terminal_folds_the_details_of_a_titled_table(make_cell):
    metrics = {"last": {"collector_iter/searched_mean": 0.84}}
    cell = replace(make_cell("planner", LINE, [1, 0]), train_metrics=metrics)
    board = report.build([cell], "s", tables=[TableLayout(title="Line", columns=[LINE])])
    texts = []
    for details in (False, True):
        console = Console(width=80, record=True, file=io.StringIO())
        console.print(report.render_terminal(board, details=details))
        texts.append(console.export_text())
    assert "searched" not in texts[0].lower()
    assert "84 % searched" in texts[1]


def test_page_has_all_warnings_and_no_training_log(make_cell):
    agent = replace(make_cell("a.py:A", LINE, [1, 0]), warnings=("one", "two", "three", "fourth"))
    trained = replace(make_cell("grpo", LINE, [1, 0], model="tiny"), warnings=("slow step",))
    board = report.build([agent, trained], "s")
    notes, _, warnings = to_markdown(board).partition("Warnings (4)")
    assert "fourth" in warnings
    assert "three" in warnings
    assert "slow step" not in notes + warnings
    assert "slow step" in report.as_json(board)
