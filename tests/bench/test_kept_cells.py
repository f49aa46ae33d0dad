"""A stored cell is found by what the user gave and by its inputs, whatever else has changed."""

import importlib.metadata
import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from gymnasium.envs.registration import EnvSpec, registry
from old_cells import store_old_cell

from pz_agents.settings import presets
from pz_agents.settings.rules import policy
from pz_agents.training.run import write_settings
from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, ids, training_settings
from pz_bench.cell.spec import drop_chosen
from pz_bench.cli import main
from pz_bench.matrix import expand, load_matrix, loading
from pz_bench.matrix.selection import read_options
from pz_bench.migrate import upgrade_cell
from pz_bench.runner import cell_process
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_envs import _inspection
from tests.support.strict_server import StrictServer

LINE, RUNS = "pz/NumberLine-v0", Path("runs")
TRAIN = {"steps": 1, "groups_per_step": 1, "group_size": 2, "max_new_tokens": 2}
ROW = {"algorithms": ["grpo"], "environments": [LINE], "models": ["tiny"], "train": TRAIN}
AGENT = """
import json, urllib.request

def solve(task, base_url):
    print(task, file=open("log.txt", "a"), flush=True)
    body = {"messages": [{"role": "user", "content": open("prompt.md").read() + task}]}
    urllib.request.urlopen(base_url + "/chat/completions", json.dumps(body).encode())
    return "+"
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setattr(report, "write", lambda board, out: [])  # plots take seconds


@pytest.fixture
def upgrade(monkeypatch):
    """Return a function that gives torch, transformers and TRL another version."""
    real = importlib.metadata.version

    def upgrade(version="99.0"):
        names = ("torch", "transformers", "trl")
        monkeypatch.setattr(
            importlib.metadata, "version", lambda name: version if name in names else real(name)
        )
        ids._versions.cache_clear()

    yield upgrade
    ids._versions.cache_clear()


@pytest.fixture
def retune(monkeypatch):
    """Return a function that changes the learning rate of every preset and rule."""

    def halve(values):
        rate = values.get("learning_rate")
        inner = {key: halve(value) for key, value in values.items() if isinstance(value, dict)}
        return {**values, **inner, **({"learning_rate": rate / 2} if rate else {})}

    def retune():
        read = presets._read
        monkeypatch.setattr(presets, "_read", lambda file: halve(read(file)))
        for name in ("reinforcement_rate", "imitation_rate"):
            monkeypatch.setattr(policy, name, lambda *_, **__: 7e-5)

    return retune


def plan(fresh=(), **row):
    jobs = runner.plan(RUNS, expand(load_matrix({"seeds": [0], "rows": [ROW | row]})))
    runner.renew(jobs, fresh)
    return jobs


def finish(jobs, **values):
    """Store the jobs as finished cells, without measuring them."""
    for job in jobs:
        folder = store.create_cell(RUNS, job.spec, job.parts)
        store.write_cell(folder, replace(store.read_cell(folder), status="done", **values))
    return [job.id for job in jobs]


def states(jobs):
    return [job.state for job in jobs]


@pytest.mark.slow
def test_a_finished_matrix_outlasts_new_libraries_a_move_and_a_new_default(
    tmp_path, monkeypatch, capsys, upgrade, retune
):
    def run(command="run", *words):
        assert main([command, "--matrix", "m.json", *words]) == 0
        return "".join(capsys.readouterr())

    def pending():
        assert main(["plan", "--matrix", "m.json", "--json"]) == 0
        cells = json.loads(capsys.readouterr().out)["cells"]
        assert cells[0]["other_defaults"] or cells[0]["state"] == "owed"
        return [Path(cell["algorithm"]).name for cell in cells if cell["state"] == "owed"]

    Path("mine.py").write_text(AGENT)
    Path("prompt.md").write_text("Be brief. ")
    Path("reward.py").write_text("def reward(completions, **more): return [0.5] * len(completions)")
    with StrictServer() as api:
        trained = ROW | {"train": TRAIN | {"reward_function": "./reward.py:reward"}}
        paid = {"algorithms": ["./mine.py:solve"], "environments": [LINE], "models": [api.spec]}
        matrix = {"name": "m", "seeds": [0], "defaults": {"episodes": 2, "max_turns": 1}}
        Path("m.json").write_text(json.dumps(matrix | {"rows": [trained, paid]}))
        run()
        assert len(api.seen) == 2

        upgrade()
        retune()
        monkeypatch.chdir(shutil.move(tmp_path / "project", tmp_path / "moved"))
        said = run()
        assert "nothing to do: 2 of 2 cells are done" in said
        assert (len(api.seen), len(store.cell_folders(RUNS))) == (2, 2)
        assert "`train.learning_rate` was" in said
        assert "and is 99.0" in said
        board = report.load(RUNS, "m")
        assert {score.status for row in board.rows for score in row.scores} == {"ranked"}
        assert "Measured with other defaults: grpo" in report.to_markdown(board)

        for name, row in (("prompt.md", "mine.py:solve"), ("mine.py", "mine.py:solve")):
            before = Path(name).read_text()
            Path(name).write_text(before + "# edited\n")
            assert pending() == [row]
            Path(name).write_text(before)
        assert pending() == []
        Path("prompt.md").write_text("Think. ")
        assert "the file `prompt.md` changed" in run()
        assert len(api.seen) == 4
    Path("reward.py").write_text("def reward(completions, **more): return [1] * len(completions)")
    assert pending() == ["grpo"]


def test_a_setting_of_the_user_makes_a_new_cell_and_another_spelling_does_not(upgrade, retune):
    stored = finish(plan())
    rate = store.read_cell(RUNS / stored[0]).identity["spec"]["train"]["learning_rate"]
    upgrade()
    retune()
    assert states(plan()) == states(plan(train=TRAIN | {"learning_rate": rate})) == ["done"]
    assert not plan(train=TRAIN | {"learning_rate": rate})[0].other_defaults
    for change in ({"train": TRAIN | {"learning_rate": rate / 2}}, {"episodes": 6}, {"seeds": [1]}):
        assert states(plan(**change)) == ["owed"]


def test_texts_that_only_look_like_paths_are_told_apart(retune):
    finish(plan(agent_kwargs={"suffix": "/a/think"}))
    retune()
    assert states(plan(agent_kwargs={"suffix": "/a/think"})) == ["done"]
    assert states(plan(agent_kwargs={"suffix": "/b/think"})) == ["owed"]


def test_a_commands_words_that_only_look_like_paths_are_told_apart(retune):
    def program(route):
        return TRAIN | {"agent": f"program:python mine.py --route {route}"}

    Path("mine.py").write_text(AGENT)
    finish(plan(train=program("/v1/chat")))
    retune()
    assert states(plan(train=program("/v1/chat"))) == ["done"]
    assert states(plan(train=program("/v2/chat"))) == ["owed"]


def test_a_learning_agents_model_with_other_options_makes_a_new_cell():
    def row(effort):
        model = f"openai:m@http://127.0.0.1:1/v1?reasoning_effort={effort}"
        return {"algorithms": ["learn"], "models": [model], "train": {}}

    finish(plan(**row("low")))
    assert states(plan(**row("low"))) == ["done"]
    assert states(plan(**row("high"))) == ["owed"]


def test_a_rows_presets_are_defaults_too(retune):
    finish(plan(presets="tiny"))
    retune()
    (job,) = plan(presets="tiny")
    assert job.state == "done"
    assert "`train.learning_rate` was" in job.other_defaults
    before = store.read_cell(RUNS / job.id).spec
    assert store.read_cell(store.create_cell(RUNS, job.spec, job.parts)).spec == before
    assert states(plan(presets="tiny", max_turns=77)) == ["owed"]


@pytest.mark.parametrize(
    ("release", "overrides", "state"),
    [("0.6.9", [], "done"), (None, [], "owed"), ("0.6.9", ["train.steps=3"], "owed")],
)
def test_a_built_in_row_that_a_release_trains_otherwise_keeps_its_cell(
    release, overrides, state, monkeypatch
):
    def plan_built_in(steps, overrides=()):
        rows = [ROW | {"train": TRAIN | {"steps": steps}}]
        monkeypatch.setattr(
            "pz_bench.matrix.selection.load_matrix",
            lambda name, changes: loading.load_matrix({"seeds": [0], "rows": rows}, changes),
        )
        names = ("agents", "envs", "data", "episodes", "models", "seeds", "suite", "prices")
        selection = read_options(matrix="quickstart", overrides=overrides, **dict.fromkeys(names))
        return runner.plan(RUNS, selection.cells)

    finish(plan_built_in(1), **({"release": release} if release else {}))
    assert states(plan_built_in(2, overrides)) == [state]


def test_cells_of_format_6_are_found_with_other_libraries_and_defaults(upgrade, retune):
    (stored,) = finish(plan(), release="0.6.0")
    values = json.loads((file := RUNS / stored / store.CELL).read_text())
    cell = store.read_cell(file.parent)
    spec = cell.spec.model_copy(update={"train": drop_chosen(cell.spec.train)})
    store_old_cell(file.parent, replace(cell, spec=spec), 6)
    text = file.read_text()
    upgrade()
    retune()
    (job,) = plan()
    assert (job.id, job.state, file.read_text()) == (stored, "done", text)
    assert store.read_cell(file.parent).inputs == values["inputs"]


def plan_matrix(capsys, row):
    Path("m.json").write_text(json.dumps({"name": "m", "seeds": [0], "rows": [row]}))
    assert main(["plan", "--matrix", "m.json", "--json"]) == 0
    (cell,) = json.loads(capsys.readouterr().out)["cells"]
    return cell


def store_with_other_names(job, **values):
    """Store a job as a release with other names of settings did."""
    train = {**job.parts["spec"]["train"], "former_switch": True}
    del train["trained_layers"]
    parts = {**job.parts, "spec": job.parts["spec"] | {"train": train}}
    folder = store.create_cell(RUNS, job.spec, parts)
    store.write_cell(folder, replace(store.read_cell(folder), release="0.12.0", **values))
    return folder


def test_a_cell_with_other_names_of_settings_is_found_without_a_mark():
    folder = store_with_other_names(*plan(), status="done")
    (job,) = plan()
    assert (job.id, job.state, job.other_defaults) == (folder.name, "done", "")


def test_a_repeated_cell_is_explained_by_what_the_user_changed(capsys, retune):
    (job,) = plan()
    folder = store_with_other_names(job, status="done")
    store.write_suite(RUNS, store.Suite("m", cells=(store.SuiteCell(folder.name, job.spec),)))
    retune()
    changed = plan_matrix(capsys, ROW | {"episodes": 6})["changed"]
    assert changed == f"`episodes` was {job.spec.episodes} and is 6"


def test_a_stopped_training_is_continued_or_named(capsys, monkeypatch):
    folder = store_with_other_names(*plan())
    monkeypatch.setattr("pz_agents.training.checkpoint.last_step", lambda run: 1)
    assert plan_matrix(capsys, ROW)["id"] == folder.name
    changed = plan_matrix(capsys, ROW | {"train": TRAIN | {"steps": 2}})["changed"]
    assert changed.startswith("`train.steps` was 1 and is 2")
    assert f"{folder.name} is not continued" in changed


def test_further_evaluations_and_trainings_stay_with_the_cell_that_is_kept(upgrade, retune):
    row = {"sft": {"steps": 1}, "best": True}
    start, source = finish(plan(**row)[:2])
    upgrade()
    retune()
    jobs = plan(**row)
    assert [job.id for job in jobs[:2]] == [start, source]
    assert (states(jobs), jobs[2].source) == (["done", "done", "owed"], source)
    assert jobs[2].other_defaults
    finish(jobs)

    jobs = plan([source], **row)
    assert [job.parent for job in jobs] == ["", start, jobs[1].id]
    assert (states(jobs), jobs[1].id != source) == (["done", "owed", "owed"], True)
    jobs = plan(["defaults"], **row)
    assert [job.id for job in jobs] == [job.spec.id for job in jobs]
    assert not any(job.other_defaults for job in jobs)


def test_sft_and_its_successor_are_kept_where_pz_would_choose_another_rate(monkeypatch):
    row = {"sft": {"steps": 1}}
    finish(stored := plan(**row))
    monkeypatch.setattr("pz_agents.settings.rules.policy.imitation_rate", lambda *_, **__: 0.123)
    jobs = plan(**row)
    assert [(job.id, job.spec.slot) for job in jobs] == [(job.id, job.spec.slot) for job in stored]
    assert "`train.learning_rate` was" in jobs[0].other_defaults


def test_the_cell_that_fresh_has_measured_is_the_one_that_is_kept(upgrade):
    first = finish(plan(), created=1.0)
    upgrade()
    second = finish(plan(["all"]))
    upgrade("100.0")
    assert first != second == [job.id for job in plan()]


def test_a_renewed_cell_that_is_not_begun_keeps_its_score_in_the_table(monkeypatch, upgrade):
    Path("m.json").write_text(json.dumps({"name": "m", "seeds": [0, 1], "rows": [ROW]}))
    monkeypatch.setattr(runner, "run_jobs", lambda runs, jobs, **_: finish(jobs))
    old = finish(runner.plan(RUNS, expand(load_matrix("m.json"))))
    upgrade()
    main(["run", "--matrix", "m.json", "--fresh", "all", "--limit", "1"])
    assert [cell.id in old for cell in store.read_suite(RUNS, "m").cells] == [False, True]


def run_fresh(monkeypatch, row, *words):
    """Run `--fresh all` on a matrix of one row, begin no cell, and return the suite's cells."""
    Path("m.json").write_text(json.dumps({"name": "m", "seeds": [0], "rows": [row]}))
    monkeypatch.setattr(runner, "run_jobs", lambda runs, jobs, **_: None)
    main(["run", "--matrix", "m.json", "--fresh", "all", *words])
    return store.read_suite(RUNS, "m").cells


