"""A matrix on a node of GPUs that are only counted: the plan, who gets which, what is refused."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from pz_agents.cluster import placement
from pz_agents.learner.memory import Machine
from pz_agents.runtime import open_runtime
from pz_bench import cli, runner, store
from pz_bench.cell import CellSpec, training_settings
from pz_bench.matrix import expand, load_matrix
from pz_bench.runner.job import Need
from pz_bench.runner.node import CUDA, USUAL, Node, Schedule, find_node, fit_jobs, need_of
from pz_bench.runner.node_needs import CellNeeds
from pz_envs.errors import ConfigError

SMALL, LARGE = "Qwen/Qwen2.5-1.5B-Instruct", "Qwen/Qwen2.5-7B-Instruct"
AGENT = """
import os

def agent(observation, info):
    return os.environ["CUDA_VISIBLE_DEVICES"]
"""


@pytest.fixture
def plan(tmp_path, capsys):
    def cells(options):
        words = ["plan", "--matrix", "r3l", "--runs", str(tmp_path), "--json", *options.split()]
        assert cli.main(words) == 0
        return json.loads(capsys.readouterr().out)

    return cells


def trained(model="tiny", seed=0, **train):
    train = {"steps": 2, **train}
    return CellSpec(algorithm="grpo", env="pz/Countdown-v0", model=model, seed=seed, train=train)


def test_all_fifty_cells_fit_eight_gpus(plan):
    planned = plan("--gpus 8x80")
    cells = {cell["id"]: cell for cell in planned["cells"] if not cell["source"]}
    assert len(cells) == 50
    for cell in cells.values():
        assert cell["ranks"] == cell["engines"] == cell["gpus"] == 8
        assert 0 < sum(cell["learner_bytes"].values()) <= USUAL.usable
    further = [cell for cell in planned["cells"] if cell["source"]]
    assert len(further) == 50 + 10 * 7 * 2
    assert {cell["gpus"] for cell in further} == {1}
    # Two policies a cell, in bfloat16.
    assert planned["left"]["kept_bytes"] == pytest.approx(25 * 4 * (1.544e9 + 7.616e9), rel=1e-3)
    disks = [cell["disk_bytes"] for cell in cells.values()]
    largest = max(disk["peak"] - disk["kept"] for disk in disks)
    assert planned["left"]["peak_bytes"] == planned["left"]["kept_bytes"] + largest


def test_the_smallest_training_of_each_environment_starts_first(tmp_path):
    jobs = runner.plan(tmp_path, [cell for cell in expand(load_matrix("r3l")) if cell.trains])
    first = Schedule(jobs, Node.of(USUAL)).waiting[:5]
    assert len({job.spec.env for job in first}) == 5
    assert {job.spec.model for job in first} == {SMALL}


def test_cells_that_take_half_the_node_run_side_by_side(tmp_path):
    specs = [trained(SMALL, seed, engines=2, learner_ranks=2) for seed in range(3)]
    schedule = Schedule(runner.plan(tmp_path, specs), Node.of(USUAL))
    assert [schedule.take().devices for _ in range(2)] == [tuple("0123"), tuple("4567")]
    assert schedule.take() is None


def test_a_cell_that_does_not_fit_is_refused_with_settings_that_do(plan):
    options = "--gpus 8x40 --models *7B* -e pz/Countdown-v0 -a grpo"
    cell, best = plan(options)["cells"]
    assert (cell["fits"], best["fits"]) == (False, False)
    for remedy in (cell["reason"].partition("that fit: ")[2], "--set train.preset=8x40gb-7b"):
        changed = plan(f"{options} {remedy}")["cells"][0]
        assert (changed["fits"], changed["id"]) == (True, cell["id"])


def test_a_test_set_brings_the_cell_that_trains_for_it(plan):
    cells = plan("-a r3l -e pz/AIME24-v0 --models *7B*")["cells"]
    assert [(cell["algorithm"], cell["env"]) for cell in cells] == [
        ("r3l", "pz/DAPOMath-v0"),
        ("r3l", "pz/AIME24-v0"),
        ("r3l (best)", "pz/AIME24-v0"),
    ]


def test_the_command_line_wins_over_adjustments():
    changes = ["models=[tiny]", "train.steps=3", "episodes=2", "rows.0.seeds=[4]", "seeds=[7]"]
    cells = expand(load_matrix("r3l", changes))
    assert {(cell.train["steps"], cell.episodes, cell.seed) for cell in cells} == {(3, 2, 7)}


@pytest.mark.parametrize(
    "train",
    [
        {"preset": "8x80gb-1.5b"},
        {"preset": "8x80gb-7b"},
        {"engines": 3, "learner_ranks": 0},
        {"engines": 3, "learner_ranks": 0, "colocate_all": True},
    ],
)
def test_a_run_puts_its_processes_where_the_plan_says(train, monkeypatch):
    spec = trained(**train)
    need = need_of(spec)
    devices = tuple("76543210"[: need.gpus])
    monkeypatch.setenv(CUDA, ",".join(devices))
    monkeypatch.setattr("torch.cuda.device_count", lambda: len(devices))
    settings, runtime = training_settings(spec), open_runtime("local")
    kinds = ("rank", "engine")
    dealt = {f"{kind}s": placement.resources_of(settings, kind, runtime).devices for kind in kinds}
    runtime.close()
    first = 0 if need.shared else need.ranks
    assert dealt == {"ranks": devices[: need.ranks], "engines": devices[first:][: need.engines]}


def test_only_what_computes_on_a_gpu_asks_for_one():
    models = {LARGE: 1, "smollm2": 1, "tiny": 0, "openai:Qwen-7B@http://127.0.0.1:1/v1": 0}
    for model, gpus in models.items():
        spec = CellSpec(algorithm="zeroshot", env="pz/Countdown-v0", model=model)
        assert need_of(spec).gpus == gpus
    for device, gpus in {"cpu": 0, "cuda": 1}.items():
        train = {"steps": 1, "device": device}
        spec = CellSpec(algorithm="unizero", env="pz/Detective-v0", train=train)
        assert need_of(spec).gpus == gpus


@pytest.mark.parametrize(
    "train", [{"runtime": "ray:127.0.0.1:9"}, {"resources": {"engine": {"gpus": 1}}}]
)
def test_settings_that_would_place_processes_elsewhere_are_refused(train):
    with pytest.raises(ConfigError, match=rf"`train.{next(iter(train))}`.*--ray"):
        training_settings(trained(**train))


def test_more_gpus_than_a_node_of_a_cluster_has_are_refused(tmp_path):
    (job,) = runner.plan(tmp_path, [trained(engines=4)])
    fit_jobs([job], Machine(gpus=4))
    assert job.state == "not_run"
    assert "take 5 GPUs of one machine, and it has 4" in job.reason


def test_cells_that_would_fill_the_host_together_take_turns(tmp_path):
    jobs = runner.plan(tmp_path, [trained(LARGE, seed, offload=True) for seed in (0, 1)])
    machine = replace(USUAL, host_bytes=200 * 10**9)
    fit_jobs(jobs, machine)
    schedule = Schedule(jobs, Node.of(machine))
    assert (schedule.take(), schedule.take()) == (jobs[0], None)
    schedule.release(jobs[0])
    assert schedule.take() is jobs[1]


def test_a_training_that_the_disk_has_no_room_for_is_not_started(tmp_path):
    (job,) = runner.plan(tmp_path, [trained(engines=1, steps=10**12)])
    fit_jobs([job], USUAL)
    runner.run_jobs(tmp_path, [job], workers=1, view=lambda *_: None, node=Node.of(USUAL))
    assert (job.state, job.attempts) == ("owed", 0)
    assert "free; make room" in job.reason


def test_each_process_sees_its_own_gpu_and_waits_for_a_free_one(tmp_path, monkeypatch):
    monkeypatch.setenv(CUDA, "5,7")
    (tmp_path / "mine.py").write_text(AGENT)
    values = {"algorithm": f"{tmp_path}/mine.py:agent", "env": "pz/Countdown-v0", "episodes": 1}
    jobs = runner.plan(tmp_path, [CellSpec(**values, seed=seed) for seed in range(3)])
    for job in jobs:
        job.need = Need(players=1)
    seen = set()

    def view(board, ended):
        seen.add(tuple(sorted(job.devices[0] for job in jobs if job.state == "running")))

    node = find_node(jobs, Machine.parse("2x80"))
    runner.run_jobs(tmp_path, jobs, workers=3, view=view, node=node)
    assert seen - {(), ("5",), ("7",)} == {("5", "7")}
    for job in jobs:
        assert (store.read_episodes(tmp_path / job.id)[0].steps[0]["action"],) == job.devices


def test_parts_of_a_matrix_add_up_in_its_table(tmp_path):
    def cell(algorithm):
        return store.SuiteCell(algorithm, CellSpec(algorithm=algorithm, env="pz/Countdown-v0"))

    old, new = (store.Suite("m", cells=(cell(name),)) for name in ("random", "expert"))
    assert store.merge_suite(old, new, part=True).cells == (*old.cells, *new.cells)
    assert store.merge_suite(old, new).cells == new.cells


def test_node_without_a_key_gets_only_a_warning(tmp_path, monkeypatch):
    monkeypatch.setenv("MY_KEY", "secret")
    monkeypatch.delattr("socket.getaddrinfo")  # no server is asked
    model = "openai:m@https://server.invalid/v1?key_env=MY_KEY"
    spec = {"algorithm": "zeroshot", "env": "pz/NumberLine-v0", "model": model}
    facts = CellNeeds([spec], str(tmp_path), str(tmp_path)).describe()
    assert not facts["the key MY_KEY"].is_required
