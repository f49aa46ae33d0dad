"""A training run in a folder: the same for every algorithm, and the same call resumes it.

The run holds the lock, chooses the checkpoint and writes the policy. ``steps.py`` evaluates, saves
and stops at the right steps. What is learned is a ``Trainer``'s business: see ``trainer.py``.

The folder holds ``config.json``, ``origins.json``, ``metrics.jsonl``, ``timings.jsonl``,
``checkpoints/``, ``logs/``, and at the end ``policy/``, ``ending.json``, ``verdict.json`` and
``training_metrics.png``. What a step does follows from the state before it and (run seed, step)
alone, and a checkpoint is that whole state. So a run that was killed and called again ends with the
same bytes as one that was not.
"""

import contextlib
import contextvars
import gc
import logging
import os
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.algorithms import find_trainer, pin_algorithm
from pz_agents.config.keys import check_keys, keys_of_command, spell_with_keys
from pz_agents.errors import (
    AgentError,
    EngineMemoryError,
    FailureBudgetError,
    LimitReachedError,
    ModelError,
    PassTooLargeError,
    is_out_of_memory,
)
from pz_agents.interrupt import Interrupt
from pz_agents.models import fetch_model, list_commits
from pz_agents.models.files.commits import keep_commits
from pz_agents.models.paid_replies import ask_anew
from pz_agents.rollout.failures import find_request_error
from pz_agents.runtime import LostError
from pz_agents.runtime.deadline import start_clock
from pz_agents.training import checkpoint
from pz_agents.training._run_files import check_json_format
from pz_agents.training.base_model import drop_unused_base_model
from pz_agents.training.budget import Budget
from pz_agents.training.full_disk import explain_full_disk
from pz_agents.training.inputs import Inputs, find_stored_commits, list_models, write_working_folder
from pz_agents.training.metrics import log_to, plot_metrics, read_metrics
from pz_agents.training.progress import Progress
from pz_agents.training.resuming import check_stored, keep_stored_values
from pz_agents.training.resuming import write_settings as write_settings
from pz_agents.training.run_folder import LOCK, check_run_folder
from pz_agents.training.run_notes import store_warnings
from pz_agents.training.settings import RunSettings
from pz_agents.training.spending import (
    REPLIES,
    explain_limit,
    forget_refusal,
    forget_replies,
    meter_run,
    read_bill,
)
from pz_agents.training.steps import OnProgress as OnProgress
from pz_agents.training.steps import Steps
from pz_agents.training.trainer import Trainer
from pz_agents.training.verdict import PolicyPath
from pz_agents.training.verdict.judge import is_verdict_due
from pz_envs._audit_hook import expect_users_code
from pz_envs._file_journal import record_files
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError, InfraError, PzError
from pz_envs.files import check_writable, take_lock

_logger = logging.getLogger(__name__)


MOST_RESTARTS = 3
"""How often a run goes on by itself from one checkpoint after a learner rank was lost."""

draws_plots = contextvars.ContextVar("draws_plots", default=True)
"""Whether a run draws its metrics. A cell of pz-bench does not: its leaderboard has the curves."""


class _ChangedInputsError(ConfigError):
    """A finished run was made from other code, data or models than its settings name now."""