def test_fresh_keeps_the_reason_of_a_cell_that_does_not_fit_the_gpus(monkeypatch):
    row = ROW | {"train": TRAIN | {"learner_ranks": 4, "engines": 4}}
    (cell,) = run_fresh(monkeypatch, row, "--gpus", "1x24")
    assert "does not fit" in cell.reason


def test_fresh_keeps_two_rows_that_share_a_cell(monkeypatch):
    cells = run_fresh(monkeypatch, {"algorithms": ["graph", "go-explore"], "environments": [LINE]})
    assert len({cell.id for cell in cells}) == 1
    assert [cell.spec.player for cell in cells] == ["graph", "go-explore"]


def test_fresh_starts_no_cell_whose_training_would_be_refused():
    row = {"algorithms": ["unizero"], "environments": ["pz/Countdown-v0"], "train": {}}
    assert states(plan(["all"], **row)) == ["not_run"]


def test_a_renewed_cell_keeps_its_price(monkeypatch, upgrade):
    row = {
        "algorithms": ["zeroshot"],
        "environments": [LINE],
        "models": ["openai:m@http://127.0.0.1:9/v1"],
    }
    (first,) = run_fresh(monkeypatch, row, "--price", "*=1,2")
    finish(runner.plan(RUNS, [first.spec]))
    upgrade()
    assert first.price is not None
    assert [cell.price for cell in run_fresh(monkeypatch, row)] == [first.price]


