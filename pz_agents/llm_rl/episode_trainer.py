"""TRL's ``GRPOTrainer``, training on episodes of an environment.

``pz-agents train`` builds ``EpisodeTrainer``, and scripts written for TRL can use it directly. TRL
supplies the loop, the callbacks and the trackers. The step itself is in ``trainer.py``.
"""

import contextlib
import copy
import math
import warnings
from collections import defaultdict
from collections.abc import Callable, Iterator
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

from pz_agents.algorithms import Algorithm, name_algorithm
from pz_agents.config.keys import keys_of_command
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.checks import check
from pz_agents.llm_rl.fresh_start import find_lessons
from pz_agents.llm_rl.layout import remove_layout
from pz_agents.llm_rl.models import load_models
from pz_agents.llm_rl.modes import BENCH_EPISODES, train_both
from pz_agents.llm_rl.trl_arguments import TRACKING, adapter_setting, settings_from_arguments
from pz_agents.models.weights.quantized import import_bitsandbytes
from pz_agents.policy_records.play import PlayRecord
from pz_agents.settings import resolve
from pz_agents.training.base_model import find_untrained_end
from pz_agents.training.checkpoint import last_step, steps_in, write_folder
from pz_agents.training.resuming import keep_stored_values
from pz_agents.training.settings import TrainSettings
from pz_agents.training.trainer import AfterStep, Collect, Learn
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

_PLACEHOLDERS = 2
"""Prompts that TRL is given for one update; its groups have at least two."""

_BEFORE_STEP, _AFTER_STEP = "on_pre_optimizer_step", "on_optimizer_step"

import_bitsandbytes(required=False)  # TRL imports it with its trainer


