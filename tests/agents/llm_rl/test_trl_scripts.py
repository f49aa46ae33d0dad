"""A script's callbacks and adapters in ``EpisodeTrainer``."""

import json
from pathlib import Path

import pytest
import torch
from transformers import AutoModelForCausalLM, TrainerCallback
from trl import GRPOConfig

from pz_agents.llm_rl.episode_trainer import EpisodeTrainer
from pz_agents.models import load_model, merge_adapter, model_folder, model_identity

REWARD = "def pay(completions, **_): return [n % 2 for n in range(len(completions))]"
SMALL = {"env": "pz/NumberLine-v0", "max_turns": 1, "reward_function": "reward.py:pay"}


@pytest.fixture
def arguments(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("reward.py").write_text(REWARD)
    common = {"num_generations": 4, "max_completion_length": 4, "learning_rate": 1e-2}
    return lambda **more: GRPOConfig("run", use_cpu=True, report_to=[], **common, **more)


def test_callbacks_see_and_may_change_the_gradients_of_each_update(arguments):
    events = []

    class FreezeEmbeddings(TrainerCallback):
        def on_pre_optimizer_step(self, args, state, control, model, **unused):
            weight = model.get_input_embeddings().weight
            events.append((state.global_step, bool(weight.grad.any())))
            weight.grad = None

        def on_optimizer_step(self, args, state, control, **unused):
            events.append("stepped")

    given = arguments(max_steps=4, num_iterations=2)
    trainer = EpisodeTrainer("tiny", given, callbacks=[FreezeEmbeddings()], **SMALL)
    before = trainer.model.get_input_embeddings().weight.clone()
    trainer.train()
    assert events == [event for step in range(4) for event in ((step, True), "stepped")]
    assert torch.equal(trainer.model.get_input_embeddings().weight, before)


@pytest.mark.filterwarnings("error:.*config file")  # peft has looked for `tiny` on the hub
def test_an_adapter_on_a_bundled_model_loads_in_transformers_and_after_a_move(arguments):
    def scores(spec):
        model = load_model(str(spec))
        return model.score(model.encode("Target: 5"), [model.encode("go north")])[0]

    EpisodeTrainer("tiny", arguments(max_steps=1), lora_rank=2, **SMALL).train()
    path, trained = Path("run/policy/adapter_config.json"), scores("run")
    config = json.loads(path.read_text())
    assert hasattr(AutoModelForCausalLM.from_pretrained(path.parent), "peft_config")
    path.write_text(json.dumps(config | {"base_model_name_or_path": "tiny"}))  # as 0.3.0 wrote it
    assert scores("run") == pytest.approx(trained)
    assert trained != pytest.approx(scores("tiny"), abs=1e-3)

    identities = set()
    for folder in (model_folder("tiny"), "/gone/site-packages/pz_agents/models/tiny_model"):
        path.write_text(json.dumps(config | {"base_model_name_or_path": str(folder)}))
        assert scores("run") == pytest.approx(trained)
        identities.add(model_identity("run"))
    assert len(identities) == 1
    assert scores(merge_adapter(path.parent)) == pytest.approx(trained, abs=1e-3)


@pytest.mark.slow
def test_a_script_loads_its_models_again_for_a_value_that_its_run_keeps(arguments):
    given = SMALL | {"schedule": "constant"}
    EpisodeTrainer("tiny", arguments(max_steps=1), lora_rank=2, **given).train()
    Path("run/origins.json").unlink()
    trainer = EpisodeTrainer("tiny", arguments(max_steps=2), **given)
    trainer.add_callback(callback := TrainerCallback())
    assert trainer.train().global_step == 2
    assert hasattr(trainer.model, "peft_config")
    assert callback in trainer.callback_handler.callbacks