def test_a_cell_that_lost_nothing_begins_anew_with_new_libraries(upgrade):
    (job,) = plan()
    store.finish_cell(store.create_cell(RUNS, job.spec, job.parts), "failed", reason="old torch")
    assert states(plan()) == ["failed"]
    upgrade()
    assert states(plan()) == ["owed"]


@pytest.mark.slow
def test_an_unfinished_cell_goes_on_with_its_own_defaults(upgrade, retune, monkeypatch):
    def stop(self, phase, done, total, **_):
        if (phase, done) == ("train", 1):
            raise KeyboardInterrupt

    row = {"train": TRAIN | {"steps": 2, "save_every": 1}, "episodes": 1, "max_turns": 1}
    (job,) = plan(**row)
    folder = store.create_cell(RUNS, job.spec, job.parts)
    with monkeypatch.context() as patch:
        patch.setattr(cell_process.Progress, "__call__", stop)
        with pytest.raises(KeyboardInterrupt):
            cell_process.measure(folder)
    upgrade()
    retune()
    (again,) = plan(**row)
    assert (again.id, again.state) == (job.id, "owed")
    cell_process.measure(store.create_cell(RUNS, again.spec, again.parts))
    cell, stored = store.read_cell(folder), json.loads((folder / "train/config.json").read_text())
    assert (cell.status, cell.train_metrics["steps"]) == ("done", 2)
    assert stored["learning_rate"] == job.parts["spec"]["train"]["learning_rate"]
    assert not (folder / "train/verdict.json").exists()
    assert "other libraries" in " ".join(cell.warnings)


