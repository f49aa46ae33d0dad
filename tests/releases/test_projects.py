"""Planner runs, recipes' models, live objects and packed stores of earlier releases open whole."""

import json
import runpy
import sys
import tarfile
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from stored_samples import SAMPLES, list_formats
from typer.testing import CliRunner

import pz_bench
from pz_agents.acting.policy_files import read_settings
from pz_agents.cli import app
from pz_agents.cpu.features import has_bfloat16
from pz_agents.planner.policy import Policy
from pz_agents.pretraining.kept import KeptModel
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_bench.cli import main as bench
from pz_envs.catalog import load_object


@pytest.fixture(params=list_formats("project"), autouse=True)
def _project(request, tmp_path, monkeypatch, no_plots):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    with tarfile.open(SAMPLES / f"project-{request.param}.tar.xz") as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            Path(member.name).parent.mkdir(parents=True, exist_ok=True)
            Path(member.name).write_bytes(archive.extractfile(member).read())
    yield
    sys.modules.pop("knobs", None)


def count_updates(value):
    """Return the highest step count of any Adam optimizer in a saved state."""
    if isinstance(value, dict) and "exp_avg" in value:
        return int(value["step"])
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return max(map(count_updates, parts), default=0)


@pytest.mark.parametrize("name", ["search", "memory"])
def test_a_planner_plays_as_it_did_and_goes_on_with_its_optimizer(name):
    stored, run = json.loads(Path(f"{name}.json").read_text()), Path(name)
    result = CliRunner().invoke(
        app, f"eval --model {run} {stored['flags']}", catch_exceptions=False
    )
    played = json.loads(result.stdout)
    for key in ("episodes", "success", "reward", "turns", "failed"):
        assert played[key] == pytest.approx(stored["played"][key]), key

    before = read_metrics(run / "metrics.jsonl")
    updates = count_updates(torch.load(run / "checkpoints/step_000002/learner.pt"))
    given = stored["settings"] | {"steps": 3}
    if given.pop("preset", None) == "auto":  # the upgrade step for this command
        given |= {"algorithm": "planner", "warm_start": "none"}
    train(settings_of(given), run, resume="must")
    *kept, added = read_metrics(run / "metrics.jsonl")
    assert (kept, added["step"], added["train/memory"]) == (before, 3, name == "memory")
    assert added["env_steps"] > kept[-1]["env_steps"]
    assert count_updates(torch.load(run / "checkpoints/step_000003/learner.pt")) > updates > 0


def test_the_model_of_a_recipe_is_found_and_not_built_again(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    assert (KeptModel("./two.yaml").folder / "model.safetensors").is_file()


@pytest.mark.skipif(has_bfloat16(), reason="the samples were trained in float32")
def test_a_recipes_id_still_gives_the_same_weights(tmp_path, monkeypatch):
    """If this fails after a change of pretraining, raise ``kept.REVISION``."""
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "empty"))
    built = KeptModel("./two.yaml").build()
    stored = Path("cache", *built.parts[-3:])
    weights = [load_file(folder / "model.safetensors") for folder in (built, stored)]
    torch.testing.assert_close(*weights, rtol=0, atol=1e-3)


def test_live_objects_load_in_a_new_python():
    actions = {}
    for path in Path("live/code").glob("*/exp.py"):
        name = path.read_text().splitlines()[-1].partition(" ")[0]
        actions[name] = load_object(f"{path.resolve()}:{name}")("", {})
    assert actions == {"up": "+", "down": "-"}


def test_new_python_keeps_old_cells(tmp_path, request):
    def read_episodes():
        return {path: path.read_bytes() for path in Path("live").glob("*/episodes.jsonl")}

    before = read_episodes()
    runpy.run_path(str(tmp_path / "exp.py"), run_name="__main__")
    assert len(before) == 2
    if request.node.callspec.id == "format-14":  # written by this Python, so both cells are found
        assert before == read_episodes()
    else:
        assert before.items() < read_episodes().items()
    assert len(pz_bench.load("live", runs="live").episodes()) == 6


def test_a_packed_store_has_all_scores():
    assert bench(["merge", "packed.tar.xz", "--runs", "unpacked"]) == 0
    whole, unpacked = (pz_bench.load("live", runs=runs).episodes() for runs in ("live", "unpacked"))
    columns = ["cell", "episode", "task_id", "score", "turns"]
    assert len(unpacked) == 6
    assert unpacked[columns].equals(whole[columns])


def test_a_planner_keeps_the_tokens_that_it_was_trained_on():
    folder = Path("search/policy")
    policy = Policy(read_settings(folder))
    policy.load(folder)
    seen = policy.view.begin("").observe("第417号门\nA \x1b[31mred key", ()).observation
    is_of_0_4 = json.loads((folder / "planner.json").read_text())["format_version"] == 4
    assert ({"417号门", "31mred"} if is_of_0_4 else {"417", "red"}) <= set(seen)
