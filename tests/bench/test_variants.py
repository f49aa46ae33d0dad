"""A row's name says what ran, and a score says when the trained agent does not search."""

from dataclasses import replace

import pytest

from pz_agents.policy_records.variant import describe_variant
from pz_bench import report
from pz_bench.report.content.headline import headline_cell
from pz_bench.report.content.names import find_rows, label_rows

LINE, POINTS = "pz/NumberLine-v0", "pz/EZPoints-v0"
MODEL = {"language": {"model": "mini"}}
LATENT = {"search": {"simulations": 8}, "root": {"mode": "mix"}}
HEADS = LATENT | MODEL | {"root": {"mode": "improve"}}
TEXT = MODEL | {"search": "mcts"}
WARM_START = {"warm_start": {"steps": 44}}


@pytest.mark.parametrize(
    ("algorithm", "settings", "name"),
    [
        ("priorzero", LATENT | MODEL, "priorzero"),
        ("priorzero", HEADS, "priorzero + heads"),
        ("priorzero", TEXT, "priorzero + text model"),
        ("priorzero-planner", TEXT, "priorzero + text model"),
        ("priorzero-ppo", HEADS, "priorzero-ppo + heads"),
        ("priorzero", LATENT, "unizero"),
        ("unizero", LATENT | {"exploring": {"grow_to": 400}}, "unizero + go-explore"),
        ("unizero", LATENT | WARM_START, "unizero + warm start"),
        ("priorzero", WARM_START | {"search": "model"}, "planner"),
        ("priorzero", WARM_START | TEXT, "planner"),
        ("priorzero-planner", MODEL | {"search": "model"}, "planner"),
        ("unizero", LATENT | {"tasks": {"depth": 2}}, "lookahead"),
        ("grpo", {"return_to_states": False}, "grpo"),
        ("grpo", {"return_to_states": True}, "grpo + returns"),
        ("grpo", {"replay_wins": True}, "grpo + replay"),
        ("/mine/loss.py:MINE", {"return_to_states": True}, "loss.py:MINE + returns"),
    ],
)
def test_name_follows_the_parts_that_ran(algorithm, settings, name):
    assert describe_variant({"algorithm": algorithm, **settings}).name == name


@pytest.mark.parametrize(
    ("stored", "searches"),
    [
        ({"imagined_steps": 40}, True),
        ({"imagined_steps": 0, "metrics": {"collector_iter/searched_mean": 1.0}}, False),
        ({"imagined_steps": 40, "agent_kwargs": {"simulations": 1}}, False),
        ({"agent_kwargs": {"mode": "llm"}}, False),
        ({"metrics": {"collector_iter/searched_mean": 0.9}}, True),
        ({"metrics": {"collector_iter/searched_mean": 0.9, "warm_start/plays_alone": 1}}, False),
        ({}, None),
    ],
)
def test_search_is_read_from_the_scored_episodes_first(stored, searches):
    assert describe_variant({"algorithm": "priorzero", **TEXT}, **stored).searches is searches


@pytest.fixture
def trained(make_cell):
    def make(env, settings, imagined_steps=9, seed=0, **fields):
        cell = make_cell("priorzero", env, [1, 0], seed=seed)
        episodes = tuple(replace(one, imagined_steps=imagined_steps) for one in cell.episodes)
        return replace(cell, identity={"spec": {"train": settings}}, episodes=episodes, **fields)

    return make


def list_notes(board):
    (row,) = board.rows
    return {
        column.id: headline_cell(board, row, column, details=False).note.split(", ")
        for column in board.columns
    }


def test_row_of_one_variant_has_its_name_and_is_found_by_both(trained):
    rows = dict(label_rows([trained(LINE, TEXT), trained(POINTS, TEXT)]))
    assert list(rows) == find_rows(rows, "priorzero") == ["priorzero + text model"]


def test_row_of_several_variants_names_each_at_its_score(trained):
    board = report.build([trained(LINE, TEXT), trained(POINTS, HEADS)], "s")
    notes = list_notes(board)
    assert board.rows[0].label == "priorzero"
    assert (notes[LINE][0], notes[POINTS][0]) == ("+ text model", "+ heads")


def test_label_does_not_hide_that_the_planner_ran(trained):
    cell = trained(LINE, WARM_START | {"search": "model"}, row_label="priorzero · 135M")
    rows = dict(label_rows([cell]))
    assert list(rows) == find_rows(rows, "priorzero · 135M") == ["planner · 135M"]


def test_score_counts_the_seeds_that_do_not_search(trained):
    cells = [trained(LINE, TEXT, 0), trained(POINTS, TEXT, 0), trained(POINTS, TEXT, 5, seed=1)]
    notes = list_notes(report.build(cells, "s"))
    assert (notes[LINE][0], notes[POINTS][0]) == ("no search", "no search in 1 of 2 seeds")
