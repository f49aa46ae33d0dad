"""Labels of rows and columns, cells that ``-a`` and ``-e`` add, and progress in a pipe."""

import io
import itertools
import json
from pathlib import Path

import pytest
from rich.console import Console

from pz_bench import runner, store
from pz_bench.cell.spec import drop_chosen
from pz_bench.cli import main
from pz_bench.commands import notes, status
from pz_bench.matrix import expand, label_cells, load_matrix
from pz_bench.matrix.selection import Selection, read_options
from pz_bench.matrix.suites import update_suite
from pz_bench.runner.cell_process import Progress
from pz_bench.runner.time_left import TimeLeft
from pz_envs.errors import ConfigError

LINE, CARDS, SUMS = "pz/NumberLine-v0", "pz/EZPoints-v0", "pz/Countdown-v0"
TRAINED = {"algorithms": "grpo", "environments": LINE, "models": "tiny", "train": {"steps": 1}}
RANDOM = {"algorithms": "random", "environments": LINE}


def labels_of(*rows, **keys):
    matrix = load_matrix({"rows": list(rows), **keys})
    labels = label_cells(matrix)
    return [tuple(labels[spec.model_dump_json()]) for spec in expand(matrix)]


def test_labels_reach_rows_and_columns_and_no_cell():
    row = TRAINED | {"best": True, "sft": {"steps": 1}, "tests": {"environments": CARDS}}
    labelled = row | {"label": "{algorithm}!", "tests": {"environments": CARDS, "label": "Cards"}}
    labelled["tests"]["episodes"] = row["tests"]["episodes"] = 1
    assert labels_of(labelled, RANDOM, adjust={"env": LINE, "label": "Line"}) == [
        ("", "Line"),  # sft
        ("sft+grpo!", "Line"),
        ("sft+grpo!", "Cards"),
        ("sft+grpo!", "Line"),  # best
        ("sft+grpo!", "Cards"),
        ("", "Line"),
    ]
    assert expand(load_matrix({"rows": labelled})) == expand(load_matrix({"rows": row}))
    adjust = {"algorithm": "random", "label": "Chance"}
    assert labels_of(TRAINED | {"column_label": "Line"}, RANDOM, adjust=adjust) == [
        ("", "Line"),
        ("Chance", "Line"),
    ]


@pytest.mark.parametrize(
    "row",
    [
        RANDOM | {"algorithms": ["random", "expert"], "label": "Both"},
        RANDOM | {"environments": [LINE, CARDS], "column_label": "Both"},
    ],
)
def test_a_label_that_would_hide_a_cell_is_refused(row):
    with pytest.raises(ConfigError, match="label `Both` puts two cells in one place"):
        labels_of(row)


def test_two_rows_that_an_adjustment_makes_the_same_are_refused():
    ablation = TRAINED | {"label": "no clip", "train": {"steps": 1, "options": {"clip_low": 1.0}}}
    rows = [TRAINED | {"label": "plain"}, ablation]
    assert labels_of(*rows, TRAINED) == [("plain", ""), ("no clip", "")]
    adjust = {"algorithm": "grpo", "train": {"steps": 1, "options": {"clip_low": 0.3}}}
    with pytest.raises(ConfigError, match="`plain` and `no clip` have the same settings"):
        labels_of(*rows, adjust=adjust)


def test_a_part_of_a_matrix_gives_all_its_stored_cells_their_new_labels(tmp_path):
    row = RANDOM | {"environments": [LINE, CARDS]}
    matrix = load_matrix({"rows": row | {"label": "Old"}})
    jobs = runner.plan(tmp_path, expand(matrix))
    update_suite(tmp_path, matrix, jobs, [], by_hand=False)
    renamed = load_matrix({"rows": row | {"label": "New"}, "controls": ["New"]})
    update_suite(tmp_path, renamed, jobs[:1], [jobs[1].spec], by_hand=False)
    assert [cell.row_label for cell in store.load_suite(tmp_path, "adhoc")] == ["New", "New"]
    assert store.read_suite(tmp_path, "adhoc").controls == ("New",)


