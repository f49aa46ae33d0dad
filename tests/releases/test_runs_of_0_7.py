"""Runs that 0.7.0 could start still start, and print what its readers can read."""

import numpy as np
import pytest

from pz_agents.latent.replay_files import _describe_search
from pz_agents.models import find_hub_weights, tiny_folder
from pz_agents.training.inputs import Inputs, list_models, read_input_hashes
from pz_agents.training.run import settings_of
from pz_agents.worldmodel.search_records import SearchRecord

GAME = "pz/NumberLine-v0"


@pytest.mark.parametrize("opening", ["Be careful. " * 30, "~10 lines. "], ids=["long", "tilde"])
def test_prompt_may_end_like_a_python_file(tmp_path, opening):
    kwargs = {"prompt": f"{opening}Edit main.py"}
    settings = settings_of({"algorithm": "learn", "env": GAME, "agent_kwargs": kwargs})
    Inputs(settings).write(tmp_path)
    assert read_input_hashes(tmp_path) == {}


def test_start_with_a_language_model_needs_no_download(tmp_path):
    values = {"model": "org/gone", "start_from": str(tmp_path), "wm_llm_ratio": 1}
    settings = settings_of({"algorithm": "priorzero", "env": GAME, **values})
    assert list_models(settings) == ["org/gone"]
    (tmp_path / "language").symlink_to(tiny_folder())
    assert list_models(settings) == []


def test_frozen_prior_may_have_an_old_run_name(tmp_path):
    (tmp_path / "runs").mkdir()
    (tmp_path / "runs/grpo-game-Doors-s0").symlink_to(tiny_folder())
    assert find_hub_weights(f"{tmp_path}/runs/grpo-game.py:Doors-s0") is None


def test_episodes_print_no_infinity():
    record = SearchRecord(llm_scores=np.array([0.0, -np.inf]))
    assert _describe_search(record) == {"llm_scores": [0.0, None]}
