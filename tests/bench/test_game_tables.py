"""A table of games: names by preset, points, intervals over seeds, curves, published scores."""

from __future__ import annotations

from dataclasses import replace

import pytest
import scipy.stats

from pz_bench import report, scores
from pz_bench.cell import CellSpec
from pz_bench.layout import TableLayout
from pz_bench.report.content import game_tables
from pz_bench.report.content.headline import headline
from pz_bench.report.prose import findings
from pz_envs import catalog

DETECTIVE, ZORK, PENTARI, ACORN = (
    f"pz/{game}-v0" for game in ("Detective", "Zork1", "Pentari", "Acorncourt")
)
MOST = {DETECTIVE: 360, ZORK: 350, PENTARI: 70, ACORN: 30}
FRONTIER, QUICK = {"preset": "frontier"}, {"preset": "quick"}
SMOLLM2 = FRONTIER | {"language": {"model": "smollm2"}}


@pytest.fixture
def play(make_cell):
    """Return ``play(algorithm, train, {game: points of each seed})``: cells of equal episodes."""

    def cells(algorithm, train, games, episodes=5, **env_kwargs):
        made = []
        for game, seeds in games.items():
            for seed, points in enumerate(seeds):
                values = [points / MOST.get(game, 100)] * episodes
                cell = make_cell(
                    algorithm,
                    game,
                    values,
                    seed=seed,
                    most=MOST.get(game, 100),
                    train=train,
                    env_kwargs=env_kwargs,
                )
                played = tuple(replace(episode, task_id=game) for episode in cell.episodes)
                made.append(replace(cell, episodes=played, id=f"{cell.id} {train} {env_kwargs}"))
        return made

    return cells


def everywhere(detective, zork=(30, 35, 40)):
    return {DETECTIVE: detective, ZORK: zork, PENTARI: (20, 25, 30), ACORN: (10, 10, 10)}


@pytest.fixture
def board(play):
    cells = [
        *play("unizero", QUICK, everywhere((100, 110, 120))),
        *play("unizero", FRONTIER, everywhere((280, 290, 300))),
        *play("priorzero", FRONTIER, everywhere((290, 310, 300))),
        *play("priorzero", SMOLLM2, {DETECTIVE: [350], ZORK: [60]}),
        *play("random", {}, everywhere((20, 30, 40), (0, 0, 0))),
    ]
    return report.build(cells, "games")


def shown(table, row):
    return {head.text: cell.text for head, cell in zip(table.headers, table.rows[row], strict=True)}


def test_rows_are_named_by_preset_and_prior_and_a_lucky_row_has_no_rank(board):
    assert [(row.label, row.rank) for row in board.rows] == [
        ("frontier with prior", 1),
        ("frontier", 1),
        ("unizero", 3),
        ("frontier · smollm2", None),
        ("random", None),
    ]
    table = headline(board)
    assert shown(table, 3)["Detective"] == "350.0"
    assert table.rows[3][0].text == "few seeds"
    assert shown(table, 3)["Macro mean"] == ""
    assert not any(cell.strong for cell in table.rows[3])
    assert "A score of under 3 training seeds" in report.to_markdown(board)


def test_cells_have_game_points_with_students_interval_over_seeds(board):
    # 280, 290, 300: a standard error of 10 / sqrt(3), times t(2) = 4.303
    row = shown(headline(board), 1)
    assert (row["Detective"], row["Acorncourt"]) == ("290.0 [265, 315]", "10.0")
    mean = (290 / 360 + 35 / 350 + 25 / 70 + 10 / 30) / 4
    assert row["Macro mean"].startswith(f"{100 * mean:.1f} [")


def test_repeating_a_game_does_not_narrow_a_trained_rows_interval(play):
    def interval(episodes):
        cells = play("unizero", QUICK, {DETECTIVE: (100, 130, 190)}, episodes)
        (score,) = report.build(cells, "s").rows[0].scores
        return score.low, score.high

    assert interval(1) == interval(40)


def test_seeds_in_one_game_are_compared_by_welchs_test(play):
    cells = play("unizero", FRONTIER, {DETECTIVE: (280, 290, 300)})
    cells += play("priorzero", FRONTIER, {DETECTIVE: (290, 310, 300)})
    cells += play("priorzero", SMOLLM2, {DETECTIVE: (350,)})
    (ours,) = report.build(cells, "s").rank_comparisons
    welch = scipy.stats.ttest_ind([290, 310, 300], [280, 290, 300], equal_var=False)
    assert ours.p == pytest.approx(welch.pvalue, abs=1e-6)
    assert 360 * ours.low == pytest.approx(welch.confidence_interval().low, abs=1e-3)
    lucky = scores.compare(cells[-1:], cells[:3], "score_norm")
    assert (lucky.low, lucky.is_tested, lucky.stands_out) == (None, False, False)


def test_curves_show_evaluations_by_environment_steps_and_end_with_the_tables_score(play):
    cells = play("unizero", FRONTIER, {DETECTIVE: (200, 300)})

    def steps(*lines):
        return [
            {"step": n, "reward": 1.0, "env_steps": at, "evaluator_step/reward_mean": points}
            for n, (at, points) in enumerate(lines)
        ]

    training = {
        cells[0].id: steps((100, 0), (300, 100), (400, 150)),
        cells[1].id: steps((200, 80), (420, 250)),
    }
    board = report.build(cells, "s", training=training)
    (curve,) = board.held_out_curves
    assert curve.env_steps == (200, 300, 400, 420)
    assert (curve.low, curve.high) == ((50, 100, 200, 200), (80, 180, 280, 300))
    assert curve.values[-1] == board.rows[0].scores[0].score == 250
    assert ">environment steps<" in report.to_html(board)


