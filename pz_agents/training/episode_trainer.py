"""TRL's ``GRPOTrainer``, playing real episodes. Nothing else in pz imports trl.

``EpisodeTrainer`` is for scripts of people who know TRL, and it is what ``pz-agents train`` builds.
TRL supplies the loop, the callbacks and the trackers. Where it would generate completions and score
them, an agent plays episodes in an environment; the loss is our algorithm's, taken in micro-batches
that fit (``update.py``). Every step seeds torch's global generator from (run seed, step): no
generator needs saving.
"""

from __future__ import annotations

import math
import warnings
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
import trl
from datasets import Dataset
from torch import Tensor
from transformers import (
    AutoTokenizer,
    PreTrainedTokenizerBase,
    PrinterCallback,
    Trainer,
    TrainerCallback,
)
from transformers.trainer_utils import TrainOutput

from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.rows import TrainRow
from pz_agents.data.env import env_row
from pz_agents.models.adapters import SCALE
from pz_agents.prompting.conversation import for_family, user_text
from pz_agents.training import run
from pz_agents.training.checkpoint import write_folder
from pz_agents.training.critic import policy_and_critic
from pz_agents.training.player import Player, check
from pz_agents.training.policy import PolicyUpdater, StepRows
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

Collect = Callable[[int], Sequence[TrainRow]]
AfterStep = Callable[[int, Mapping[str, float]], bool]

_PLACEHOLDERS = 2
"""Prompts that TRL is given for one update; its groups have at least two."""

_SETTINGS = {
    "learning_rate": "learning_rate",
    "max_grad_norm": "max_grad_norm",
    "temperature": "temperature",
    "seed": "seed",
    "num_generations": "group_size",
    "max_completion_length": "max_new_tokens",
    "num_iterations": "iterations",
}
"""Arguments of ``GRPOConfig`` and the settings that they are."""

_OPTIONS = {
    "beta": "beta",
    "epsilon": "clip_low",
    "epsilon_high": "clip_high",
    "delta": "dual_clip",
    "entropy_coef": "entropy_coef",
    "off_policy_mask_threshold": "off_policy_delta",
}
"""Arguments of ``GRPOConfig`` and the options that they are, where the algorithm has them."""

_TRACKING = (
    *("logging_strategy", "logging_steps", "logging_first_step", "log_level", "disable_tqdm"),
    *("report_to", "run_name", "project", "trackio_space_id", "trackio_bucket_id"),
    "trackio_static_space_id",
)
"""Arguments of ``GRPOConfig`` that TRL's loop reads itself."""

_OTHERS = (
    *("output_dir", "use_cpu", "max_steps", "lr_scheduler_type", "warmup_steps", "bf16"),
    *("per_device_train_batch_size", "gradient_accumulation_steps", "steps_per_generation"),
    *("generation_batch_size", "save_strategy", "save_steps", "save_total_limit"),
    *("eval_strategy", "eval_steps", "do_eval"),
    *("gradient_checkpointing", "activation_checkpointing"),
)
"""Arguments of ``GRPOConfig`` that ``_read`` takes one by one."""

_ADAPTER = (
    *("r", "lora_alpha", "use_rslora", "rank_pattern", "alpha_pattern"),
    *("target_modules", "exclude_modules", "layers_to_transform", "layers_pattern"),
)
"""Arguments of ``LoraConfig`` that an adapter here can have."""

_SCHEDULES = {
    "constant": "constant",
    "constant_with_warmup": "constant",
    "linear": "linear",
    "cosine": "cosine",
    "reduce_lr_on_plateau": "plateau",
}


