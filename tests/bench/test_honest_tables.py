"""What a table may claim: any reward, gains over the best baseline, one code, and its layout."""

import random
import re
from dataclasses import replace

import pytest
from rich.console import Console

from pz_agents.rollout.evaluation import Evaluation
from pz_bench import report, scores, store
from pz_bench.claims import Claim
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.report.content.headline import first_tables, headline
from pz_bench.report.prose import findings, footnotes
from pz_bench.scores.instances import clusters_of
from pz_envs.seeding import derive_seed

OWN = "./casino.py:Casino"
LINE, POINTS = "pz/NumberLine-v0", "pz/EZPoints-v0"


@pytest.fixture
def paid(make_cell):
    """Return what makes a cell of a user's game from its returns; None is a failed episode."""

    def make(name, returns, *, most=1.0, scores=None, **spec):
        cell = make_cell(f"a.py:{name}", OWN, [0] * len(returns), **spec)
        episodes = (
            replace(
                episode,
                reward=reward or 0.0,
                score=score or 0.0,
                max_score=most,
                score_norm=min(max(score or 0.0, 0.0), most),
                status="failed" if reward is None else "ok",
            )
            for episode, reward, score in zip(
                cell.episodes, returns, scores or returns, strict=True
            )
        )
        return replace(cell, episodes=tuple(episodes))

    return make


def texts(table):
    return [[cell.text.partition(" [")[0] for cell in row] for row in table.rows]


@pytest.mark.parametrize(
    ("first", "second", "options", "shown"),
    [
        ([-2, -4] * 20, [-30, -20] * 20, {}, ["−3.0", "−25.0"]),
        ([0] * 40, [1, -2, -2, -2] * 10, {}, ["0.00", "−1.25"]),
        ([300, 500] * 20, [100, 120] * 20, {}, ["400.0", "110.0"]),
        ([7, 9] * 20, [1, 3] * 20, {"most": 0.0}, ["8.00", "2.00"]),
        ([7, 9] * 20, [1, 3] * 20, {"scores": [0] * 40}, ["8.00", "2.00"]),
    ],
    ids=["costs", "a losing bet", "above the maximum", "no maximum", "no score"],
)
def test_rows_are_ranked_by_return_where_the_score_hides_it(paid, first, second, options, shown):
    cells = [paid("Good", first, **options), paid("Bad", second, **options)]
    board = report.build(cells, "s", answer="{a.py:Good @ Casino}")
    assert texts(headline(board)) == [["1", "Good", shown[0]], ["2", "Bad", shown[1]]]
    assert board.answer == shown[0]
    assert re.fullmatch(
        r"Good leads Bad on Casino by \+[\d.]+( \[.*\])?\.", *findings.findings(board)
    )


def test_a_failed_episode_counts_as_the_lowest_return(paid):
    board = report.build([paid("Fails", [None, -1.0]), paid("Pays", [-5.0, -5.0])], "s")
    assert {row.name: row.scores[0].reward for row in board.rows} == {"Fails": -3.0, "Pays": -5.0}


def test_a_return_is_shown_where_equal_scores_hide_it(paid):
    won = {"scores": [1] * 4}
    cells = [paid("Fast", [-3] * 4, **won), paid("Slow", [-9] * 4, **won), paid("Lost", [0] * 4)]
    notes = {row[1].text: row[2].note for row in headline(report.build(cells, "s")).rows}
    assert notes == {"Fast": "return −3", "Slow": "return −9", "Lost": ""}


@pytest.mark.parametrize("most", [0.0, 1.0], ids=["no maximum", "maximum left unset"])
def test_a_constant_added_to_every_return_changes_no_rank(paid, most):
    stream, seen = random.Random(0), set()
    for _ in range(4):
        means = {name: stream.choice([0.0, 0.3, 2.0]) for name in "ABCD"}
        returns = {name: [stream.gauss(mean, 1) for _ in range(30)] for name, mean in means.items()}
        ranks = set()
        for shift in (0.0, -100.0, 2.5):
            cells = [paid(n, [r + shift for r in own], most=most) for n, own in returns.items()]
            ranks.add(tuple((row.name, row.rank) for row in report.build(cells, "s").rows))
        assert len(ranks) == 1
        seen |= {rank for _, rank in ranks.pop()}
    assert len(seen) > 1