def test_a_kept_policy_plays_as_it_was_trained(tmp_path):
    spec = CellSpec(algorithm="grpo", env=LINE, model="tiny")
    (tmp_path / store.TRAIN).mkdir()
    stored = {"algorithm": "grpo", "env": LINE, "max_new_tokens": 3}
    (tmp_path / store.TRAIN / "config.json").write_text(json.dumps(stored))
    store.write_cell(tmp_path, store.CellResult(spec))
    assert agent_kwargs_of(spec, tmp_path)["max_new_tokens"] == 3


def test_a_table_marks_seeds_with_different_defaults_or_libraries(make_cell):
    cells = [
        replace(
            make_cell("grpo", LINE, [1, 0], seed=seed, model="mini"),
            identity={"spec": {"train": {"rate": seed}}, "versions": {"torch": f"2.{seed}"}},
        )
        for seed in (0, 1)
    ]
    page = report.to_markdown(report.build(cells, "m"))
    assert "Measured with other defaults" in page
    assert "than seed 0" in page
    assert "torch 2.0, 2.1" in page


@pytest.mark.parametrize(("first", "then"), [("1", "0"), ("0", "1")])
@pytest.mark.parametrize("algorithm", ["priorzero-ppo", "unizero", "grpo"])
def test_debug_mode_counts_as_given_where_it_chooses_a_preset(
    monkeypatch, upgrade, retune, algorithm, first, then
):
    row = {"algorithms": [algorithm], "train": {}}
    monkeypatch.setenv("DEBUG_MODE", first)
    finish(plan(**row))
    upgrade()
    retune()
    assert states(plan(**row)) == ["done"]
    monkeypatch.setenv("DEBUG_MODE", then)
    assert states(plan(**row)) == ["owed" if algorithm == "priorzero-ppo" else "done"]


