"""Which language model a run of PriorZero takes with ``--from``."""

import pytest

from pz_agents.settings import resolve
from pz_agents.training.run import train

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]

RUN = {
    **{"algorithm": "priorzero", "preset": "cpu", "env": "pz/NumberLine-v0", "steps": 1},
    **{"turns_per_step": 8, "max_turns": 2, "eval_episodes": 0, "verdict_episodes": 0},
}
LORA = {"language_learner": {"lora_rank": 4}, "wm_llm_ratio": 0.5}


def train_from(start, folder, **given):
    settings = resolve(RUN | given, "test", from_run=start)
    train(settings, folder)
    return settings.language.model


def test_adapter_outranks_a_presets_model(tmp_path):
    train_from(None, tmp_path / "first", model="tiny", **LORA)
    assert train_from(tmp_path / "first", tmp_path / "second", **LORA) == "tiny"


def test_adapter_on_inherited_weights_goes_on(tmp_path):
    train_from(None, tmp_path / "first", model="tiny")
    # Unlike --from, `start_from` takes the weights and leaves the preset's name of the model.
    start = str(tmp_path / "first" / "policy")
    assert train_from(None, tmp_path / "second", start_from=start, **LORA) == "mini-prior"
    assert "merged-" in train_from(tmp_path / "second", tmp_path / "third", **LORA)


def test_frozen_model_is_kept(tmp_path):
    train_from(None, tmp_path, model="tiny", language_learner=None)
    assert resolve(RUN, "test", from_run=tmp_path).language.model == "tiny"