def settings_of(values: Mapping[str, Any], source: str = "settings") -> Any:
    """Return the settings that ``pz-agents train`` would take for ``values``.

    ``env``, ``agent``, ``agent_kwargs.tools``, ``algorithm``, ``reward_function`` and
    ``eval_metrics`` may be the class, the algorithm or the function itself, also one that a
    notebook defines. ``source`` names them in errors.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    # That package builds on this one, so it is loaded by name.
    settings = load_object("pz_agents.settings:resolve")(values, source)
    for line in load_object("pz_agents.settings.report:list_remarks")(settings):
        _logger.warning("%s", line)
    return settings


def train(
    settings: RunSettings,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: OnProgress | None = None,
    **parts: Any,
) -> PolicyPath:
    """Train until `steps` or `minutes` are used up, and return the final policy's folder.

    The result is a ``Path`` whose attribute ``verdict`` says whether the run learned. The workers,
    engines and Ray that the settings name are started, and end with the run.

    A run that is finished returns at once; one that was cut short goes on from its newest whole
    checkpoint. After an exception or a signal the last whole step is saved if it can be, and a note
    on the exception says what is on disk. Ctrl-C raises KeyboardInterrupt; SIGTERM, SIGHUP and
    SIGUSR1 raise its subclass ``Terminated``. After these, ``policy`` holds the saved step.

    Args:
        settings: what to do; their algorithm decides which ``Trainer`` does it.
        folder: of this run alone.
        resume: ``auto``, ``never``, ``must`` or a checkpoint's path; see ``checkpoint.choose``.
        on_progress: called after each step with the step, the number of steps, and its metrics.
        parts: for the algorithm's ``Trainer``; see there.

    Raises:
        ConfigError: a setting is wrong, or differs from those the run in ``folder`` began with; or
            that run is finished, and its code, data or starting model has changed since.
        DataError: every checkpoint in ``folder`` is damaged, or a later release wrote the run.
        InfraError: another process trains in ``folder``, or episodes keep failing.
        ModelError: the model cannot be trained, memory ran out, or its loss is no longer finite.
        LostError: a learner rank died, again and again; the same call resumes the run.
    """
    with keys_of_command(settings.resolved()):
        return train_with(settings, Path(folder), resume, on_progress, parts)


def train_with(
    settings: RunSettings,
    folder: Path,
    resume: str,
    on_progress: OnProgress | None,
    parts: Mapping[str, Any],
    *,
    plays_ahead: bool = False,
) -> PolicyPath:
    """Do what ``train`` does. Python, the command line, matrices and TRL scripts all end here.

    With ``plays_ahead``, settings that allow stale episodes get a worker even if they name none.
    """
    check_writable(folder)
    # A script may keep files of its own beside its run, but none that a run replaces.
    if any((folder / name).exists() for name in ("config.json", "policy", "checkpoints")):
        check_run_folder(folder)
    checkpoint.check_formats(folder)
    commits = find_stored_commits(folder, resume, getattr(settings, "start_from", None))
    if parts:  # such as a script's own trainer, which pz has not loaded by name
        expect_users_code()
    with (
        start_clock(),
        meter_run(folder),
        record_files(),
        keep_commits(commits),
        contextlib.ExitStack() as stack,
    ):
        has_explorer = parts.get("wait") is not None
        settings = keep_stored_values(settings, folder, resume, is_shared=has_explorer)
        check_keys(settings.resolved())
        if settings.minutes == 0 and not checkpoint.candidates(folder, resume):
            raise ConfigError(f"`minutes=0` ends a stopped run, and {folder} has no saved step")
        trainer = find_trainer(settings)
        trainer.check_folder(settings, folder, resume, **parts)
        _check_resume(settings, folder, resume)
        if resume != "auto" or not checkpoint.has_ended(folder, settings.steps):
            for model in list_models(settings):  # once, before any worker starts
                fetch_model(model)
        folder.mkdir(parents=True, exist_ok=True)
        stack.callback(os.close, take_lock(folder / LOCK, folder, "that trains"))
        stack.enter_context(pin_algorithm(settings.algorithm))
        if torch := sys.modules.get("torch"):  # a trainer sets `threads`, which is 1 by default
            stack.callback(torch.set_num_threads, torch.get_num_threads())
        stack.enter_context(keep_commits(list_commits(list_models(settings))))
        forget_refusal(folder)
        if resume == "never":  # set the old run aside before the new logs are there
            with explain_full_disk(folder):
                checkpoint.choose(folder, resume)
                ask_anew(folder)
            resume = "auto"
        if not has_explorer:  # an explorer may be playing with it
            drop_unused_base_model(folder)
        began = stack.enter_context(start_clock())
        budget = Budget(settings.minutes, folder, checkpoint.last_step(folder), began)
        if resume != "auto" or not checkpoint.has_ended(folder, settings.steps):
            with explain_limit(folder):
                parts = {**parts, **trainer.start(settings, folder, stack, parts, plays_ahead)}
        losses: Counter[int] = Counter()
        while True:
            try:
                return PolicyPath(
                    _train(trainer, settings, folder, resume, on_progress, parts, budget)
                )
            except LostError as error:
                step = checkpoint.last_step(folder)
                # A pass that was too large is smaller the next time, so these come to an end.
                losses[step] += not isinstance(error, PassTooLargeError)
                if losses[step] > MOST_RESTARTS or not trainer.may_restart(settings, **parts):
                    raise
                _logger.warning("%s; going on from the last checkpoint (step %d)", error, step)
            resume = "auto"
            gc.collect()  # the model, before it is loaded again


def _check_resume(settings: RunSettings, folder: Path, resume: str) -> None:
    """Refuse settings that do not fit the checkpoint to resume, before the folder is changed."""
    for candidate in checkpoint.candidates(folder, resume):
        check_json_format(candidate / checkpoint.MANIFEST)
        try:
            check_stored(checkpoint.settings_path(candidate), settings, folder)
        except PzError:
            # Hashing a checkpoint is slow, so it is done only to see whether this one counts.
            if not checkpoint.problems(candidate):
                raise
        else:
            return


@contextlib.contextmanager
def _explain_memory(kind: type[Trainer], settings: RunSettings) -> Iterator[None]:
    """Turn memory that ran out, in this process or another, into an error with advice."""
    try:
        yield
    except (MemoryError, RuntimeError, PzError) as error:
        if not is_out_of_memory(error) or isinstance(error, EngineMemoryError):
            raise
        cause = str(error).partition("\n")[0][:200] or type(error).__name__
        raise ModelError(f"memory ran out ({cause}). {kind.memory_advice(settings)}") from error


@contextlib.contextmanager
def _drop_suspect_replies(kind: type[Trainer], folder: Path) -> Iterator[None]:
    """Delete the logged replies if a user's code fails: one of them may make it fail again.

    They stay after a failed request, and if the trainer keeps them.
    """
    try:
        yield
    except AgentError as error:
        if not kind.KEEPS_REPLIES and find_request_error(error) is None:
            forget_replies(folder)
        raise


@contextlib.contextmanager
def _note_what_is_saved(folder: Path) -> Iterator[None]:
    """Add to any exception a note on what the run has on disk."""
    try:
        yield
    except _ChangedInputsError:
        raise
    except BaseException as error:
        with contextlib.suppress(OSError, PzError):
            is_limit = isinstance(error, LimitReachedError)
            command = "With a higher limit, it" if is_limit else "The same command"
            is_stopped = isinstance(error, KeyboardInterrupt)
            error.add_note(_describe_saved(folder, command, is_stopped=is_stopped))
            if isinstance(error, AgentError | FailureBudgetError) and (folder / REPLIES).is_dir():
                error.add_note(f"If a reply caused this, delete {folder / REPLIES} to ask anew.")
            if (bill := read_bill(folder)).models:
                error.add_note(f"API total: {bill.describe()}")
        raise


def _describe_saved(folder: Path, command: str, *, is_stopped: bool) -> str:
    """Return which step of a run is in a checkpoint, which are lost, and what ``policy`` holds."""
    saved = checkpoint.last_step(folder)
    done = max((int(line["step"]) for line in read_metrics(folder / "metrics.jsonl")), default=0)
    if saved:
        text = f"Step {saved} is saved in {folder / 'checkpoints'}. {command} goes on from it."
    else:
        text = f"No step is saved in {folder}. {command} starts again."
    if saved and is_stopped:
        words = "pz-agents", "train", "--out", str(folder), "--minutes", "0"
        text += f" To end the run here, with a verdict: `{spell_with_keys(words)}`."
    if (folder / REPLIES).is_dir():
        text += " Replies that were paid for are kept."
    if done > saved:
        lost = f"Step {done} is" if done == saved + 1 else f"Steps {saved + 1} to {done} are"
        text += f" {lost} not saved."
    held = checkpoint.policy_step(folder / "policy")
    if (folder / "policy").is_dir() and held != saved:
        text += f" {folder / 'policy'} still holds {f'step {held}' if held else 'an earlier step'}."
    return text


def _train(
    kind: type[Trainer],
    settings: RunSettings,
    folder: Path,
    resume: str,
    on_progress: OnProgress | None,
    parts: Mapping[str, Any],
    budget: Budget,
) -> Path:
    """Train from the checkpoint there is until the end, or until a learner rank is lost."""
    with explain_full_disk(folder):
        newest = checkpoint.choose(folder, resume)
    if newest:
        check_stored(checkpoint.settings_path(newest), settings, folder)
    policy = folder / "policy"
    with (
        _note_what_is_saved(folder),
        _drop_suspect_replies(kind, folder),
        explain_limit(folder),
        _explain_memory(kind, settings),
        explain_full_disk(folder),
        Interrupt(signals=2) as interrupt,
    ):
        if (
            newest is None
            or not checkpoint.has_ended(folder, settings.steps)
            or is_verdict_due(settings, folder, checkpoint.step_of(newest))
        ):
            _take_steps(kind, settings, folder, newest, interrupt, on_progress, parts, budget)
            return policy
        _check_inputs(Inputs(settings), newest, trains_on=False)
        if not checkpoint.is_policy_of(policy, newest):
            _write_policy(kind, folder, newest)
    return policy


def _write_policy(kind: type[Trainer], folder: Path, newest: Path | None) -> None:
    """Write the run's ``policy`` from the checkpoint ``newest``, and draw its metrics."""
    if newest is None:
        raise InfraError(f"the last checkpoint in {folder / 'checkpoints'} has gone; run again")
    copy = partial(kind.copy_policy, newest)
    checkpoint.write_folder(folder / "policy", copy, step=checkpoint.step_of(newest))
    if draws_plots.get():
        plot_metrics(read_metrics(folder / "metrics.jsonl"), folder / "training_metrics")


