"""A training run in a folder: the same for every algorithm, and the same call resumes it.

The run keeps the lock, the checkpoints, the metrics and the log; it evaluates, saves and stops at
the right steps. What is learned, and from what, is a ``Trainer``'s business: see ``trainer.py``.

The folder holds ``config.json``, ``metrics.jsonl``, ``timings.jsonl``, ``checkpoints/``, ``logs/``,
and at the end ``policy/`` and ``training_metrics.png``. What a step does follows from the state
before it and (run seed, step) alone, and a checkpoint is that whole state. So a run that was killed
and called again ends with the same bytes as one that was not.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import math
import os
import shutil
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents._legacy.checkpoints import settings_path
from pz_agents._legacy.preset_rates import keep_stored_rate
from pz_agents._legacy.r3l_defaults import keep_stored_defaults
from pz_agents.algorithms import load_trainer
from pz_agents.errors import ModelError, PassTooLargeError, is_out_of_memory
from pz_agents.interrupt import Interrupt
from pz_agents.runtime import LostError
from pz_agents.training import checkpoint
from pz_agents.training._run_files import check_json_format, read_json, write_json
from pz_agents.training.checkpoint import explain_full_disk, room_for_another
from pz_agents.training.loading import settings_of as settings_of
from pz_agents.training.metrics import (
    STEPS,
    MetricsLog,
    Warnings,
    log_to,
    metrics_text,
    plot_metrics,
    read_metrics,
)
from pz_agents.training.schedules import Stopper
from pz_agents.training.settings import check_resumable
from pz_agents.training.trainer import Trainer
from pz_envs.errors import InfraError, PzError
from pz_envs.files import take_lock

OnProgress = Callable[[int, int, Mapping[str, float]], None]


_logger = logging.getLogger(__name__)


MOST_RESTARTS = 3
"""How often a run goes on by itself from one checkpoint after a learner rank was lost."""


def train(
    settings: Any,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: OnProgress | None = None,
    **parts: Any,
) -> Path:
    """Train until ``settings.steps`` steps are done and return the final policy's folder.

    A run that is finished returns at once; one that was cut short goes on from its newest whole
    checkpoint. Ctrl-C and SIGTERM leave a checkpoint of the last step and raise KeyboardInterrupt,
    of SIGTERM its subclass ``Terminated``. A file ``finish`` in the folder ends the run early.

    Args:
        settings: what to do; their algorithm decides which ``Trainer`` does it.
        folder: of this run alone.
        resume: ``auto``, ``never``, ``must`` or a checkpoint's path; see ``checkpoint.choose``.
        on_progress: called after each step with the step, the number of steps, and its metrics.
        parts: for the algorithm's ``Trainer``; see there.

    Raises:
        ConfigError: a setting is wrong, or differs from those the run in ``folder`` began with.
        DataError: every checkpoint in ``folder`` is damaged, or a later release wrote the run.
        InfraError: another process trains in ``folder``, or episodes keep failing.
        ModelError: the model cannot be trained, memory ran out, or its loss is no longer finite.
        LostError: a learner rank died, again and again; the same call resumes the run.
    """
    return train_with(settings, Path(folder), resume, on_progress, parts)


def train_with(
    settings: Any,
    folder: Path,
    resume: str,
    on_progress: OnProgress | None,
    parts: Mapping[str, Any],
    start: Callable[[Any, contextlib.ExitStack], Mapping[str, Any]] | None = None,
) -> Path:
    """Do what ``train`` does, with more parts that are started once the folder is this run's.

    ``start`` gets the settings and a stack that ends with the run, and returns those parts. They
    may write into the folder, as the processes of a fleet do with their logs.
    """
    trainer = load_trainer(settings.algorithm)
    checkpoint.check_formats(folder)
    settings = _with_stored_defaults(settings, folder, resume)
    trainer.check_folder(settings, folder, resume, **parts)
    _check_resume(settings, folder, resume)
    with _alone_in(folder), _explain_memory(trainer, settings), contextlib.ExitStack() as stack:
        if start is not None:
            if resume == "never":  # set the old run aside before the new logs are there
                checkpoint.choose(folder, resume)
                resume = "auto"
            parts = {**parts, **start(settings, stack)}
        losses: Counter[int] = Counter()
        while True:
            try:
                return _train(trainer, settings, folder, resume, on_progress, parts)
            except LostError as error:
                step = checkpoint.last_step(folder)
                # A pass that was too large is smaller the next time, so these come to an end.
                losses[step] += not isinstance(error, PassTooLargeError)
                if losses[step] > MOST_RESTARTS or not trainer.may_restart(settings, **parts):
                    raise
                _logger.warning("%s; going on from the last checkpoint (step %d)", error, step)
            resume = "auto"
            gc.collect()  # the model, before it is loaded again


def _with_stored_defaults(settings: Any, folder: Path, resume: str) -> Any:
    """Return ``settings`` with the algorithm's defaults that the run to resume began with."""
    if resume == "never" or not hasattr(settings, "options"):
        return settings
    stored = [*map(settings_path, checkpoint.candidates(folder, resume)), folder / "config.json"]
    for path in filter(Path.is_file, stored):
        with contextlib.suppress(PzError):  # a damaged checkpoint is reported later
            saved = read_json(path)
            if saved.get("algorithm") != settings.algorithm:
                break
            settings = keep_stored_rate(saved, settings)
            options = keep_stored_defaults(saved, settings.options)
            is_same = options == settings.options
            return settings if is_same else settings.model_copy(update={"options": options})
    return settings


