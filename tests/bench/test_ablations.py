"""An ablation by a protocol: its arms' names and colours, and what its LaTeX says."""

import itertools
from dataclasses import replace

import pytest

from pz_bench import report
from pz_bench.layout import TableLayout
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.protocols import describe_leaderboard
from pz_bench.report.content.names import find_rows, label_rows
from pz_bench.report.plots import canvas
from pz_bench.report.plots.curves import training_figure
from pz_bench.report.render.latex import escape

LINE = "pz/NumberLine-v0"
SOURCE = {"url": "file:///absent/prompt.txt", "sha256": "0" * 64, "optional": True}
MATRIX = {
    "leaderboard": {"source": "A paper", "measure": "success", "departures": ["Other dice."]},
    "published": [{"system": "Theirs", "source": "Table 1", "scores": {"NumberLine": 40}}],
    "rows": [
        {
            "algorithms": ["grpo"],
            "models": ["tiny"],
            "environments": [LINE],
            "episodes": 4,
            "train": {"options": {"entropy_coef": 0.001}},
            "protocol": {"training": True, "prompt": {"sources": {"original": SOURCE}}},
        }
    ],
}


@pytest.fixture
def measure(make_cell):
    """Return the cell that the matrix has with these overrides, as if it had been played."""

    def measure(*overrides, **facts):
        [spec] = expand(load_matrix(MATRIX, overrides))
        played = make_cell("grpo", LINE, [1, 0, 0, 0])
        return replace(played, spec=spec, id=" ".join(overrides), **facts)

    return measure


@pytest.fixture
def arms(measure):
    values = itertools.product((0, 0.1), ("group", "none"))
    return [measure(f"train.options={{beta: {beta}, scale: {scale}}}") for beta, scale in values]


def build(cells, **page):
    matrix = load_matrix(MATRIX)
    reference = describe_leaderboard(matrix)
    return report.build(cells, "s", reference=reference, published=matrix.published, **page)


def test_arms_are_named_by_the_options_that_differ(arms):
    board = build(arms)
    assert sorted(row.name for row in board.rows) == [
        "grpo (beta=0, scale=group)",
        "grpo (beta=0, scale=none)",
        "grpo (beta=0.1, scale=group)",
        "grpo (beta=0.1, scale=none)",
    ]
    for page in (report.to_markdown(board), report.to_latex(board)):
        assert "entropy" not in page
    assert "entropy" not in " ".join(row.label for row in board.rows)
    assert report.as_csv(board).count(",Overall,ranked,") == 4


def test_arm_is_found_by_its_name_and_by_its_label(arms):
    rows = dict(label_rows(arms))
    [label] = find_rows(rows, "grpo (beta=0.1, scale=none)")
    assert rows[label] == arms[3:]
    assert find_rows(rows, label) == [label]
    assert not find_rows(rows, "raft (beta=0.1, scale=none)")


def test_arms_have_their_own_colours(arms, make_cell):
    rival = make_cell("r3l", LINE, [1, 0], model="tiny")
    assert len(set(canvas.colours(report.build([*arms, rival], "s")).values())) == 5


@pytest.mark.parametrize(
    ("shares", "ends"), [((0.6, 0.9), (60, 90)), ((0.0, 0.02), (0, 20)), ((0.98, 1.0), (80, 100))]
)
def test_axis_fits_the_curves(arms, shares, ends):
    steps = [{"step": n, "success": share} for n, share in enumerate(shares, start=1)]
    board = report.build(arms, "s", training={cell.id: steps for cell in arms})
    [axes] = training_figure(board, [board.environments[0].name]).axes
    assert axes.get_ylim() == pytest.approx(ends, abs=2)


@pytest.mark.parametrize("overrides", [(), ("max_turns=2",)], ids=["compared", "not compared"])
def test_latex_has_the_pages_departures_and_caveats(measure, make_cell, overrides):
    warned = make_cell("zeroshot", LINE, [0] * 4, model="tiny")
    failed = make_cell("react", LINE, [], model="tiny", status="not_run", reason="No key")
    board = build([measure(*overrides), replace(warned, warnings=("It was odd.",)), failed])
    caveats = ["Other dice.", "own wording", "It was odd", "No key"]
    caveats += ["max_turns=2 are not compared"] if overrides else ["Unlike the protocol"]
    for caveat in caveats:
        assert caveat.replace("_", r"\_") in report.to_markdown(board)
        assert escape(caveat) in report.to_latex(board)


def test_own_wording_is_named_without_a_leaderboard(measure):
    board = report.build([measure()], "s")
    assert "own wording" in report.to_markdown(board)
    assert "own wording" in report.to_latex(board)


def test_own_agent_is_a_difference_from_the_protocol(measure):
    [table] = build([measure("train.agent=react")]).standings.tables
    assert 'train.agent="react"' in next(row for row in table.placings if not row.source).changes


def test_latex_table_has_a_caption_and_no_costs(make_cell):
    cells = [make_cell("grpo", LINE, [1, 0], model="tiny", seed=seed) for seed in (0, 1)]
    steps = {cell.id: [{"step": 1, "success": 0.5, "episodes": 8}] for cell in cells}
    layout = TableLayout(title="Main", columns=["*"], training=True)
    text = report.to_latex(report.build(cells, "s", training=steps, tables=[layout]))
    _, main, whole, costs = text.split(r"\begin{table}")
    assert r"\caption{Main. Success rate on NumberLine, as a mean over 2 seeds.}" in main
    assert r"\caption{Success rate on NumberLine" in whole
    assert ["8 episodes" in table for table in (main, whole, costs)] == [False, False, True]


def test_latex_has_a_search_in_its_table_of_costs(make_cell):
    metrics = {"last": {"collector_iter/searched_mean": 0.84}}
    cell = replace(make_cell("planner", LINE, [1, 0]), train_metrics=metrics)
    _, scores, costs = report.to_latex(report.build([cell], "s")).split(r"\begin{table}")
    assert ["searched" in table.lower() for table in (scores, costs)] == [False, True]


def test_caption_does_not_repeat_its_environment(make_cell):
    board = report.build([make_cell("random", LINE, [1, 0])], "s", title="NumberLine")
    assert r"\caption{Success rate on NumberLine.}" in report.to_latex(board)