class EpisodeTrainer(trl.GRPOTrainer):  # type: ignore[misc]
    """Trains a language model on episodes of a text environment.

    Args:
        model: ``tiny``, a folder written by ``save_pretrained``, a name on the Hugging Face hub, or
            a model that is loaded. Of that a copy is trained, which begins in ``output_dir/model``.
        args: as for ``GRPOTrainer``. ``output_dir`` is the run's folder. Arguments that have no
            meaning here are refused by name.
        algorithm: a name in ``pz_agents.algorithms.ALGORITHMS``.
        env: a Gymnasium id of pz_envs.
        callbacks: as for ``GRPOTrainer``.
        peft_config: a ``LoraConfig``; without ``target_modules`` all linear layers but the head.
        processing_class: the tokenizer of a loaded model; None: of the folder that it is from.
        settings: any further setting of ``TrainSettings``, by its name; over ``args``.

    Attributes:
        settings: of the run.
        model: the transformers model, trained in place.

    Raises:
        ConfigError: an argument or a setting is wrong, or has no meaning here.
        ModelError: the model cannot be trained here.
    """

    def __init__(
        self,
        model: Any,
        args: trl.GRPOConfig | None = None,
        *,
        processing_class: PreTrainedTokenizerBase | None = None,
        algorithm: str = "grpo",
        env: str = "",
        callbacks: list[TrainerCallback] | None = None,
        peft_config: Any = None,
        **settings: Any,
    ) -> None:
        loaded = not isinstance(model, str | Path)
        name = model.config.name_or_path if loaded else model
        args = args or trl.GRPOConfig(f"{Path(name).name}-{algorithm}")
        if loaded:
            model = _save_model(model, processing_class, Path(args.output_dir) / "model")
        given = {"model": str(model), "algorithm": algorithm, "env": env, **settings}
        if peft_config is not None:
            given["lora_rank"] = _adapter_of(peft_config)
        chosen = run.settings_of({**_read(args, given), **given}, "EpisodeTrainer")
        check(chosen, plays=chosen.runtime == "local")
        self._load(chosen, Path(args.output_dir), args, callbacks)

    @classmethod
    def of_settings(cls, settings: TrainSettings, folder: Path) -> EpisodeTrainer:
        """Return the trainer of a run that was not begun by TRL's arguments."""
        trainer = cls.__new__(cls)
        trainer._load(settings, folder)
        return trainer

    @classmethod
    def of_updater(
        cls, updater: PolicyUpdater, tokenizer: PreTrainedTokenizerBase, folder: Path
    ) -> EpisodeTrainer:
        """Return a trainer that plays nothing; ``take_steps`` is given rows from anywhere."""
        trainer = cls.__new__(cls)
        trainer._connect(updater, tokenizer, folder)
        return trainer

    def _load(
        self,
        settings: TrainSettings,
        folder: Path,
        args: trl.GRPOConfig | None = None,
        callbacks: list[TrainerCallback] | None = None,
    ) -> None:
        """Load the model, and what plays and judges with it."""
        self.settings = settings
        self.player = Player(settings, idle=settings.sharded and settings.engines > 0)
        self.policy = self.player.policy
        template = for_family(self.player.agent.template, env_row(settings.env).family)
        updater, self.critic = policy_and_critic(
            settings, self.policy, lambda observation: user_text(template, observation, None)
        )
        self._connect(updater, self.policy.chat.tokenizer, folder, args, callbacks)

    def _connect(
        self,
        updater: PolicyUpdater,
        tokenizer: PreTrainedTokenizerBase,
        folder: Path,
        args: trl.GRPOConfig | None = None,
        callbacks: list[TrainerCallback] | None = None,
    ) -> None:
        """Let TRL's loop drive ``updater``; without ``args`` nothing is logged or shown."""
        self.updater = updater
        self._number = 0
        self._rows: StepRows | None = None
        self._collect: Collect
        self._unlogged: defaultdict[str, list[float]] = defaultdict(list)
        # The trainer would set these too, with a warning.
        for name in ("pad_token_id", "bos_token_id", "eos_token_id"):
            setattr(updater.module.generation_config, name, getattr(tokenizer, name))
        super().__init__(
            model=updater.module,
            reward_funcs=_environment_reward,
            args=_loop_arguments(updater, folder, args),
            # TRL wants a prompt for each update; those that count come from the environment.
            train_dataset=Dataset.from_dict({"prompt": [""]}),
            processing_class=tokenizer,
            callbacks=callbacks,
            # The rate is set before each update, so that a resumed run needs no scheduler's state.
            optimizers=(
                updater.optimizer,
                torch.optim.lr_scheduler.LambdaLR(updater.optimizer, lambda _: 1.0),
            ),
        )
        if args is None:
            self.remove_callback(PrinterCallback)

    def _send_telemetry(self) -> None:
        """Send nothing."""

    def train(self, resume_from_checkpoint: str | bool | None = None, **unused: Any) -> TrainOutput:
        """Play and learn until the last step; the folder then has the trained model in ``policy``.

        Args:
            resume_from_checkpoint: None goes on from the newest checkpoint in ``output_dir`` if
                there is one, True fails without one, False begins anew; or a checkpoint's path.
            unused: other arguments of ``GRPOTrainer.train``, which have no meaning here.

        Raises:
            ConfigError: a setting differs from those that the run in ``output_dir`` began with.
        """
        if unused:
            raise ConfigError(f"EpisodeTrainer.train takes no {', '.join(unused)}; leave it out")
        kinds = {None: "auto", True: "must", False: "never"}
        resume = kinds.get(resume_from_checkpoint, str(resume_from_checkpoint))  # type: ignore[arg-type]
        before = self.updater.updates
        folder = Path(self.args.output_dir)
        policy = run.train_both(self.settings, folder, resume=resume, loop=self)
        if self.updater.updates == before:
            self.policy.load_weights(policy)  # the run had ended before
            self.state.global_step = self.settings.steps * self.settings.updates_per_step
        logs = self.state.log_history[-1] if self.state.log_history else {}
        return TrainOutput(self.state.global_step, logs.get("train_loss", math.nan), logs)

    def evaluate(self, *unused: Any, **unused_too: Any) -> dict[str, float]:
        """Play held-out episodes greedily and return what they measure; see ``Player.evaluate``."""
        if unused or unused_too:
            raise ConfigError("EpisodeTrainer.evaluate plays held-out episodes; it takes no data")
        metrics = self.player.evaluate(self.settings.eval_episodes or run.BENCH_EPISODES)
        return {f"eval_{name}": value for name, value in metrics.items()}

    def take_steps(self, first: int, last: int, collect: Collect, after_step: AfterStep) -> None:
        """Take steps ``first`` (from 1) to ``last`` in TRL's loop, over the rows of ``collect``.

        It is called when the weights of the step before are in. ``after_step`` is given each step
        and its metrics; the run ends when it returns False.

        Raises:
            ModelError: too many updates in a row were not finite, or not even a part of a row fits
                into memory.
        """
        if first > last:
            return
        updates = self.updater.settings.updates_per_step
        self._number, self._rows, self._collect = first, None, collect
        self.args.max_steps = last * updates
        self.train_dataset = Dataset.from_dict({"prompt": [""] * (last - first + 1) * updates})
        steps = _Steps(self, after_step, (first - 1) * updates)
        self.add_callback(steps)
        try:
            super().train()
        finally:
            self.remove_callback(steps)

    def training_step(
        self, model: torch.nn.Module, inputs: Any, num_items_in_batch: Any = None
    ) -> Tensor:
        """Leave the gradients of one update and return its loss; ``inputs`` are placeholders."""
        if self._rows is None:
            rows = self._collect(self._number)
            torch.manual_seed(derive_seed(self.updater.settings.seed, "learner", self._number))
            self._rows = self.updater.step_rows(rows)
        loss = self.updater.accumulate(self._rows, self.accelerator.backward)
        return loss.to(self.args.device)

    def track(self, metrics: Mapping[str, float]) -> None:
        """Let the trackers and callbacks have a step's metrics, the next time that TRL logs."""
        for name, value in metrics.items():
            self._unlogged[name].append(value)

    def log(self, logs: dict[str, float], start_time: float | None = None) -> None:
        """Log the means of the metrics since the last time."""
        means = {name: sum(values) / len(values) for name, values in self._unlogged.items()}
        self._unlogged.clear()
        Trainer.log(self, {**logs, **means}, start_time)