def _check_resume(settings: Any, folder: Path, resume: str) -> None:
    """Refuse settings that do not fit the checkpoint to resume, before the folder is changed."""
    for candidate in checkpoint.candidates(folder, resume):
        check_json_format(candidate / checkpoint.MANIFEST)
        try:
            check_resumable(read_json(settings_path(candidate)), settings, str(folder))
        except PzError:
            # Hashing a checkpoint is slow, so it is done only to see whether this one counts.
            if not checkpoint.problems(candidate):
                raise
        else:
            return


@contextlib.contextmanager
def _alone_in(folder: Path) -> Iterator[None]:
    """Hold the run's lock, so that no other process trains in the folder."""
    folder.mkdir(parents=True, exist_ok=True)
    lock = take_lock(folder / "run.lock", folder, "that trains")
    try:
        yield
    finally:
        os.close(lock)


@contextlib.contextmanager
def _explain_memory(kind: type[Trainer], settings: Any) -> Iterator[None]:
    """Turn memory that ran out, in this process or another, into an error with advice."""
    try:
        yield
    except (MemoryError, RuntimeError, PzError) as error:
        if not is_out_of_memory(error):
            raise
        cause = str(error).partition("\n")[0][:200] or type(error).__name__
        raise ModelError(
            f"memory ran out ({cause}); the last checkpoint is whole. "
            f"{kind.memory_advice(settings)}"
        ) from error


def _train(
    kind: type[Trainer],
    settings: Any,
    folder: Path,
    resume: str,
    on_progress: OnProgress | None,
    parts: Mapping[str, Any],
) -> Path:
    """Train from the checkpoint there is until the end, or until a learner rank is lost."""
    resumed = checkpoint.choose(folder, resume)
    if resumed:
        check_resumable(read_json(settings_path(resumed)), settings, str(folder))
    policy = folder / "policy"
    done = checkpoint.step_of(resumed) if resumed else 0
    if resumed and done >= settings.steps and not checkpoint.problems(policy):
        return policy
    with explain_full_disk(folder), log_to(folder / "logs"), Interrupt() as interrupt:
        if not (folder / "config.json").is_file():
            write_settings(folder, settings)  # an explorer may start while the model loads
        with contextlib.closing(kind(settings, folder, resumed, **parts)) as trainer:
            run = _Run(settings, folder, trainer, interrupt, done)
            try:
                write_settings(folder, settings)  # only now that nothing was refused
                if not run.stopper.stopped and not run.finished:
                    run.take_steps(on_progress)
            except LostError as error:
                if interrupt.requested:  # the signal has ended other processes too
                    raise interrupt.requested from error
                raise
            finally:
                run.metrics.close()
                if interrupt.requested and run.done:
                    _draw(folder)
    newest = checkpoint.newest(folder / "checkpoints")
    if newest is None:
        raise InfraError(f"the last checkpoint in {folder / 'checkpoints'} has gone; run again")
    checkpoint.write_folder(policy, partial(kind.copy_policy, newest))
    _draw(folder)
    return policy