def test_published_scores_stand_only_beside_games_with_a_fixed_seed(play, board):
    assert board.published_methods == board.published == ()
    free = play("unizero", FRONTIER, {ZORK: (30, 35, 40)})
    fixed = play("unizero", FRONTIER, {ZORK: (60, 60, 60)}, fixed_seed=True, isolated=False)
    both = report.build([*free, *fixed], "s")
    ours = shown(game_tables.published_section(both).table, 0)
    assert (ours["Zork1 (fixed_seed=true)"], "Zork1" in ours) == ("60.0", False)
    assert {figure.environment for figure in both.published} == {both.environments[1].name}


def test_lead_with_one_seed_in_one_game_is_not_called_a_tie(play):
    cells = play("unizero", FRONTIER, {ZORK: (280,)}) + play("graph", {}, {ZORK: (60,)})
    assert findings.findings(report.build(cells, "s"))[0] == (
        "frontier has more than graph on Zork1; one seed gives no test."
    )


def test_the_page_says_where_the_lists_come_from(play):
    cells = play("unizero", FRONTIER, {ZORK: (40, 45, 50)}, admissible_mode="survey")
    cells += play("graph", {}, {ZORK: (35, 45, 50)}, admissible_mode="survey")
    board = report.build(cells, "s")
    assert findings.findings(board) == ["frontier is not clearly ahead of graph on Zork1."]
    assert "The lists of commands draw on each game's walkthrough." in report.to_markdown(board)


def test_published_scores_have_their_budgets_and_handicaps(play):
    cells = play("priorzero", FRONTIER, everywhere((290, 310, 300)), fixed_seed=True)
    board = report.build(cells, "games")
    table = game_tables.published_section(board).table
    rows = {row[0].text: shown(table, index) for index, row in enumerate(table.rows)}
    assert rows["This table: frontier with prior"]["Detective"] == "300.0"
    assert {row["Turns"] for row in rows.values()} == {"100"}
    table = game_tables.other_methods_table(board)
    rows |= {row[0].text: shown(table, index) for index, row in enumerate(table.rows)}
    xtx = [rows["XTX"][head] for head in ("Steps", "Zork1", "Detective", "Handicaps", "Read")]
    assert xtx == ["800,000", "103.4", "–", "lists*, look, seed", "second-hand"]
    assert rows["MC-DML (GPT-3.5)"]["Handicaps"].endswith("snapshots")
    assert "NAIL (2020)" in {row[0].text for row in game_tables.other_methods_table(board).rows}


def test_the_first_table_ends_with_each_games_highest_published_score(play):
    board = report.build(play("unizero", FRONTIER, {ZORK: (1, 2, 3)}, fixed_seed=True), "s")
    best = max(board.published_methods, key=lambda method: max(method.points.values()))
    rank, name, cell = headline(board).rows[-1]
    assert (rank.text, name.text) == ("published", "highest published")
    assert (float(cell.text), cell.note.startswith(best.name)) == (*best.points.values(), True)
    assert "under other protocols" in report.to_markdown(board).partition("<details>")[0]


def test_more_than_nine_games_make_a_table_of_games_only_if_the_matrix_says_so(play):
    games = [row.id for row in catalog.rows() if row.family == "jericho"][:10]
    cells = play("unizero", FRONTIER, dict.fromkeys(games, (1, 2, 3)), fixed_seed=True)
    for is_said in (False, True):
        table = TableLayout(title="One", columns=games[:1], games=is_said)
        assert report.build(cells, "s", tables=[table]).in_points == is_said


def test_single_episodes_are_not_called_a_tie(play):
    cells = play("unizero", FRONTIER, {ZORK: [59]}, 1) + play("graph", {}, {ZORK: [0]}, 1)
    assert [row[0].text for row in headline(report.build(cells, "s")).rows] == ["untested"] * 2


def test_a_game_that_waits_for_one_prior_is_not_missing_for_another(play):
    cells = play("priorzero", FRONTIER, {DETECTIVE: [1]}) + play(
        "priorzero", SMOLLM2, {DETECTIVE: [2]}
    )
    waiting = CellSpec(algorithm="priorzero", env=ZORK, train=FRONTIER)
    table = headline(report.build(cells, "s", unselected=[waiting]))
    assert {row[1].text: row[-1].text for row in table.rows} == {
        "frontier with prior": "not run",
        "frontier · smollm2": "–",
    }


def test_a_row_with_pending_seeds_has_no_rank_and_is_not_compared(play):
    first, *others = play("priorzero", FRONTIER, {DETECTIVE: (360, 360, 360)})
    pending = [replace(cell, status="not_run", episodes=(), identity={}) for cell in others]
    cells = [first, *pending, *play("unizero", FRONTIER, {DETECTIVE: (280, 290, 300)})]
    board = report.build(cells, "s")
    assert [(row.label, row.rank) for row in board.rows] == [
        ("frontier with prior", None),
        ("frontier", 1),
    ]
    assert shown(headline(board), 0)["Detective"] == "(360.0)"
    assert board.comparisons == ()


def test_a_cells_title_tells_presets_and_priors_apart():
    spec = CellSpec(algorithm="priorzero", env=ZORK, train=SMOLLM2)
    assert spec.title == "frontier smollm2 on pz/Zork1-v0, seed 0"