class _Steps(TrainerCallback):  # type: ignore[misc]
    """Guards each update and reports each step (of one or more updates over the same rows)."""

    def __init__(self, trainer: EpisodeTrainer, after_step: AfterStep, updates_done: int) -> None:
        self._trainer = trainer
        self._after_step = after_step
        self._updates_done = updates_done
        self._updates: list[dict[str, float]] = []
        self._stops = False

    def on_train_begin(self, args: Any, state: Any, control: Any, **kwargs: Any) -> None:
        state.global_step = self._updates_done

    def on_pre_optimizer_step(self, args: Any, state: Any, control: Any, **kwargs: Any) -> None:
        self._updates.append(self._trainer.updater.before_update())

    def on_step_end(self, args: Any, state: Any, control: Any, **kwargs: Any) -> None:
        trainer = self._trainer
        # Another callback may end the run, but only after a whole step.
        self._stops |= control.should_training_stop
        control.should_training_stop = False
        if len(self._updates) < trainer.updater.settings.updates_per_step:
            return
        trainer.updater.fetch_weights()
        metrics = trainer.updater.step_metrics(self._updates)
        self._updates.clear()
        step = trainer._number
        trainer._number += 1
        trainer._rows = None
        goes_on = self._after_step(step, metrics)
        control.should_training_stop = self._stops or not goes_on