@pytest.fixture
def play(make_cell):
    """Return what makes three seeds of a row that wins so many of 60 tasks."""

    def make(algorithm, wins, env=LINE, **changes):
        model = None if algorithm in ("random", "planner") else "mini"
        values = [1] * wins + [0] * (60 - wins)
        cells = (make_cell(algorithm, env, values, seed=seed, model=model) for seed in range(3))
        return [replace(cell, **changes) for cell in cells]

    return make


@pytest.mark.parametrize(
    ("start", "chance", "shuffled", "words"),
    [(30, 6, 12, "its start"), (6, 30, 12, "random play"), (6, 12, 30, "shuffled rewards")],
)
def test_a_gain_is_quoted_over_the_best_baseline(play, start, chance, shuffled, words):
    rows = {"grpo": 54, "zeroshot": start, "random": chance, "grpo-shuffled": shuffled}
    cells = [cell for row in rows.items() for cell in play(*row)]
    board = report.build(cells, "s", answer="{grpo > baselines @ NumberLine}")
    assert board.answer.startswith("40.0 [")
    assert board.answer.endswith(words)


def test_a_gain_over_the_start_alone_is_no_finding(play):
    cells = [*play("grpo", 30), *play("zeroshot", 6), *play("random", 31)]
    board = report.build(cells, "s", answer="{grpo > baselines @ NumberLine}")
    assert "random" in board.answer_problem
    assert "No trained model is clearly ahead of random play" in findings.findings(board)[-1]


@pytest.mark.parametrize(("code", "is_marked"), [("new", False), ("old", True)])
def test_a_claim_on_rows_of_different_code_is_marked(play, code, is_marked):
    cells = [
        *play("grpo", 54, code=("new",), release="0.4.0"),
        *play("zeroshot", 20, code=(code,), release="0.3.0"),
        *play("random", 6, code=("older",)),
    ]
    answer = "{grpo > zeroshot @ NumberLine}, {grpo > random @ NumberLine}"
    board = report.build(cells, "s", answer=answer, claims=[Claim(row="grpo", against="zeroshot")])
    assert board.answer.count(" (other code)") == is_marked
    assert board.replications[0].final.same_code != is_marked
    assert any("0.3.0, 0.4.0" in text for text in footnotes.warnings(board)) == is_marked


def test_a_model_alone_shows_no_search(make_cell):
    metrics = {"last": {"collector_iter/searched_mean": 0.5}}
    cell = make_cell("priorzero", LINE, [1, 0], agent_kwargs={"mode": "zeroshot"})
    assert (
        report.build([replace(cell, train_metrics=metrics)], "s").rows[0].scores[0].searched is None
    )


def test_taught_model_hides_its_teachers_search(make_cell):
    metrics = {"last": {"collector_iter/searched_mean": 1.0, "teaching/tokens": 900.0}}
    cell = replace(make_cell("priorzero", LINE, [1, 0]), train_metrics=metrics)
    assert report.build([cell], "s").rows[0].scores[0].searched is None


def test_a_planner_shows_how_often_it_searched(play):
    def searching(env, share):
        metrics = {"last": {"collector_iter/searched_mean": share}}
        return play("planner", 50, env, train_metrics=metrics)

    board = report.build([*searching(LINE, 0.84), *searching(POINTS, 0.0), *play("grpo", 9)], "s")
    notes = {cell.note for row in headline(board).rows for cell in row}
    assert notes == {"", "84 % searched", "no search"}
    assert "mini" not in headline(board).headers[1].text  # the planner has no model


@pytest.mark.parametrize(
    ("arguments", "is_seen"),
    [
        ({"size": 5, "split_by": "position"}, True),
        ({"size": 5}, False),
        ({"size": 9, "split_by": "position"}, False),
    ],
)
def test_small_sokoban_levels_split_by_position_are_training_data(make_cell, arguments, is_seen):
    cells = [
        make_cell(name, "pz/Sokoban-v0", [1, 0], env_kwargs=arguments)
        for name in ("planner", "random")
    ]
    marks = [row.scores[0].on_training_data for row in report.build(cells, "s").rows]
    assert marks == [is_seen, False]


