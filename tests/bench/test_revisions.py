"""A cell with an older revision, or with another fault, is shown and has no rank."""

from dataclasses import replace

import pytest
from old_cells import store_old_cell

from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, identity
from pz_bench.cell.revisions import GAME, REVISIONS, list_outdated
from pz_bench.commands.notes import list_stale
from pz_bench.runner.cell_notes import _never_retried
from pz_bench.runner.cell_process import _record_revisions
from pz_bench.scores.eligibility import list_reasons

LINE, MATH, ZORK = "pz/NumberLine-v0", "pz/Math-v0", "pz/Zork1-v0"
API = "openai:m@http://h"


def test_raised_revision_takes_the_rank_until_the_cell_is_measured_again(tmp_path, monkeypatch):
    spec = CellSpec(algorithm="random", env="pz/Countdown-v0")
    folder = store.create_cell(tmp_path, spec, identity(spec))
    _record_revisions(folder)
    assert store.finish_cell(folder, "done").outdated == ()
    monkeypatch.setitem(REVISIONS[GAME], "countdown", 2)
    assert "outdated" in "".join(list_reasons([store.read_result(folder)], [0], {}))
    (job,) = runner.plan(tmp_path, [spec])
    assert job.state == "done"
    assert "--fresh outdated" in "".join(list_stale([job]))
    runner.renew([job], ["outdated"])
    assert job.fresh


def test_resumed_cell_keeps_its_old_revision(tmp_path, make_cell):
    cell = make_cell("random", ZORK, [1], env_kwargs={"admissible_mode": "fast"}, status="partial")
    store_old_cell(tmp_path, replace(cell, release="0.2.0"), 2)
    _record_revisions(tmp_path)
    store.begin_cell(tmp_path)
    assert store.read_cell(tmp_path).outdated == ("game",)


@pytest.mark.parametrize(
    ("algorithm", "env", "settings", "before", "corrected", "part"),
    [
        ("random", ZORK, {"env_kwargs": {"admissible_mode": "fast"}}, "0.2.0", "0.3.0", "game"),
        ("graphgpo", LINE, {}, "0.3.0", "0.4.0", "algorithm"),
        ("random", "textarena:Bandit-v0", {}, "0.5.0", "0.6.0", "game"),
        ("random", "./games.py:lake", {}, "0.5.0", "0.6.0", "game"),
        ("tools", LINE, {"agent_kwargs": {"tools": "t.py"}}, "0.5.0", "0.6.0", "agent"),
        ("templated", LINE, {"protocol": {"prompt": {"stop": "."}}}, "0.6.0", "0.7.0", "agent"),
        ("gigpo", "pz/TextWorldCoin-v0", {}, "0.10.0", "0.11.0", "algorithm"),
        ("zeroshot", MATH, {"model": API}, "0.10.0", "0.11.0", "grading"),
        ("grpo", MATH, {"env_kwargs": {"split": "test"}}, "0.12.0", "0.13.0", "algorithm"),
    ],
)
def test_known_error_outdates_only_the_cells_before_it(
    algorithm, env, settings, before, corrected, part, make_cell, tmp_path
):
    cell = make_cell(algorithm, env, [0], **settings)
    train = {"steps": 1} if cell.spec.is_trained else {}
    hashed = {"algorithm": algorithm, "env": env, "train": train}
    cell = replace(cell, identity={"spec": hashed, "first_env_seed": 0, "data": {}})
    for release, outdated in ((before, (part,)), (corrected, ())):
        store_old_cell(tmp_path, replace(cell, release=release), 12)
        assert store.read_cell(tmp_path).outdated == outdated


@pytest.mark.parametrize(
    ("stored", "is_ranked"),
    [
        ({}, True),
        ({"misplayed": "decorated tools were not offered"}, False),
        ({"misplayed": "a program's `logit_bias` did not"}, True),
        ({"changes": ["toy-goal"]}, False),
        ({"changes": ["think-switch"]}, True),
    ],
)
def test_old_cell_keeps_its_rank_unless_it_stored_an_error(stored, is_ranked, make_cell, tmp_path):
    store_old_cell(tmp_path, replace(make_cell("first", LINE, [1]), release="0.6.0"), 6, **stored)
    assert bool(list_reasons([store.read_result(tmp_path)], [0], {})) != is_ranked