def select(algorithms=(), environments=(), overrides=()):
    rows = [
        TRAINED | {"env_kwargs": {"max_position": 4}, "train": {"steps": 7}},
        {"algorithms": "graph", "environments": LINE, "env_kwargs": {"max_position": 4}},
        RANDOM | {"environments": CARDS},
    ]
    defaults = {"episodes": 9, "agent_kwargs": {"temperature": 0.5}}
    matrix = load_matrix({"rows": rows, "defaults": defaults}, overrides)
    return Selection(matrix, algorithms, environments, overrides=overrides).split_cells()[0]


def test_a_new_algorithm_gets_the_tasks_and_settings_of_the_row_like_it():
    grpo, dapo, expert = select(["grpo", "dapo", "expert"], [LINE], ["train.steps=2"])
    assert drop_chosen(dapo.train) == drop_chosen(grpo.train) == {"steps": 2}
    assert dapo == grpo.model_copy(update={"algorithm": "dapo", "train": dapo.train})
    assert (expert.env_kwargs, expert.episodes, expert.agent_kwargs) == (grpo.env_kwargs, 9, {})
    assert [spec.env for spec in select(["expert"])] == [CARDS, LINE]


def test_a_new_environment_is_played_by_the_algorithms_that_can():
    grpo, random = select(environments=[SUMS])  # it lists no commands for `graph`
    assert (grpo.env, grpo.env_kwargs, grpo.episodes) == (SUMS, {}, 9)
    assert drop_chosen(grpo.train) == {"steps": 7}
    assert random.algorithm == "random"
    assert [(spec.algorithm, spec.env) for spec in select(["grpo"], [CARDS])] == [("grpo", CARDS)]
    with pytest.raises(ConfigError, match="Did you mean `grpo`"):
        select(["grop"])


def test_an_algorithm_in_another_column_takes_its_model_and_budget_and_keeps_its_options():
    raft = TRAINED | {"algorithms": "raft", "train": {"steps": 7, "options": {"top_frac": 0.5}}}
    grpo = TRAINED | {"environments": SUMS, "models": "mini"}
    grpo["train"] = {"steps": 3, "options": {"beta": 0.1}}
    (added,) = Selection(load_matrix({"rows": [raft, grpo]}), ["raft"], [SUMS]).added
    assert added.model == "mini"
    assert drop_chosen(added.train) == {"steps": 3, "options": {"top_frac": 0.5}}


@pytest.mark.parametrize("env", [LINE, SUMS])
def test_a_model_of_the_matrix_plays_any_of_its_columns(env):
    rows = [TRAINED, TRAINED | {"environments": SUMS, "models": "mini"}]
    unset = dict.fromkeys(("agents", "data", "episodes", "seeds", "overrides", "suite", "prices"))
    selection = read_options(matrix={"rows": rows}, envs=[env], models=["tiny"], **unset)
    assert [(spec.env, spec.model) for spec in selection.split_cells()[0]] == [(env, "tiny")]


def test_a_pipe_gets_progress_at_growing_intervals(tmp_path):
    (job,) = runner.plan(tmp_path, expand(load_matrix({"rows": TRAINED})))
    job.state, text = "running", io.StringIO()
    with status.show_run(Console(file=text, force_terminal=False), Path()) as view:
        for step in range(1000):
            job.seconds = float(step)
            job.progress = {"phase": "train", "done": step, "total": 1000, "seconds": step}
            view(runner.Board([job]), None)
    lines = text.getvalue().splitlines()
    steps = [int(line.split("train ")[1].partition("/")[0]) for line in lines]
    pauses = [later - step for step, later in itertools.pairwise(steps)]
    assert (pauses == sorted(pauses), pauses[0], len(lines) < 35) == (True, 10, True)
    assert max(pause for step, pause in zip(steps, pauses, strict=False) if step < 240) <= 30
    assert lines[8].endswith("train 80/1000, 15:20 left")


