"""``EpisodeTrainer`` as people who know TRL use it, in a script of their own."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import torch

pytest.importorskip("trl", reason="needs pz-agents[train]")

import trl
from peft import LoraConfig
from safetensors.torch import load_file
from transformers import AutoModelForCausalLM, TrainerCallback

from pz_agents.llm_rl.episode_trainer import EpisodeTrainer
from pz_agents.llm_rl.trl_arguments import settings_from_arguments
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_envs.errors import ConfigError

pytestmark = [pytest.mark.timeout(280), pytest.mark.usefixtures("no_plots")]

ENV = "fleet_toy:ParityEnv"


@pytest.fixture(autouse=True)
def _toy_env():
    before = torch.get_num_threads()
    yield
    torch.set_num_threads(before)


class Seen(TrainerCallback):
    """Keeps what is logged, and ends the run after ``last`` updates."""

    def __init__(self, last: int = 99) -> None:
        self.last, self.logs = last, []

    def on_log(self, args, state, control, logs=None, **kwargs):
        self.logs.append((state.global_step, dict(logs)))

    def on_step_end(self, args, state, control, **kwargs):
        control.should_training_stop |= state.global_step == self.last


def arguments(folder, **changes):
    given = {
        "use_cpu": True,
        "max_steps": 4,
        "learning_rate": 1e-3,
        "warmup_steps": 1,
        "num_generations": 4,
        "per_device_train_batch_size": 4,
        "gradient_accumulation_steps": 2,
        "max_completion_length": 6,
        "logging_steps": 2,
        "save_steps": 2,
        "report_to": "none",
        "disable_tqdm": True,
        **changes,
    }
    return trl.GRPOConfig(str(folder), **given)


def weights(folder):
    return load_file(folder / "policy" / "model.safetensors")


@pytest.mark.quick
def test_a_script_trains_stops_resumes_and_gets_what_the_command_line_gets(micro, tmp_path):
    first, second = Seen(last=1), Seen()
    given = {"algorithm": "grpo", "env": ENV, "max_turns": 1}
    trainer = EpisodeTrainer(micro, arguments(tmp_path / "own"), callbacks=[first], **given)
    settings = trainer.settings
    assert (settings.groups_per_step, settings.group_size, settings.steps) == (2, 4, 4)
    assert (settings.schedule, settings.warmup_updates, settings.save_every) == ("linear", 1, 2)
    assert trainer.train().global_step == 1
    assert checkpoint.step_of(checkpoint.newest(tmp_path / "own" / "checkpoints")) == 1

    trainer = EpisodeTrainer(micro, arguments(tmp_path / "own"), callbacks=[second], **given)
    assert trainer.train(resume_from_checkpoint=True).global_step == 4
    assert [step for step, logs in second.logs if "reward" in logs] == [2, 4]
    assert len(read_metrics(tmp_path / "own" / "metrics.jsonl")) == 4

    train(settings, tmp_path / "command")
    found, expected = weights(tmp_path / "own"), weights(tmp_path / "command")
    assert all(torch.equal(found[name], expected[name]) for name in expected)
    start = load_file(micro / "model.safetensors")
    assert any(not torch.equal(start[name], expected[name]) for name in expected)

    # A run that has ended is not trained again; its model is there all the same.
    trainer = EpisodeTrainer(micro, arguments(tmp_path / "own"), **given)
    assert trainer.train().global_step == 4
    state = trainer.model.state_dict()
    assert all(torch.equal(state[name], found[name]) for name in found)


@pytest.mark.parametrize(
    ("changes", "more", "words"),
    [
        ({"loss_type": "sapo"}, {}, "`loss_type`.*Write one of dapo"),
        ({"loss_type": "bnpo"}, {}, "Write 'dapo'"),
        ({"loss_type": "cispo", "epsilon_high": 0.2}, {}, "`epsilon_high` as the cap"),
        ({"epsilon_high": 0.2}, {"algorithm": "cispo"}, "`epsilon_high` as the cap"),
        ({"loss_type": "grpo"}, {"algorithm": "opmd"}, "no part of opmd's loss"),
        ({"weight_decay": 0.1}, {}, "AdamW without weight decay"),
        ({"use_vllm": True, "vllm_mode": "server"}, {}, "engines=N"),
        ({"top_p": 0.9}, {}, "`top_p`"),
        ({"max_steps": -1}, {}, "set `max_steps`"),
        ({"save_strategy": "epoch"}, {}, "`save_strategy` is epoch"),
        ({"lr_scheduler_type": "polynomial"}, {}, "`lr_scheduler_type` is polynomial"),
        ({}, {"peft_config": LoraConfig(r=4, lora_alpha=8, lora_dropout=0.1)}, "without dropout"),
        ({}, {"reward_funcs": []}, "reward_function"),
        ({}, {"env": ""}, "no environment to train on"),
    ],
)
def test_what_has_no_meaning_on_episodes_is_refused_by_name(micro, tmp_path, changes, more, words):
    with pytest.raises(ConfigError, match=words):
        EpisodeTrainer(micro, arguments(tmp_path, **changes), **{"env": ENV, **more})


def test_arguments_become_settings_and_options(micro, tmp_path):
    args = arguments(
        tmp_path,
        epsilon=0.1,
        beta=0.04,
        use_bias_correction_kl=True,
        steps_per_generation=4,
        num_iterations=2,
        max_steps=8,
        eval_strategy="steps",
        eval_steps=4,
    )
    adapter = LoraConfig(r=4, lora_alpha=8, task_type="CAUSAL_LM")
    trainer = EpisodeTrainer(
        micro, args, env=ENV, peft_config=adapter, eval_episodes=3, max_turns=1
    )
    settings = trainer.settings
    assert settings.options == {
        "clip_low": 0.1,
        "clip_high": 0.1,
        "beta": 0.04,
        "kl_correction": True,
    }
    assert (settings.steps, settings.updates_per_step, settings.groups_per_step) == (2, 4, 4)
    assert (settings.lora_rank, settings.eval_every, settings.eval_episodes) == (4, 1, 3)
    assert trainer.evaluate()["eval_episodes"] == 3


def test_vllm_and_the_scale_of_rewards_are_translated_and_options_are_merged(tmp_path):
    args = arguments(tmp_path, use_vllm=True, scale_rewards=False)
    values = settings_from_arguments(args, {"algorithm": "grpo", "options": {"dual_clip": 3}})
    assert values["options"] == {"scale": "none", "dual_clip": 3}
    assert (values["engines"], values["colocate_all"], values["vllm_required"]) == (1, True, True)
    assert (values["engine_memory"], values["correction"]) == (0.3, "seq_mask")


def test_callbacks_hear_of_checkpoints_and_evaluations_and_can_stop_there(micro, tmp_path):
    heard = []

    class Listener(TrainerCallback):
        def on_save(self, args, state, control, **kwargs):
            saved = Path(args.output_dir, f"checkpoint-{state.global_step}", "config.json")
            heard.append(("save", state.global_step, saved.is_file()))

        def on_evaluate(self, args, state, control, metrics, **kwargs):
            heard.append(("evaluate", state.global_step, metrics["eval_episodes"]))
            control.should_training_stop = True

    args = arguments(tmp_path, eval_strategy="steps", eval_steps=3)
    given = {"env": ENV, "max_turns": 1, "eval_episodes": 2, "verdict_episodes": 0}
    EpisodeTrainer(micro, args, callbacks=[Listener()], **given).train()
    assert heard == [("save", 2, True), ("evaluate", 3, 2), ("save", 3, True)]
    assert not list(tmp_path.glob("checkpoint-*"))


def test_a_loaded_model_is_trained_with_the_adapter_that_was_asked_for(micro, tmp_path):
    loaded = AutoModelForCausalLM.from_pretrained(micro)
    before = {name: tensor.clone() for name, tensor in loaded.state_dict().items()}
    adapter = LoraConfig(r=4, lora_alpha=4, target_modules=["q_proj"], task_type="CAUSAL_LM")
    given = {"algorithm": "grpo", "env": ENV, "max_turns": 1, "peft_config": adapter}
    args = arguments(tmp_path, max_steps=2, save_steps=1, warmup_steps=0)
    trainer = EpisodeTrainer(loaded, args, **given)
    assert trainer.settings.lora_rank == {"r": 4, "lora_alpha": 4, "target_modules": ["q_proj"]}
    assert trainer.train().global_step == 2
    found = json.loads((tmp_path / "policy" / "adapter_config.json").read_text())
    assert (found["r"], found["lora_alpha"], found["target_modules"]) == (4, 4, ["q_proj"])
    trained = {name for name, value in trainer.model.named_parameters() if value.requires_grad}
    assert all("q_proj.lora_" in name for name in trained)
    assert all(torch.equal(before[name], value) for name, value in loaded.state_dict().items())
    # The same script goes on, and its run is over.
    assert EpisodeTrainer(loaded, args, **given).train().global_step == 2