def test_old_r3l_without_a_retry_has_no_rank(make_cell, tmp_path):
    cell = replace(make_cell("r3l", MATH, [1], model="mini-math"), release="0.12.0")
    for retries, reasons in ((0, ["R3L never retried"]), (3, [])):
        store_old_cell(tmp_path, replace(cell, train_metrics={"retries": retries}), 12)
        assert list_reasons([store.read_result(tmp_path)], [0], {}) == reasons


@pytest.mark.parametrize(("lost", "retries", "never"), [(2, 0, True), (2, 1, False), (0, 0, False)])
def test_r3l_must_retry_if_it_lost(lost, retries, never, tmp_path):
    line = f'{{"step": 1, "lost_attempts": {lost}, "retries": {retries}}}\n'
    (tmp_path / "metrics.jsonl").write_text(line)
    assert _never_retried(CellSpec(algorithm="r3l", env=MATH), tmp_path) == never


@pytest.mark.parametrize(
    ("of_cell", "of_episodes", "reason"),
    [
        ({"agent_changed": True}, {}, "learned while it was scored"),
        ({"never_retried": True}, {}, "R3L never retried"),
        ({"revisions": {"game": 0}}, {}, "outdated"),
        ({}, {"replies": 0, "flaws": {"no_call": 1}}, "never asked its model"),
        ({}, {"cut_replies": 1}, "of its replies were cut"),
        ({}, {"flaws": {"prompts_cut_at": 4096}}, "the server cut prompts"),
    ],
)
def test_every_format_says_why_a_score_has_no_rank(of_cell, of_episodes, reason, make_cell):
    cell = make_cell("zeroshot", LINE, [1, 0, 0], model=API)
    episodes = tuple(replace(e, **{"replies": 1} | of_episodes) for e in cell.episodes)
    cells = [replace(cell, episodes=episodes, **of_cell), make_cell("first", LINE, [0, 0, 0])]
    board = report.build(cells, "m")
    assert [row.label for row in board.rows if row.rank] == ["first"]
    files = report.files(board)
    for suffix in ("md", "html", "tex", "csv", "json"):
        assert reason in files[f"m.{suffix}"].decode(), suffix


def test_invalid_replies_keep_their_rank(make_cell):
    cell = make_cell("zeroshot", LINE, [0, 0], model=API)
    episodes = tuple(replace(e, replies=e.turns, invalid=e.turns) for e in cell.episodes)
    assert list_reasons([replace(cell, episodes=episodes)], [0], {}) == []


def test_row_with_more_episodes_than_its_column_has_no_rank(make_cell):
    counts = {"first": 2, "b.py:B": 2, "a.py:A": 9}
    board = report.build([make_cell(name, LINE, [1] * n) for name, n in counts.items()], "m")
    assert {row.label for row in board.rows if row.rank} == {"first", "b.py:B"}


@pytest.mark.parametrize(
    ("env", "env_kwargs", "outdated"),
    [
        ("pz_agents.data:Questions", {"path": "a.csv"}, ["grading"]),
        (MATH, {"path": "a.csv"}, ["grading"]),
        (MATH, {}, []),
    ],
)
def test_first_grading_of_files_is_outdated(env, env_kwargs, outdated):
    spec = CellSpec(algorithm="random", env=env, env_kwargs=env_kwargs)
    assert list_outdated(spec, {}) == outdated


@pytest.mark.parametrize(("eval_tasks", "has_rank"), [("set_aside", True), ("held_out", False)])
def test_checkpoint_chosen_on_the_test_has_no_rank(eval_tasks, has_rank, make_cell):
    train = {"eval_episodes": 2, "eval_tasks": eval_tasks}
    cell = make_cell("grpo", LINE, [1, 0], model="tiny", train=train)
    best = replace(cell, spec=cell.spec.model_copy(update={"best": True}))
    assert (list_reasons([best], [0], {}) == []) == has_rank


def test_row_with_fewer_episodes_than_its_column_has_no_rank(make_cell):
    cells = [make_cell("first", LINE, [1] * 2), make_cell("a.py:A", LINE, [0] * 9)]
    reasons = {row.label: row.scores[0].reason for row in report.build(cells, "m").rows}
    assert reasons == {"first": "played only 2 of the column's 9 episodes", "a.py:A": None}
