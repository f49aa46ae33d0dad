"""Runs with ``backend=trl`` whose ranks sample with TRL's colocated vLLM."""

import json
import shutil

import numpy as np
import pytest
from safetensors.torch import load_file, save_file

from pz_agents.errors import EngineStartError, ModelError
from pz_agents.llm_rl.trl_backend import trainer
from pz_agents.models import tiny_folder
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.training.settings import TrainSettings

RUN = {
    **{"env": "fleet_toy:ParityEnv", "backend": "trl", "steps": 3, "eval_episodes": 6},
    **{"groups_per_step": 3, "group_size": 4, "max_turns": 3, "max_new_tokens": 6},
    **{"learning_rate": 1e-3, "temperature": 2.0},
    **{"engines": 1, "colocate_all": True, "vllm_required": True},
}
LORA = {"lora_rank": 4, "learning_rate": 1e-2}


@pytest.fixture(scope="module")
def untied(tmp_path_factory):
    """``tiny`` with a head of its own."""
    folder = shutil.copytree(tiny_folder(), tmp_path_factory.mktemp("models") / "untied")
    weights, config = load_file(folder / "model.safetensors"), folder / "config.json"
    weights["lm_head.weight"] = weights["model.embed_tokens.weight"].clone()
    save_file(weights, folder / "untied", {"format": "pt"})
    (folder / "untied").replace(folder / "model.safetensors")
    config.write_text(json.dumps(json.loads(config.read_text()) | {"tie_word_embeddings": False}))
    return str(folder)


@pytest.mark.parametrize("changes", [{}, LORA], ids=["whole", "lora"])
def test_engine_samples_with_each_steps_weights(tmp_path, monkeypatch, untied, changes):
    monkeypatch.setattr(trainer, "RANK", "trl_toy:ScoringRank")
    train(TrainSettings(**RUN | changes, model=untied), tmp_path)
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert [line["version"] for line in lines] == [0, 1, 2]
    assert all(line["grad_norm"] > 0 and line["engine_gap"] < 1e-3 for line in lines)
    assert all("cached_share" in line for line in lines)  # only vLLM reports it


@pytest.mark.parametrize("changes", [{}, LORA], ids=["whole", "lora"])
def test_run_stops_without_the_weight_sync(tmp_path, monkeypatch, untied, changes):
    monkeypatch.setattr(trainer, "RANK", "trl_toy:StaleRank")
    with pytest.raises(ModelError, match="weight sync has not reached"):
        train(TrainSettings(**RUN | changes, model=untied), tmp_path)
    assert len(read_metrics(tmp_path / "metrics.jsonl")) == 1


def test_two_fsdp_ranks_sync_their_engines_and_keep_to_a_grammar(tmp_path, monkeypatch, untied):
    monkeypatch.setattr(trainer, "RANK", "trl_toy:ShardingRank")
    layout = {"engines": 2, "learner_ranks": 2, "choose": "think", "max_new_tokens": 48}
    train(TrainSettings(**RUN | layout, model=untied), tmp_path)
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert np.max([line["engine_gap"] for line in lines]) < 1e-3
    assert lines[-1]["version"] == 2


def test_tied_head_is_refused_on_a_cpu(tmp_path):
    with pytest.raises(EngineStartError, match="tied head"):
        train(TrainSettings(**RUN), tmp_path)