def test_end_of_a_long_training_always_has_a_line(tmp_path):
    jobs = runner.plan(tmp_path, expand(load_matrix({"rows": TRAINED})))
    jobs[0].state, jobs[0].seconds = "done", 40.0
    text = io.StringIO()
    with status.show_run(Console(file=text, force_terminal=False), Path()) as view:
        view(runner.Board(jobs * 30), jobs[0])
    assert "(40.0 s)" in text.getvalue()


def test_the_time_left_counts_pending_cells_at_the_speed_so_far(tmp_path):
    jobs = runner.plan(tmp_path, expand(load_matrix({"rows": TRAINED, "seeds": [0, 1, 2, 3]})))
    time_left = TimeLeft()
    assert time_left(jobs) is None
    for job in jobs[:2]:
        job.state, job.seconds = "running", 25.0
        job.progress = {"phase": "train", "done": 1, "total": 4, "seconds": 25.0}
    assert time_left(jobs) == pytest.approx(75 + 100)  # two at once, and two of 100 s to come
    text = io.StringIO()
    with status.show_run(Console(file=text, force_terminal=False), Path()) as view:
        view(runner.Board(jobs), None)
    assert "2:55 left in all" in text.getvalue()


def test_evaluation_gives_no_time_to_trainings(tmp_path):
    evaluation, training = runner.plan(tmp_path, expand(load_matrix({"rows": [RANDOM, TRAINED]})))
    evaluation.state, evaluation.seconds = "done", 1.0
    assert TimeLeft()([evaluation, training]) is None


def test_time_left_ignores_stored_cells(tmp_path):
    matrix = load_matrix({"rows": TRAINED, "seeds": [0, 1, 2]})
    stored, ended, pending = runner.plan(tmp_path, expand(matrix))
    stored.state = "done"
    ended.state, ended.seconds = "done", 100.0
    assert TimeLeft()([stored, ended, pending]) == pytest.approx(100)


def test_only_selected_games_are_named_as_left_out(monkeypatch, tmp_path):
    def left_out(*envs):
        selection = Selection(load_matrix("tales"), environments=envs)
        return " ".join(notes.list_left_out(selection, has_fetched=True))

    monkeypatch.setenv("PZ_DATA", str(tmp_path))
    assert all(name in left_out() for name in ("CookingLevel1", "Ballyhoo", "Detective"))
    assert left_out("pz/Detective-v0").count("left out") == 1
    assert "Ballyhoo" not in left_out("pz/Detective-v0")


def test_the_plan_of_a_large_protocol_has_a_line_for_each_family(tmp_path, capsys):
    row = {"algorithms": ["templated"], "environments": [LINE, CARDS, SUMS], "models": ["tiny"]}
    matrix = {"seeds": list(range(8)), "rows": [row | {"protocol": {"name": "mine"}}]}
    (tmp_path / "mine.json").write_text(json.dumps(matrix))
    assert main(["plan", "--matrix", str(tmp_path / "mine.json"), "--runs", str(tmp_path)]) == 0
    lines = [line.split() for line in capsys.readouterr().out.splitlines()[1:3]]
    assert [(line[0], line[-1]) for line in lines] == [("16", "gymcards"), ("8", "countdown")]


def test_a_stage_gives_no_total_time(tmp_path):
    [job] = runner.plan(tmp_path, expand(load_matrix({"rows": TRAINED})))
    progress = Progress(tmp_path)
    progress("warm start", 1, 44, is_stage=True)
    progress("teaching", 53, 68, is_stage=True)
    job.state = "running"
    job.progress = {**store.read_progress(tmp_path), "done": 54, "seconds": 60.0}
    assert status.describe_phase(job) == "teaching 54/68, 14:00 left"
    assert TimeLeft()([job]) is None
