"""Any measured matrix gets its leaderboard, whatever its tables, missing cells and failed cells."""

import io
import itertools
import json
import random
from dataclasses import replace

import pytest
from rich.console import Console

from pz_bench import report
from pz_bench.layout import PublishedRow, TableLayout

GAMES = ["pz/Detective-v0", "pz/Zork1-v0", "pz/Pentari-v0"]
OTHERS = ["pz/NumberLine-v0", "pz/Blackjack-v0", "pz/FrozenLake-v0", "CliffWalking-v1", GAMES[0]]
WITH_MODEL = ["zeroshot", "grpo", "raft", "grpo-shuffled"]
ROWS = ["random", "first", "expert", "planner", "unizero", *WITH_MODEL]
FATES = ["unselected", "absent", "not_run", "failed", "partial", "broken", "superseded"]


def draw_some(rng, items, most=3):
    return rng.sample(items, rng.randint(1, min(most, len(items))))


def draw_cell(rng, make_cell, row, env, seed, fate):
    skill, most = rng.choice([0, 0.5, 1]), 0.0 if env.startswith("Cliff") else 1.0
    values = [rng.choice([1, 1, 0.5]) * (rng.random() < skill) for _ in range(6)]
    cell = make_cell(row, env, values, seed=seed, model="tiny" if row in WITH_MODEL else None)
    episodes = [
        replace(episode, max_score=most, task_id=env if env in GAMES else episode.task_id)
        for episode in cell.episodes
    ]
    if fate == "broken":
        broken = rng.choice([1, 6])
        episodes[:broken] = (replace(e, status="failed", error="Oops") for e in episodes[:broken])
    if fate in ("not_run", "failed", "partial"):
        episodes = episodes[: 0 if fate == "not_run" else rng.choice([0, 1, 3])]
        cell = replace(cell, status=fate, reason=None if fate == "partial" else "out of memory")
    return replace(
        cell,
        episodes=tuple(episodes),
        superseded=fate == "superseded",
        warnings=("no episode was won",) * (rng.random() < 0.2),
        code=(rng.choice("aaab"),),
        play={"temperature": rng.choice([0, 1, 1, 1])} if row in WITH_MODEL else {},
    )


def draw_board(rng, make_cell):
    envs, rows = draw_some(rng, rng.choice([GAMES, OTHERS, OTHERS])), draw_some(rng, ROWS, 6)
    seeds, fates = rng.choice([1, 3]), FATES + ["done"] * rng.choice([1, 10, 40])
    cells, unselected = [], []
    for row, env in itertools.product(rows, envs):
        usual = rng.choice(fates if cells else fates[2:])
        for seed in range(seeds):
            fate = rng.choice(fates) if cells and rng.random() < 0.1 else usual
            cell = draw_cell(rng, make_cell, row, env, seed, fate)
            if fate == "unselected":
                unselected.append(cell.spec)
            elif fate != "absent":
                cells.append(cell)
    tables = [
        TableLayout(
            title=f"Table {number}",
            columns=draw_some(rng, [*envs, "pz/*", "Nowhere"], 2),
            rows=rng.choice([(), (), draw_some(rng, rows)]),
        )
        for number in range(rng.randint(0, 3))
    ]
    subject = rng.choice([" > ", " - ", " ~ ", " | "]).join(draw_some(rng, [*rows, "baselines"], 2))
    figure = f"{{{subject} @ {rng.choice([*envs, 'mean', 'Table 0'])}}}"
    curve = [{"step": step, "success": step / 4, "reward": step / 4} for step in (1, 2, 3)]
    return report.build(
        cells,
        "drawn",
        training={c.id: curve[: rng.choice([0, 1, 3])] for c in cells if c.spec.is_trained},
        unselected=unselected,
        controls=rng.choice([(), rows[:1]]),
        answer=rng.choice(["", figure]),
        tables=tables,
        published=rng.choice([(), [PublishedRow(system="X", source="Y", scores={envs[0]: 5})]]),
    )


def seeds(usual, most):
    return [*range(usual), *(pytest.param(n, marks=pytest.mark.sweep) for n in range(usual, most))]


@pytest.mark.parametrize("seed", seeds(30, 300))
def test_every_text_form_is_written_with_all_tables(make_cell, seed):
    board = draw_board(random.Random(seed), make_cell)
    console = Console(file=io.StringIO(), width=(50, 160)[seed % 2])
    console.print(report.render_terminal(board, details=False))
    console.print(report.render_terminal(board, details=True))
    pages = [report.to_markdown(board, []), report.to_latex(board), report.to_html_table(board)]
    assert all(part.title in page for part in board.parts for page in pages)
    assert len(json.loads(report.as_json(board))["rows"]) == len(board.rows) > 0
    assert all(row.label in report.as_csv(board) for row in board.rows)


@pytest.mark.parametrize("seed", seeds(1, 20))
def test_the_page_and_its_plots_are_written(make_cell, seed):
    board = draw_board(random.Random(seed), make_cell)
    page = report.files(board)["drawn.html"].decode()
    assert all(part.title in page for part in board.parts)


def test_an_id_finds_its_column_with_arguments_and_a_glob_may_find_none(make_cell):
    cell = make_cell("first", "pz/Sokoban-v0", [1, 0], env_kwargs={"size": 6})
    table = TableLayout(title="Boxes", columns=("pz/Sokoban-v0", "Zork1*"))
    board = report.build([cell], "m", tables=[table])
    assert (len(board.parts[0].columns), board.warnings) == (1, ())