@pytest.mark.parametrize(("first", "then"), [("1", "0"), ("0", "1")])
@pytest.mark.parametrize("algorithm", ["priorzero-ppo", "priorzero"])
def test_an_old_cell_shows_debug_mode_by_its_preset(monkeypatch, algorithm, first, then):
    row = {"algorithms": [algorithm], "train": {}}
    monkeypatch.setenv("DEBUG_MODE", first)
    [job] = plan(**row)
    finish([job], release="0.6.0")
    store_old_cell(RUNS / job.id, store.read_cell(RUNS / job.id), 6)
    write_settings(store.cell_folder(RUNS, job.id) / store.TRAIN, training_settings(job.spec))
    assert states(plan(**row)) == ["done"]
    monkeypatch.setenv("DEBUG_MODE", then)
    assert states(plan(**row)) == ["owed"]


@pytest.mark.parametrize(("preset", "had_it"), [("", True), ("cpu", False)])
def test_old_unizero_shows_debug_mode_by_its_lack_of_a_preset(preset, had_it):
    values = {"spec": {"algorithm": "unizero", "env": LINE}, "release": "0.6.0"}
    cell = upgrade_cell(values, 6, lambda: {"preset": preset}, list, lambda source: None)
    assert ("debug_mode" in cell["given"]) == had_it


def test_a_cell_is_measured_again_when_a_users_game_gets_another_turn_limit(monkeypatch):
    for limit in (200, 500):
        game = EnvSpec("Kept-v0", "gymnasium.envs.toy_text:TaxiEnv", max_episode_steps=limit)
        monkeypatch.setitem(registry, game.id, game)
        _inspection._read_limit.cache_clear()
        [job] = plan(algorithms=["random"], environments=[game.id], models=[], train={})
        assert (job.spec.max_turns, job.state) == (limit, "owed")
        finish([job])


@pytest.mark.parametrize(
    ("algorithm", "section", "stored", "mark"),
    [
        ("unizero", "learner", lambda learner: {"loss": learner}, ""),
        ("planner", "tuning", lambda tuning: {}, "`train.tuning.drop_partial_credit` was false"),
    ],
)
def test_an_old_identity_is_compared_under_todays_names(algorithm, section, stored, mark):
    row = {"algorithms": [algorithm], "models": [], "train": {"steps": 1}}
    (job,) = plan(**row)
    train = job.parts["spec"]["train"]
    spec = job.parts["spec"] | {"train": train | {section: stored(train[section])}}
    folder = store.create_cell(RUNS, job.spec, {**job.parts, "spec": spec})
    store_old_cell(folder, replace(store.read_cell(folder), status="done", release="0.12.0"), 12)
    for _ in range(2):  # also after it was written in today's format
        (job,) = plan(**row)
        assert job.id == folder.name
        assert mark in job.other_defaults if mark else not job.other_defaults
        store.write_cell(folder, store.read_cell(folder))
