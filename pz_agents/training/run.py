"""A training run in a folder: the same for every algorithm, and the same call resumes it.

The run keeps the lock, the checkpoints, the metrics and the log; it evaluates, saves and stops at
the right steps. What is learned, and from what, is a ``Trainer``'s business: there is one for
language models (``language_model.py``), one for UniZero and PriorZero, and one for its PPO.

The folder holds ``config.json``, ``metrics.jsonl``, ``timings.jsonl``, ``checkpoints/``, ``logs/``,
and at the end ``policy/`` and ``training_metrics.png``. What a step does follows from the state
before it and (run seed, step) alone, and a checkpoint is that whole state. So a run that was killed
and called again ends with the same bytes as one that was not.

An explorer and a trainer may also be two commands that share the folder: episodes go through
``experience.db``, weights through ``weights/``. Either may be killed and started again. How far the
explorer plays ahead follows from the settings (``batches_ahead``); at 0 the two work in turn.
"""

from __future__ import annotations

import contextlib
import csv
import gc
import io
import logging
import math
import os
import shutil
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from pz_agents._legacy.checkpoints import settings_path
from pz_agents.algorithms import load_trainer
from pz_agents.config import has_place, parse_settings, set_nested
from pz_agents.errors import ModelError, PassTooLargeError, is_out_of_memory
from pz_agents.interrupt import Interrupt
from pz_agents.models import merge_adapter
from pz_agents.rollout import ExperienceStore
from pz_agents.rollout.loop import FailureBudget
from pz_agents.runtime import LostError, open_runtime
from pz_agents.training import checkpoint
from pz_agents.training._run_files import check_json_format, read_json, write_json
from pz_agents.training.checkpoint import explain_full_disk, room_for_another
from pz_agents.training.fleet import Fleet
from pz_agents.training.metrics import (
    STEPS,
    MetricsLog,
    Warnings,
    log_to,
    metrics_text,
    plot_bench,
    plot_metrics,
    read_metrics,
)
from pz_agents.training.player import Player
from pz_agents.training.presets import merge_presets, preset_names, resolve
from pz_agents.training.schedules import Stopper
from pz_agents.training.settings import TrainSettings, check_resumable
from pz_envs.errors import ConfigError, InfraError, PzError
from pz_envs.files import take_lock, write_atomic

OnProgress = Callable[[int, int, Mapping[str, float]], None]
Collect = Callable[[int], None]
AfterStep = Callable[[int, dict[str, float]], bool]

_logger = logging.getLogger(__name__)

MOST_RESTARTS = 3
"""How often a run goes on by itself from one checkpoint after a learner rank was lost."""

BENCH_EPISODES = 100
"""Episodes with which ``bench`` measures a checkpoint, where the settings name none."""

_POLL_SECONDS = 0.05
_REMIND_SECONDS = 60.0


class Trainer:
    """What an algorithm gives a run: it collects, learns, evaluates, and saves its state.

    It is made with the run's settings and folder, the checkpoint to go on from (None: the run
    begins), and what ``train`` was given beside the settings.
    """

    Settings: ClassVar[Any]
    """The kind of its settings."""

    MODES: ClassVar[frozenset[str]] = frozenset({"both"})
    """What ``pz-agents train --mode`` can be."""

    def __init__(self, settings: Any, folder: Path, resumed: Path | None, **parts: Any) -> None:
        raise NotImplementedError

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise what is wrong with the settings; ``plays``: this machine needs the environment."""

    @classmethod
    def check_folder(cls, settings: Any, folder: Path, resume: str, **parts: Any) -> None:
        """Raise what keeps a run from beginning in ``folder``, before anything in it changes."""
        cls.check(settings)

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether the run may go on by itself after a process that it needs was lost."""
        return False

    @staticmethod
    def memory_advice(settings: Any) -> str:
        """Return what to change after memory ran out."""
        return "Take a smaller model or smaller batches; --print-config lists the settings."

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        raise NotImplementedError

    @staticmethod
    def copy_policy(newest: Path, target: Path) -> None:
        """Copy the policy of the checkpoint ``newest`` into the folder ``target``."""
        shutil.copytree(newest / "policy", target, dirs_exist_ok=True)

    def collect(self, step: int) -> None:
        """Play the episodes of a step. A signal may end this, so it changes no saved state."""
        raise NotImplementedError

    def learn(self, step: int) -> dict[str, float]:
        """Learn from what was collected and return the step's metrics."""
        raise NotImplementedError

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Return metrics of held-out episodes, and the score that checkpoints are compared by."""
        raise NotImplementedError

    def save(self, folder: Path) -> None:
        """Write the whole state into a checkpoint's empty folder; what plays goes to ``policy``."""
        raise NotImplementedError

    def close(self) -> None:
        """End what was started."""

    def undo_step(self) -> bool:
        """Go back to the last whole step after one that failed; False where that cannot be."""
        return False

    def take_steps(self, first: int, last: int, collect: Collect, after_step: AfterStep) -> None:
        """Take steps ``first`` to ``last``; the run ends early where ``after_step`` says False."""
        for step in range(first, last + 1):
            collect(step)
            if not after_step(step, self.learn(step)):
                return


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
    folder = Path(folder)
    trainer = load_trainer(settings.algorithm)
    checkpoint.check_formats(folder)
    trainer.check_folder(settings, folder, resume, **parts)
    _check_resume(settings, folder, resume)
    with _alone_in(folder), _explain_memory(trainer, settings):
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
            _write_settings(folder, settings)  # an explorer may start while the model loads
        with contextlib.closing(kind(settings, folder, resumed, **parts)) as trainer:
            run = _Run(settings, folder, trainer, interrupt, done)
            try:
                _write_settings(folder, settings)  # only now that nothing was refused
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