class EpisodeTrainer(trl.GRPOTrainer):  # type: ignore[misc]
    """Trains a language model on episodes of a text environment.

    Args:
        model: ``tiny``, a folder written by ``save_pretrained``, a name on the Hugging Face hub, or
            a model that is loaded. Of that a copy is trained, which begins in ``output_dir/model``.
        args: as for ``GRPOTrainer``. ``output_dir`` is the run's folder. An argument that pz
            cannot follow is refused, with what to write instead.
        algorithm: a name such as ``grpo`` or ``./file.py:Name``, or an ``Algorithm``.
        env: a Gymnasium id of pz_envs.
        callbacks: as for ``GRPOTrainer``.
        peft_config: a ``LoraConfig``; without ``target_modules`` all linear layers but the head.
        processing_class: the tokenizer of a loaded model; None: of the folder that it is from.
        settings: any further setting of ``TrainSettings``, by its name; over ``args``.

    Attributes:
        settings: of the run.
        model: the transformers model, trained in place.

    Raises:
        ConfigError: an argument or a setting is wrong, or is not supported.
        ModelError: the model cannot be trained here.
    """

    def __init__(
        self,
        model: Any,
        args: trl.GRPOConfig | None = None,
        *,
        processing_class: PreTrainedTokenizerBase | None = None,
        algorithm: str | Algorithm = "grpo",
        env: str = "",
        callbacks: list[TrainerCallback] | None = None,
        peft_config: Any = None,
        **settings: Any,
    ) -> None:
        loaded = not isinstance(model, str | Path)
        name = model.config.name_or_path if loaded else model
        algorithm = name_algorithm(algorithm)
        args = args or trl.GRPOConfig(f"{Path(name).name}-{algorithm.rpartition(':')[2]}")
        if loaded:
            model = _save_model(model, processing_class, Path(args.output_dir) / "model")
        given = {"model": str(model), "algorithm": algorithm, "env": env, **settings}
        if peft_config is not None:
            given["lora_rank"] = adapter_setting(peft_config)
        values = settings_from_arguments(args, given)  # TRL's defaults, not presets
        presets = ",".join(filter(None, ("none", values.get("preset"))))
        chosen = resolve(values | {"preset": presets}, "EpisodeTrainer", record=PlayRecord())
        chosen = remove_layout(chosen)  # as in TRL, vLLM samples only with `use_vllm`
        if chosen.backend != "pz":
            raise ConfigError("EpisodeTrainer has pz's learner; for `backend`, use pz_agents.train")
        check(chosen, plays=chosen.runtime == "local")
        is_new = not last_step(Path(args.output_dir))
        if is_new and (row := find_untrained_end(chosen.model, find_lessons(chosen))):
            raise ConfigError(
                f"An adapter cannot learn to end a turn: {name} has not learned `{row.name}`. Use "
                "pz_agents.train, which gives that token a row of its own, or train all weights"
            )
        with keys_of_command(given):
            self._load(chosen, Path(args.output_dir), args, callbacks)

    @classmethod
    def of_settings(cls, settings: TrainSettings, folder: Path) -> EpisodeTrainer:
        """Return the trainer of a run that was not begun by TRL's arguments."""
        trainer = cls.__new__(cls)
        trainer._load(settings, folder)
        return trainer

    def _load(
        self,
        settings: TrainSettings,
        folder: Path,
        args: trl.GRPOConfig | None = None,
        callbacks: list[TrainerCallback] | None = None,
    ) -> None:
        """Load the models and set up TRL's loop; without ``args`` nothing is logged or shown."""
        self.settings = settings
        self._tells_callbacks = args is not None
        self._saved_step = 0
        self.models = load_models(settings)
        self.player, self.updater, self.critic = self.models
        self.policy = self.player.policy
        updater, tokenizer = self.updater, self.policy.chat_tokenizer.tokenizer
        self._collect: Collect
        self._learn: Learn
        self._step_metrics: dict[str, float] = {}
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
            # The updater steps the optimizer and sets its rate. TRL's step finds no gradients.
            optimizers=(
                updater.optimizer,
                torch.optim.lr_scheduler.LambdaLR(updater.optimizer, lambda _: 1.0),
            ),
        )
        for event in (_BEFORE_STEP, _AFTER_STEP):  # `_optimizer_events` sends them in TRL's place
            setattr(self.callback_handler, event, lambda args, state, control, **unused: control)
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
        folder = Path(self.args.output_dir)
        with keys_of_command(self.settings.resolved()):
            if (kept := keep_stored_values(self.settings, folder, resume)) != self.settings:
                callbacks = self.callback_handler.callbacks
                self._load(kept, folder, self.args)  # the models were loaded for the other values
                self.callback_handler.callbacks = callbacks
            before, self._saved_step = self.updater.updates, last_step(folder)
            policy = train_both(self.settings, folder, resume=resume, loop=self)
        self._announce_checkpoint()  # of a run that was stopped between two
        if self.updater.updates == before:
            self.policy.load_weights(policy)  # the run had ended before
            self.state.global_step = self.settings.steps * self.settings.updates_per_step
        logs = self.state.log_history[-1] if self.state.log_history else {}
        if (verdict := policy.verdict) is not None:
            logs = {**logs, **verdict.metrics()}
        return TrainOutput(self.state.global_step, logs.get("train_loss", math.nan), logs)

    def _announce_checkpoint(self) -> None:
        """Call ``on_save`` if a checkpoint is new. Meanwhile TRL's name for it links to it."""
        folder = Path(self.args.output_dir)
        if not self._tells_callbacks or last_step(folder) == self._saved_step:
            return
        self._saved_step = last_step(folder)
        link = folder / f"checkpoint-{self.state.global_step}"
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(OSError):  # a file system without links
                link.symlink_to(steps_in(folder / "checkpoints")[0].relative_to(folder) / "policy")
                stack.callback(link.unlink, missing_ok=True)
            self.callback_handler.on_save(self.args, self.state, self.control)

    def _announce_evaluation(self, metrics: dict[str, float]) -> None:
        measured = {name: value for name, value in metrics.items() if name.startswith("eval_")}
        if measured:
            self.callback_handler.on_evaluate(self.args, self.state, self.control, measured)

    def evaluate(self, *unused: Any, **unused_too: Any) -> dict[str, float]:
        """Play held-out episodes greedily and return what they measure; see ``Player.evaluate``."""
        if unused or unused_too:
            raise ConfigError("EpisodeTrainer.evaluate plays held-out episodes; it takes no data")
        metrics = self.player.evaluate(self.settings.eval_episodes or BENCH_EPISODES)
        metrics = {f"eval_{name}": value for name, value in metrics.items()}
        self._announce_evaluation(metrics)
        return metrics

    def take_steps(
        self, first: int, last: int, collect: Collect, learn: Learn, after_step: AfterStep
    ) -> None:
        """Run TRL's loop over steps ``first`` (from 1) to ``last``.

        Each step calls ``collect`` and then ``learn``. ``after_step`` gets the step and its
        metrics, and ends the run by returning False.
        """
        if first > last:
            return
        updates = self.settings.updates_per_step
        self._collect, self._learn = collect, learn
        self._saved_step = first - 1
        self.args.max_steps = last * updates
        self.train_dataset = Dataset.from_dict({"prompt": [""] * (last - first + 1) * updates})

        def report(step: int) -> bool:
            goes_on = after_step(step, self._step_metrics)
            for name, value in self._step_metrics.items():
                self._unlogged[name].append(value)
            self._announce_evaluation(self._step_metrics)
            self._announce_checkpoint()
            return goes_on and not self.control.should_training_stop

        callback = _StepEnd(report, first, updates)
        self.add_callback(callback)
        try:
            super().train()
        finally:
            self.remove_callback(callback)

    def training_step(
        self, model: torch.nn.Module, inputs: Any, num_items_in_batch: Any = None
    ) -> Tensor:
        """Collect episodes, learn from them and return the mean loss; ``inputs`` are placeholders.

        TRL counts optimizer updates. Of a step with several, the first call takes them all.
        """
        done, update = divmod(self.state.global_step, self.settings.updates_per_step)
        if update == 0:
            self._collect(done + 1)
            with self._optimizer_events():
                self._step_metrics = self._learn(done + 1)
        return torch.tensor(self._step_metrics["loss"], device=self.args.device)

    @contextlib.contextmanager
    def _optimizer_events(self) -> Iterator[None]:
        """Call the callbacks around each of the updater's optimizer steps, as TRL does its own.

        They see the clipped gradients. An update that is skipped has none, nor has this process
        where learner ranks train.
        """
        state, optimizer = copy.copy(self.state), self.updater.optimizer

        def before(*unused: Any) -> None:
            self.callback_handler.call_event(_BEFORE_STEP, self.args, state, self.control)

        def after(*unused: Any) -> None:
            self.callback_handler.call_event(_AFTER_STEP, self.args, state, self.control)
            state.global_step += 1

        with optimizer.register_step_pre_hook(before), optimizer.register_step_post_hook(after):
            yield

    def log(self, logs: dict[str, float], start_time: float | None = None) -> None:
        """Log the means of the metrics since the last time."""
        means = {name: sum(values) / len(values) for name, values in self._unlogged.items()}
        self._unlogged.clear()
        Trainer.log(self, {**logs, **means}, start_time)


