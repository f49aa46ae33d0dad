"""What a run leaves alone: a user's folder, another run's model, and code that came with a run."""

from __future__ import annotations

import json
import shutil

import pytest

pytest.importorskip("trl", reason="needs pz-agents[train]")

import pz_agents
from pz_agents.models.files.adapter_base import read_base
from pz_agents.training.own_code import check_stored_code
from pz_agents.training.run import settings_of, train
from pz_envs.errors import ConfigError

RUN = {"algorithm": "grpo", "env": "pz/NumberLine-v0", "preset": "smoke", "steps": 1}


@pytest.mark.parametrize("name", ["config.json", "policy/__init__.py", "notes.txt"])
def test_folder_with_a_users_file_is_refused_untouched(tmp_path, name):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text('{"algorithm": "grpo"}')
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(ConfigError, match="already holds something else"):
        pz_agents.train(**RUN, model="tiny", out=tmp_path, resume="never")
    if name != "notes.txt":
        with pytest.raises(ConfigError, match="already holds something else"):
            train(settings_of(RUN | {"model": "tiny"}), tmp_path)
    assert sorted(tmp_path.rglob("*")) == before


def test_adapter_keeps_its_base_when_the_first_run_changes(tmp_path, no_plots):
    first = pz_agents.train(**RUN, model="tiny", out=tmp_path / "first")
    weights = (first / "model.safetensors").read_bytes()
    with pytest.raises(ConfigError, match="already holds something else"):
        pz_agents.train(**RUN, model="tiny", out=first)
    pz_agents.train(**RUN, from_run=first.parent, lora_rank=2, out=tmp_path / "second")
    shutil.rmtree(first.parent)
    moved = (tmp_path / "second").rename(tmp_path / "moved")
    assert read_base(moved / "policy") == str(moved / "base-model")
    assert (moved / "base-model/model.safetensors").read_bytes() == weights
    pz_agents.load_model(str(moved))


@pytest.mark.parametrize(
    "stored",
    [
        {"reward_function": "shared/mine.py:reward"},
        {"algorithm": "shared.mine:MINE"},
        {"agent": "program:python shared/mine.py"},
        {"agent_kwargs": {"tools": "./shared/mine.py"}},
    ],
)
def test_code_in_a_runs_folder_must_be_named(tmp_path, monkeypatch, stored):
    monkeypatch.chdir(tmp_path)
    run = tmp_path / "shared"
    run.mkdir()
    (run / "run.lock").touch()
    (run / "mine.py").write_text("raise SystemExit")
    (run / "config.json").write_text(json.dumps({"algorithm": "grpo", **stored}))
    for option in ("out", "from_run", "resume"):
        with pytest.raises(ConfigError, match="code inside its own folder"):
            pz_agents.train(**{"out": "new", option: "shared"})
    check_stored_code(run, stored)
    check_stored_code(run, [f"{run}/mine.py:reward"])
