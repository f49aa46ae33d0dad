"""Plots: limits, profiles, and learning curves from what trainings wrote."""

from __future__ import annotations

import json
import math
import re

import pytest

from pz_agents.algorithms import ALGORITHMS
from pz_bench import report
from pz_bench.report import plots
from pz_bench.report.content import tables
from pz_bench.report.content.curves import (
    MOST_POINTS,
    average_curves,
    held_out_curve,
    read_training,
    running_curve,
)
from pz_bench.report.plots import canvas, curves
from pz_bench.report.prose import protocol
from pz_bench.report.prose.lists import shorten_lists
from pz_envs.errors import DataError

COUNTDOWN, ZORK, DETECTIVE = "pz/Countdown-v0", "pz/Zork1-v0", "pz/Detective-v0"


def row_of(board, label):
    return next(row for row in board.rows if row.label == label)


def drawing(board, plot="training"):
    name = f"suite-{plot}.svg"
    return plots.files(board, name.__eq__)[name].decode()


def many(make_cell, rows):
    return [
        make_cell(f"agent{number}.py:play", env, [number / rows, 0.1])
        for number in range(rows)
        for env in (ZORK, DETECTIVE)
    ]


def test_plots_draw_the_best_rows_and_the_tables_all(make_cell):
    board = report.build(many(make_cell, 20), "suite")
    svg = plots.files(board)["suite-scores.svg"].decode()
    assert "agent19.py:play" in svg
    assert "agent3.py:play" not in svg
    assert "the best 12 of 20" in svg
    assert len(tables.headline(board).rows) == 20


def test_profiles_are_provisional_with_fewer_than_five_seeds(make_cell):
    def profiled(seeds):
        made = [
            make_cell("random", env, [0.3, 0.5], seed=seed)
            for env in (ZORK, DETECTIVE)
            for seed in range(seeds)
        ]
        return report.build(made, "suite")

    few, enough = profiled(4), profiled(5)
    row = row_of(enough, "random")
    assert dict(zip(enough.thresholds, row.profile, strict=True))[0.38] == 1.0
    assert dict(zip(enough.thresholds, row.profile, strict=True))[0.4] == 0.0
    assert "provisional" in drawing(few, "profiles")
    assert "provisional" not in drawing(enough, "profiles")


def training(folder, rewards):
    """Write what a training of one step a reward would."""
    (folder / "train").mkdir(parents=True)
    lines = [{"reward": reward, "success": reward} for reward in rewards]
    text = "".join(json.dumps({"step": n, **line}) + "\n" for n, line in enumerate(lines, 1))
    (folder / "train" / "metrics.jsonl").write_text(text + '{"step": 9', "utf-8")  # torn
    return read_training(folder)


def test_learning_curves_are_means_over_seeds_by_steps(make_cell, tmp_path):
    made = [
        make_cell("grpo", COUNTDOWN, [1, 0], seed=seed, model="tiny", train={"steps": 3})
        for seed in (0, 1)
    ]
    steps = {
        made[0].id: training(tmp_path / "one", [0.0, 0.5, 1.0]),
        made[1].id: training(tmp_path / "two", [0.0, 0.0]),  # stopped early
    }
    board = report.build(made, "suite", training=steps)
    (curve,) = board.curves
    assert (curve.measure, curve.seeds, curve.values) == ("success", 2, (0.0, 0.25))
    assert curve.steps == (1, 2)
    assert (curve.low, curve.high) == ((0.0, 0.0), (0.0, 0.5))
    assert "suite-training.svg" in plots.files(board)
    assert plots.files(board) == plots.files(report.build(made[::-1], "suite", training=steps))
    assert not report.build(made, "suite").curves


def test_a_curve_is_of_training_episodes_and_its_percent_go_to_100(make_cell):
    cell = make_cell("grpo", COUNTDOWN, [1, 1, 1, 0], model="tiny", train={"max_turns": 1})
    steps = [{"step": n, "success": 0.1 * n} for n in (1, 2, 3)]
    steps[1]["eval_success"] = 0.5
    board = report.build([cell], "suite", training={cell.id: steps})
    assert board.curves[0].evaluations == ((2, 0.5),)
    svg = drawing(board)
    assert all(text in svg for text in ("(turn limit 1)", ">100<"))