def _write_settings(folder: Path, settings: Any) -> None:
    write_json(folder / "config.json", settings.resolved(), indent=1)


def _draw(folder: Path) -> None:
    plot_metrics(read_metrics(folder / "metrics.jsonl"), folder / "training_metrics")


def settings_of(values: Mapping[str, Any], source: str) -> Any:
    """Return settings of the kind that their algorithm has; presets are filled in.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    if not values.get("env") and not values.get("datasets"):
        raise ConfigError(
            "no environment to train on. Name one: --env pz/Countdown-v0; all ids: pz-envs list"
        )
    kind = load_trainer(str(values.get("algorithm", ""))).Settings
    return parse_settings(kind, values, source)


def read_settings(folder: Path) -> Any:
    """Return the settings that the run in ``folder`` was started with; None before it was."""
    path = folder / "config.json"
    if not path.is_file():
        return None
    return settings_of({**read_json(path), "preset": ""}, str(path))


def resolve_from(run: Path, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``given`` with presets filled in, for a new run that begins with another's policy.

    The environment is that run's, unless one is named. Presets match the model that it began with.

    Raises:
        ConfigError: ``run`` is not finished, a model is given too, or the algorithm cannot use it.
    """
    before, policy = read_settings(run), run.resolve() / "policy"
    if before is None or not policy.is_dir():
        raise ConfigError(
            f"--from {run}: needed is the folder of a finished run, with config.json and policy/. "
            f"To finish one that was stopped: pz-agents train --out {run}"
        )
    if "model" in given:
        raise ConfigError(f"--from {run} and the model {given['model']} are given; leave one out")
    kind = load_trainer(str(given.get("algorithm", ""))).Settings
    places = ("model", "language.model") if isinstance(before, TrainSettings) else ("start_from",)
    place = next((place for place in places if has_place(kind, place)), None)
    if place is None:
        raise ConfigError(
            f"--from {run}: {given.get('algorithm', 'grpo')} cannot begin with what "
            f"{before.algorithm} has trained. Leave --from out, or: --algorithm {before.algorithm}"
        )
    inherited = {"model": before.model} if place == "model" else {}
    presets = preset_names(str(given.get("preset") or ""), kind.own_algorithm)
    named = {*given, *merge_presets(presets, kind.own_algorithm)}
    if not named & {"env", "datasets"} and not getattr(before, "datasets", ()):
        inherited |= {"env": before.env, "env_kwargs": before.env_kwargs}
    values = resolve(inherited, given)
    set_nested(values, place, str(merge_adapter(policy)))
    return values


def train_both(
    settings: Any,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: OnProgress | None = None,
    **parts: Any,
) -> Path:
    """Play and train; in one process where they take turns.

    A fleet plays where the settings of a language model ask for workers, engines or Ray, or let
    episodes be played ahead, for which one worker is enough.

    Arguments, result and errors are those of ``train``, and:

    Raises:
        ConfigError: Ray is asked for and does not start.
        InfraError: a worker died three times over the same tasks.
    """
    run = partial(train, settings, folder, resume=resume, on_progress=on_progress, **parts)
    in_fleet = isinstance(settings, TrainSettings) and (
        settings.has_fleet or settings.batches_ahead
    )
    ended = resume == "auto" and checkpoint.last_step(Path(folder)) >= settings.steps
    if not in_fleet or ended:
        return run()
    with contextlib.closing(open_runtime(settings.runtime)) as runtime:
        return run(fleet=Fleet(settings, runtime))