class _Run:
    """The steps of a run: when to evaluate, save and stop, and what is written of each."""

    def __init__(
        self, settings: Any, folder: Path, trainer: Trainer, interrupt: Interrupt, done: int
    ) -> None:
        self.settings, self.folder = settings, folder
        self.trainer, self.interrupt = trainer, interrupt
        self.done = self.saved = done
        self.metrics = MetricsLog(
            folder, done, monitor=settings.monitor, config=settings.resolved()
        )
        lines = read_metrics(folder / "metrics.jsonl")
        # Only runs of language models have this setting.
        self.stopper = Stopper(getattr(settings, "early_stopping", None), lines)
        rewards = [line["reward"] for line in lines if line.get("reward") is not None]
        self.rewards = deque(rewards, settings.save_every)
        self.finished = done > 0 and (folder / checkpoint.FINISH).exists()
        self.warnings = Warnings()
        self.began = self.collected = 0.0

    def take_steps(self, on_progress: OnProgress | None) -> None:
        """Take every step that is left, saving now and then and always at the end."""

        def after_step(step: int, metrics: dict[str, float]) -> bool:
            goes_on = self._after_step(step, metrics)
            if on_progress is not None:
                on_progress(step, self.settings.steps, metrics)
            return goes_on and not self.interrupt.requested

        first, last = self.done + 1, self.settings.steps
        try:
            self.trainer.take_steps(first, last, self._collect, after_step)
        except BaseException as error:
            # While episodes are played the state is that of the last whole step.
            whole = self.interrupt.may_raise or (
                isinstance(error, InfraError) and self.trainer.undo_step()
            )
            if whole and self.done > self.saved:
                self._save(None)
            raise
        if self.done > self.saved:
            self._save(None)  # the run was ended between two checkpoints
        if self.stopper.stopped:
            _logger.warning(
                "stopped early after step %d: %s", self.done, self.settings.early_stopping
            )
        elif self.interrupt.requested and self.done < last:
            raise self.interrupt.requested

    def _collect(self, step: int) -> None:
        self.began = time.monotonic()
        with self.interrupt.allowed():
            self.trainer.collect(step)
        self.collected = time.monotonic()

    def _after_step(self, step: int, metrics: dict[str, float]) -> bool:
        """Complete and write a step's metrics, and save where it is time; False: the run ends."""
        settings = self.settings
        self.done = step
        self.finished = (self.folder / checkpoint.FINISH).exists()
        learned = time.monotonic()
        metrics["step"] = step
        if not math.isnan(metrics.get("reward", math.nan)):
            self.rewards.append(metrics["reward"])
        score = self._evaluate(metrics)
        stops = self.stopper.observe(metrics) or self.finished
        metrics["seconds"] = time.monotonic() - self.began
        metrics["rollout_seconds"] = self.collected - self.began
        metrics["learn_seconds"] = learned - self.collected
        self.metrics.write(metrics)
        self.warnings.observe(metrics)
        if stops or step % settings.save_every == 0 or step == settings.steps:
            self._save(score)
        STEPS.info("step %d/%d %s", step, settings.steps, metrics_text(metrics))
        return not stops

    def _evaluate(self, metrics: dict[str, float]) -> float | None:
        """Evaluate where it is time, adding to the metrics; return how good the weights are.

        None where only evaluated weights are compared and these are not.
        """
        settings, step = self.settings, self.done
        if not settings.eval_episodes:
            return sum(self.rewards) / len(self.rewards) if self.rewards else None
        last = self.finished or step == settings.steps
        if step % (settings.eval_every or settings.save_every) and not last:
            return None
        evaluated, score = self.trainer.evaluate()
        metrics.update(evaluated)
        return score

    def _save(self, score: float | None) -> None:
        """Write a checkpoint of the steps that are done; without room, only a warning."""
        self.metrics.sync()
        checkpoints = self.folder / "checkpoints"
        last = self.finished or self.done >= self.settings.steps
        if not room_for_another(checkpoints) and not last:
            _logger.warning("no room for a checkpoint of step %d in %s", self.done, checkpoints)
            return
        keep = self.settings.keep_checkpoints
        checkpoint.save(checkpoints, self.done, self._write, keep, score)
        self.saved = self.done

    def _write(self, folder: Path) -> None:
        self.trainer.save(folder)
        shutil.copyfile(self.folder / "config.json", folder / "config.json")


def write_settings(folder: Path, settings: Any) -> None:
    """Write the run's ``config.json``."""
    write_json(folder / "config.json", settings.resolved(), indent=1)


def _draw(folder: Path) -> None:
    plot_metrics(read_metrics(folder / "metrics.jsonl"), folder / "training_metrics")