def test_methods_share_an_axis_of_episodes(make_cell):
    logged = {
        "grpo": [{"groups": 3}, {"groups": 5}],
        "dapo": [{"groups": 3, "episodes": 20}, {"groups": 3, "episodes": 30}],
        "unizero": [{"episodes": 7}, {"episodes": 19}],
    }
    made = [make_cell(name, COUNTDOWN, [1, 0], train={"group_size": 4}) for name in logged]
    steps = {
        cell.id: [{"step": n, "success": 0.5, **line} for n, line in enumerate(lines, 1)]
        for cell, lines in zip(made, logged.values(), strict=True)
    }
    board = report.build(made, "suite", training=steps)
    episodes = {curve.row: curve.episodes for curve in board.curves}
    assert episodes == {"grpo": (12, 32), "dapo": (20, 50), "unizero": (7, 19)}
    assert "training episodes" in drawing(board)


@pytest.mark.parametrize(("temperature", "turns", "start"), [(0, 9, 0.5), (0, 3, 0), (1, 9, None)])
def test_evaluations_have_a_start_only_under_their_protocol(make_cell, temperature, turns, start):
    played = {"model": "tiny", "agent_kwargs": {"temperature": temperature}}
    trained = make_cell("grpo", COUNTDOWN, [1] * 4, train={"max_turns": turns}, **played)
    untrained = make_cell("zeroshot", COUNTDOWN, [1, 0, 0, 0], **played)  # each takes 4 turns
    steps = [{"step": n, "success": 1, "eval_success": 1, "eval_episodes": 2} for n in (1, 2)]
    board = report.build([trained, untrained], "suite", training={trained.id: steps})
    assert board.curves[0].evaluation_start == start
    assert len(curves.evaluated_environments(board)) == 1


def test_smoothing_keeps_a_level_and_damps_a_spike():
    assert curves.smooth([0.4] * 24) == pytest.approx([0.4] * 24)
    assert max(curves.smooth([0.0] * 12 + [1.0] + [0.0] * 11)) == pytest.approx(0.2)
    assert list(curves.smooth([0.0, 1.0])) == [0.0, 1.0]


def test_an_algorithm_has_one_colour_in_every_table_and_shares_it_with_no_other(make_cell):
    def colours(*players):
        made = [make_cell(name, COUNTDOWN, [1, 0], model=model) for name, model in players]
        return canvas.colours(report.build(made, "suite"))

    names = ("grpo", "gigpo", "r3l", "raft", "sft", "opmd", "dapo", "rloo", "gspo", "a.py:A")
    wide = colours(*((name, "tiny") for name in names))
    assert len(set(wide.values())) == len(names)
    assert set(colours(("r3l", "big"), ("r3l", "small")).values()) == {wide["r3l · tiny"]}


def test_bars_are_sorted_by_the_environment_s_own_scores(make_cell):
    values = {"a.py:A": (0.9, 0.1), "b.py:B": (0.2, 0.3), "expert": (1.0, 0.2)}
    made = [
        make_cell(name, env, [value, value])
        for name, row in values.items()
        for env, value in zip((DETECTIVE, ZORK), row, strict=True)
    ]
    board = report.build(made, "suite")
    bars = plots._bars(board, board.environments[1])
    assert [bar.label for bar in bars] == ["b.py:B", "expert", "a.py:A"]


def test_the_experts_success_is_not_drawn_as_the_models(make_cell):
    sft, grpo = (
        make_cell(name, COUNTDOWN, [1, 0], model="tiny", train={"steps": 2})
        for name in ("sft", "grpo")
    )
    steps = [{"step": n, "success": 1.0, "loss": math.log(4 / n)} for n in (1, 2)]
    board = report.build([sft], "suite", training={sft.id: steps})
    assert [(c.measure, c.values) for c in board.curves] == [("imitation", (0.25, 0.5))]
    assert "expert's token" in drawing(board)
    both = report.build([sft, grpo], "suite", training={sft.id: steps, grpo.id: steps})
    assert "sft" not in drawing(both)