def train_only(
    settings: TrainSettings,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: OnProgress | None = None,
) -> Path:
    """Train on what an explorer, a process of its own, plays into the same folder."""
    reminded = time.monotonic()

    def wait(ready: int, needed: int) -> None:
        nonlocal reminded
        if time.monotonic() - reminded > _REMIND_SECONDS:
            reminded = time.monotonic()
            _logger.warning(
                "%d of %d groups are ready; is `pz-agents train --mode explore --out %s` running?",
                ready,
                needed,
                folder,
            )
        time.sleep(_POLL_SECONDS)

    return train(settings, folder, resume=resume, on_progress=on_progress, wait=wait)


def explore(
    settings: TrainSettings,
    folder: Path,
    *,
    on_batch: Callable[[int, int], None] | None = None,
    goes_on: Callable[[], bool] = lambda: True,
) -> int:
    """Play batches into the store until the trainer has taken its last step; return how many.

    Weights are taken up between batches. Before any were published the settings' model plays.
    ``on_batch`` is called with the number of each batch and the step of the weights that played
    it; ``goes_on`` is asked before each, and False ends.

    Raises:
        ConfigError: the settings differ from those the run in ``folder`` began with.
        InfraError: another process explores in ``folder``, or episodes keep failing.
    """
    folder = Path(folder)
    checkpoint.check_formats(folder)
    if (folder / "config.json").is_file():
        check_resumable(read_json(folder / "config.json"), settings, str(folder))
    else:
        _write_settings(folder, settings)
    if checkpoint.last_step(folder) >= settings.steps:
        return 0
    limit = (settings.batches_ahead + 1) * settings.groups_per_step
    played = number = step = 0
    budget = FailureBudget()
    with (
        ExperienceStore(folder / "experience.db", "explorer") as store,
        contextlib.closing(Player(settings)) as player,
    ):
        batch = store.batches
        while goes_on():
            # In this order: what makes room is told only after its weights were published.
            room = store.unspent() < limit
            latest = checkpoint.newest_weights(folder / "weights")
            if latest is not None and latest.step >= settings.steps:
                break
            if not room:
                time.sleep(_POLL_SECONDS)
                continue
            if latest is not None and latest.number != number:
                if not _load(player, latest):
                    continue
                number, step = latest.number, latest.step
            batch += 1
            episodes = player.play(batch)
            budget.add(episodes)
            store.append(episodes, step, batch=batch)
            played += 1
            if on_batch is not None:
                on_batch(batch, step)
    return played


def bench(
    settings: TrainSettings,
    folder: Path,
    *,
    on_row: Callable[[Mapping[str, float]], None] | None = None,
) -> Path:
    """Evaluate the starting model and every whole checkpoint; returns the table ``bench.csv``.

    The held-out instances are the same for all. A plot is written beside the table.

    Raises:
        ConfigError: there is no checkpoint.
    """
    folder = Path(folder)
    checkpoint.check_formats(folder)
    folders = list(reversed(checkpoint.steps_in(folder / "checkpoints")))
    if not folders:
        raise ConfigError(
            f"there is no checkpoint in {folder / 'checkpoints'} to evaluate; train first: run the "
            "same command without --mode"
        )
    episodes = settings.eval_episodes or BENCH_EPISODES
    rows: list[Mapping[str, float]] = []
    for path in (None, *folders):
        faults = checkpoint.problems(path) if path else []
        if faults:
            _logger.warning("checkpoint left out: %s", "; ".join(faults))
            continue
        player = Player(settings, path / "policy" if path else None)
        step = checkpoint.step_of(path) if path else 0
        rows.append({"step": step, **player.evaluate(episodes)})
        if on_row is not None:
            on_row(rows[-1])
    text = io.StringIO()
    writer = csv.DictWriter(text, rows[0].keys(), extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    table = folder / "bench.csv"
    write_atomic(table, text.getvalue())
    plot_bench(rows, folder / "bench")
    return table


def _load(player: Player, latest: checkpoint.Published) -> bool:
    """Take up published weights; False when they were replaced or are damaged."""
    import torch

    if checkpoint.problems(latest.folder):
        return False
    try:
        state: Any = torch.load(latest.folder / "weights.pt", weights_only=True, map_location="cpu")
    except FileNotFoundError:
        return False
    player.policy.load_state(state)
    player.policy.version = latest.version
    return True