TABLES = (
    TableLayout(title="Lines", columns=("Number*",), note="Ours."),
    TableLayout(title="Cards", columns=("EZPoints",), rows=("grpo", "raft")),
)
PUBLISHED = (PublishedRow(system="Theirs", source="A paper", scores={"EZPoints": 52.5}),)


def test_a_table_is_written_where_the_lead_is_over_other_columns_too(play):
    wins = {"grpo": 55, "raft": 20}
    cells = [cell for env in (LINE, POINTS) for row in wins.items() for cell in play(*row, env)]
    board = report.build(cells, "s", tables=TABLES)
    assert len(board.leads[0].environments) == 2
    assert "Cards" in report.to_latex(board)


def test_each_of_a_matrix_s_tables_has_its_own_rows_and_ranks(play):
    wins = {LINE: {"grpo": 55, "raft": 54, "dapo": 20}, POINTS: {"grpo": 6, "raft": 48, "rloo": 60}}
    cells = [cell for env in wins for row in wins[env].items() for cell in play(*row, env)]
    board = report.build(cells, "s", tables=TABLES, published=PUBLISHED, answer="{raft @ Cards}")
    lines, cards = (texts(section.table) for section in first_tables(board))
    assert lines == [
        ["1 (tie)", "grpo", "91.7"],
        ["1 (tie)", "raft", "90.0"],
        ["2", "dapo", "33.3"],
    ]
    assert cards == [["1", "raft", "80.0"], ["2", "grpo", "10.0"], ["published", "Theirs", "52.5"]]
    assert board.answer == "80.0"
    console = Console(record=True, quiet=False, width=100)
    console.print(report.render_terminal(board))
    pages = report.to_markdown(board), report.to_html_table(board), report.to_latex(board)
    for page in (*pages, console.export_text()):
        assert all(word in page for word in ("Lines", "Ours.", "Cards", "Theirs"))
    assert all("A paper" in page for page in pages)


def test_a_column_that_the_layout_misspells_is_named(play):
    board = report.build(play("grpo", 9), "s", tables=[TableLayout(title="T", columns=("Lime",))])
    assert "`Lime`" in footnotes.warnings(board)[0]
    assert [section.title for section in first_tables(board)] == [""]


def test_a_store_keeps_the_layout(tmp_path):
    suite = store.Suite("s", tables=TABLES, published=PUBLISHED)
    store.write_suite(tmp_path, suite)
    assert store.read_suite(tmp_path, "s") == suite


def test_tasks_named_by_their_seed_in_0_4_are_compared_with_those_named_by_text(make_cell):
    def cell(player, name):
        made = make_cell(f"a.py:{player}", OWN, [0, 1, 1])
        episodes = (replace(e, task_id=name(e.env_seed)) for e in made.episodes)
        return replace(made, episodes=tuple(episodes))

    old = cell("Old", lambda seed: str(derive_seed("gymnasium", seed)))
    new = cell("New", "text {}".format)
    assert scores.compare([old], [new], "score_norm").difference == 0
    assert scores.compare([cell("Other", str)], [new], "score_norm") is None


def test_repeated_task_counts_although_its_first_episode_is_not_scored(make_cell):
    cell = make_cell("random", "pz/NumberLine-v0", [0, 1, 1])
    first, *rest = (replace(e, task_id=task) for e, task in zip(cell.episodes, "aba", strict=True))
    cell = replace(cell, episodes=(replace(first, status="failed", failure="filtered"), *rest))
    assert clusters_of([cell]) == ["pz/NumberLine-v0 b", "pz/NumberLine-v0 a"]
    by_task = replace(cell, evaluation=Evaluation(env=LINE, mean="tasks"))
    assert clusters_of([by_task]) == ["pz/NumberLine-v0 a", "pz/NumberLine-v0 b"]