def _take_steps(
    kind: type[Trainer],
    settings: RunSettings,
    folder: Path,
    resumed: Path | None,
    interrupt: Interrupt,
    on_progress: OnProgress | None,
    parts: Mapping[str, Any],
    budget: Budget,
) -> None:
    """Load the trainer, take the steps that are left, write the policy and give the verdict."""
    with contextlib.ExitStack() as stack:
        done = checkpoint.step_of(resumed) if resumed else 0
        warning_log = stack.enter_context(store_warnings(folder, done))
        stack.enter_context(log_to(folder / "logs"))
        if not (folder / "config.json").is_file():
            write_settings(folder, settings)  # an explorer may start while the model loads
        stops_early = getattr(settings, "stop_early", False)
        progress = Progress(
            settings.steps, settings.max_turns, stops_early=stops_early, end=budget.end
        )
        stack.enter_context(progress.shown())
        with progress.phase("loading"), interrupt.allowed():
            trainer = kind(settings, folder, resumed, **parts)
            stack.callback(trainer.close)
            inputs = Inputs(settings)
        steps = Steps(
            settings, folder, resumed, trainer, inputs, interrupt, warning_log, progress, budget
        )
        with contextlib.ExitStack() as on_error:
            on_error.callback(steps.metrics.close)
            if resumed:
                _check_inputs(inputs, resumed, trains_on=steps.are_left)
            write_settings(folder, settings)  # only now that nothing was refused
            write_working_folder(folder, settings)
            on_error.pop_all()
        try:
            steps.take(on_progress, has_parts=bool(parts))
        except KeyboardInterrupt:
            if steps.saved:
                _write_policy(kind, folder, checkpoint.newest(folder / "checkpoints"))
            raise
        except LostError as error:
            if interrupt.requested:  # the signal has ended other processes too
                raise interrupt.requested from error
            raise
        _write_policy(kind, folder, checkpoint.newest(folder / "checkpoints"))
        steps.give_verdict()


def _check_inputs(inputs: Inputs, resumed: Path, *, trains_on: bool) -> None:
    """Refuse inputs that differ from those of ``resumed``, unless the run trains on with them."""
    if not (changes := inputs.describe_changes(resumed)):
        return
    changed = f"changed since step {checkpoint.step_of(resumed)} was trained: {changes}"
    advice = "To start again, use --resume never or another --out"
    if not trains_on:
        raise _ChangedInputsError(
            f"{changed}. The run is finished, and its weights and verdict come from what was "
            f"there before. {advice}"
        )
    _logger.warning("%s. The run goes on with what is there now. %s", changed, advice)