class _StepEnd(TrainerCallback):  # type: ignore[misc]
    """Calls ``report`` after the last update of each step, and lets training stop only there."""

    def __init__(self, report: Callable[[int], bool], first: int, updates_per_step: int) -> None:
        self._report, self._first, self._updates = report, first, updates_per_step
        self._stops = False

    def on_train_begin(self, args: Any, state: Any, control: Any, **kwargs: Any) -> None:
        state.global_step = (self._first - 1) * self._updates

    def on_step_end(self, args: Any, state: Any, control: Any, **kwargs: Any) -> None:
        self._stops |= control.should_training_stop  # another callback asked for it
        control.should_training_stop = False
        step, update = divmod(state.global_step, self._updates)
        if update == 0:
            control.should_training_stop = not self._report(step) or self._stops


def _environment_reward(**columns: Any) -> list[float]:
    """Stand in for the reward function that TRL asks for: environments pay their episodes."""
    raise NotImplementedError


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


def _loop_arguments(
    updater: PolicyUpdater, folder: Path, args: trl.GRPOConfig | None
) -> trl.GRPOConfig:
    """Return what TRL's loop is told: one update a step, and nothing that the run does itself."""
    tracking = {"logging_strategy": "no", "report_to": "none", "disable_tqdm": True}
    if args is not None:
        tracking = {name: getattr(args, name) for name in TRACKING if hasattr(args, name)}
    # transformers has renamed an argument; only the old name works in all versions that pz allows.
    with warnings.catch_warnings(action="ignore", category=FutureWarning):
        arguments = trl.GRPOConfig(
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
    # With several visible GPUs TRL would refuse to start. The updater decides where models run.
    arguments._n_gpu = min(arguments.n_gpu, 1)
    return arguments