def _environment_reward(**columns: Any) -> list[float]:
    """Stand in for the reward function that TRL asks for: environments pay their episodes."""
    raise NotImplementedError


def _read(args: trl.GRPOConfig, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that TRL's arguments stand for, where ``given`` has no others.

    Raises:
        ConfigError: an argument has no meaning here; the message names it.
    """
    algorithm = load_algorithm(str(given["algorithm"]))
    usual = type(args)(args.output_dir, use_cpu=True)
    known = {*_SETTINGS, *_TRACKING, *_OTHERS}
    options = {}
    for name in type(args).__dataclass_fields__:
        value = getattr(args, name)
        if name in known or value == getattr(usual, name):
            continue
        if _OPTIONS.get(name) not in type(algorithm.defaults).model_fields:
            raise ConfigError(
                f"GRPOConfig: `{name}` ({value!r}) has no meaning for {given['algorithm']} on "
                "episodes; leave it out. All settings of a run can be given to EpisodeTrainer by "
                "their names: pz-agents train --print-config"
            )
        options[_OPTIONS[name]] = value
    values: dict[str, Any] = {name: getattr(args, key) for key, name in _SETTINGS.items()}
    if options:
        values["options"] = options
    minibatches = max(args.steps_per_generation // args.gradient_accumulation_steps, 1)
    updates = minibatches * args.num_iterations
    if args.max_steps < 1 and "steps" not in given:
        raise ConfigError(
            "GRPOConfig: set `max_steps`, the number of updates; an environment's tasks have no end"
        )
    schedule = str(getattr(args.lr_scheduler_type, "value", args.lr_scheduler_type))
    if schedule not in _SCHEDULES:
        raise ConfigError(
            f"GRPOConfig: `lr_scheduler_type` is {schedule}; allowed are {', '.join(_SCHEDULES)}"
        )
    steps = given.get("steps") or math.ceil(args.max_steps / updates)
    values |= {
        "steps": steps,
        "schedule": _SCHEDULES[schedule],
        "warmup_updates": args.get_warmup_steps(steps * updates),
        "groups_per_step": max(args.generation_batch_size // args.num_generations, 1),
        "policy_update_steps": minibatches,
        "precision": "auto" if args.bf16 else "float32",
        "gradient_checkpointing": bool(args.gradient_checkpointing),
        "save_every": _every("save", args, steps, updates) or steps,
        "keep_checkpoints": args.save_total_limit or steps,
    }
    if evaluates := _every("eval", args, steps, updates):
        values |= {"eval_every": evaluates, "eval_episodes": run.BENCH_EPISODES}
    return values


def _every(what: str, args: trl.GRPOConfig, steps: int, updates: int) -> int | None:
    """Return how many steps lie between saving or evaluating; None: never."""
    strategy = str(getattr(getattr(args, f"{what}_strategy"), "value", ""))
    if strategy == "no":
        return None
    if strategy != "steps":
        raise ConfigError(f"GRPOConfig: `{what}_strategy` is {strategy}; allowed are steps and no")
    every = getattr(args, f"{what}_steps") or args.logging_steps
    between: float = every * steps if every < 1 else every / updates
    return math.ceil(between)


def _save_model(model: Any, tokenizer: Any, folder: Path) -> Path:
    """Write a loaded model to ``folder``, where every process of the run finds it; return that."""
    if hasattr(model, "peft_config"):
        raise ConfigError("the model has an adapter already; give the one below, and peft_config")
    tokenizer = tokenizer or AutoTokenizer.from_pretrained(model.config.name_or_path)

    def write(into: Path) -> None:
        model.save_pretrained(into)
        tokenizer.save_pretrained(into)

    write_folder(folder, write)
    return folder


def _adapter_of(config: Any) -> int | dict[str, Any]:
    """Return the setting `lora_rank` that peft's configuration of an adapter stands for."""
    usual = type(config)().to_dict()
    changed = {key: value for key, value in config.to_dict().items() if value != usual[key]}
    unfit = changed.keys() - {*_ADAPTER, "task_type"}
    if config.peft_type != "LORA" or unfit:
        raise ConfigError(
            f"peft_config: {', '.join(sorted(unfit)) or config.peft_type} has no meaning here. "
            f"Allowed is a LoraConfig with {', '.join(_ADAPTER)}; leave out what else it has"
        )
    if changed.get("target_modules") == "all-linear":
        del changed["target_modules"]  # that is what is usual here
    arguments = {"r": config.r, "lora_alpha": config.lora_alpha}
    for key in changed.keys() & set(_ADAPTER):
        value = changed[key]
        arguments[key] = sorted(value) if isinstance(value, set) else value
    plain = arguments == {"r": config.r, "lora_alpha": SCALE * config.r}
    return config.r if plain else arguments


def _loop_arguments(
    updater: PolicyUpdater, folder: Path, args: trl.GRPOConfig | None
) -> trl.GRPOConfig:
    """Return what TRL's loop is told: one update a step, and nothing that the run does itself."""
    tracking = {"logging_strategy": "no", "report_to": "none", "disable_tqdm": True}
    if args is not None:
        tracking = {name: getattr(args, name) for name in _TRACKING if hasattr(args, name)}
    with warnings.catch_warnings():
        # Renamed in transformers; only the old name works in all versions we allow.
        warnings.simplefilter("ignore", FutureWarning)
        return trl.GRPOConfig(
            output_dir=str(folder),
            max_steps=1,
            per_device_train_batch_size=_PLACEHOLDERS,
            num_generations=_PLACEHOLDERS,
            gradient_accumulation_steps=1,
            steps_per_generation=1,
            temperature=updater.settings.temperature,
            beta=0.0,
            max_grad_norm=0.0,
            seed=derive_seed(updater.settings.seed, "trl") % 2**31,
            use_cpu=updater.module.device.type == "cpu",
            bf16=False,
            gradient_checkpointing=False,
            shuffle_dataset=False,
            save_strategy="no",
            dataloader_pin_memory=False,
            **tracking,
        )