def test_the_table_of_algorithms_says_which_curves_are_of_imitation(make_cell, monkeypatch):
    monkeypatch.setitem(ALGORITHMS, "mine", ALGORITHMS["sft"])
    mine = make_cell("mine", COUNTDOWN, [1, 0], model="tiny", train={"steps": 2})
    board = report.build([mine], "suite", training={mine.id: [{"step": 1, "loss": 0.0}]})
    assert [curve.measure for curve in board.curves] == ["imitation"]


def test_a_long_training_is_averaged_over_equal_runs_of_steps():
    steps = [{"step": n, "reward": float(n % 2)} for n in range(1, 2401)]
    found = average_curves("grpo", ZORK, "score_norm", [steps])
    assert (found.measure, len(found.values)) == ("reward", MOST_POINTS)
    assert set(found.values) == {0.5}


def test_a_broken_line_of_metrics_names_its_file(tmp_path):
    (tmp_path / "train").mkdir()
    (tmp_path / "train" / "metrics.jsonl").write_text('{"step": 1}\n{"st\n{"step": 3}\n')
    with pytest.raises(DataError, match=r"metrics.jsonl: line 2 is broken"):
        read_training(tmp_path)


def test_a_step_that_plays_no_episode_keeps_the_last_result():
    steps = [{"step": 1, "reward": 0.2}, {"step": 2, "loss": 1.0}, {"step": 3, "reward": 0.6}]
    curve = average_curves("priorzero", "pz/NumberLine-v0", "score_norm", [steps])
    assert (curve.steps, curve.values) == ((1, 2, 3), (0.2, 0.2, 0.6))


@pytest.mark.slow
def test_page_reuses_the_file_of_a_curve(make_cell):
    cell = make_cell("grpo", "pz/NumberLine-v0", [1, 0], model="tiny")
    steps = {cell.id: [{"step": step, "success": step / 4} for step in (1, 2, 3)]}
    board = report.build([cell], "s", training=steps)
    drawn = plots.files(board)["s-training.svg"].replace(b"NumberLine", b"From the file")
    (svg,) = re.findall(r"<svg.*?</svg>", report.to_html(board, {"s-training.svg": drawn}), re.S)
    assert "From the file" in svg
    assert "#ffffff" not in svg
    assert set(re.findall(r'(?:url\(|href=")#(\w+)', svg)) == set(re.findall(r'id="(\w+)', svg))


def test_protocol_has_the_mean_of_the_episodes(make_cell):
    cells = [make_cell("unizero", COUNTDOWN, [1], seed=seed) for seed in (0, 1)]
    steps = [{"step": n, "success": 0.5, "episodes": 10 * n} for n in (1, 2, 3)]
    board = report.build(cells, "suite", training={cells[0].id: steps, cells[1].id: steps[:2]})
    assert "Episodes of training: 25." in protocol.paragraph(board)


def test_long_lists_of_tasks_are_shortened():
    arguments = f"sizes=[4, 5], tasks={list(range(60))}"
    assert shorten_lists(arguments) == "sizes=[4, 5], tasks=[0, 1, 2, … 60 in all]"


@pytest.mark.parametrize(("mode", "count"), [("teacher", 1), ("zeroshot", 0), ("llm", 0)])
def test_taught_model_has_no_curve_of_its_teacher(make_cell, mode, count):
    cell = make_cell("priorzero", ZORK, [0, 0], most=350, agent_kwargs={"mode": mode})
    steps = [{"step": n, "reward": 1.0, "episodes": 10 * n, "env_steps": 10 * n} for n in (1, 2)]
    board = report.build([cell], "suite", training={cell.id: steps})
    assert len(board.curves) == count
    assert " of training: 20" in report.to_markdown(board)
    assert bool(held_out_curve("row", ZORK, [cell], {cell.id: steps})) == count
    assert bool(running_curve(cell.spec, steps)) == count
