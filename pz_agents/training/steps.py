"""The steps of a run: when to evaluate, save and stop, and the one way out after any failure.

A step has three phases: collect, learn, and complete (evaluate, write the metrics, save if due).
Only learning changes the trainer's state. So after an exception or a signal in any other phase,
the last step that was learned is saved; within learning, if the trainer can undo it. A step that
was learned but not completed is saved as *pending*, and the resumed run completes it first.

A signal raises at once wherever that loses no whole step. Elsewhere it waits for the step's end.
The budget in minutes drops a step in the same places, and the run then ends in good order.
"""

import contextlib
import logging
import math
import shutil
import time
from collections import deque
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from pz_agents.algorithms import imitates
from pz_agents.interrupt import Interrupt
from pz_agents.models._recipes import is_fresh
from pz_agents.policy_records.trained_tasks import count_trained, read_trained, write_trained
from pz_agents.runtime.deadline import OutOfTime, check_deadline, deadline
from pz_agents.training import checkpoint
from pz_agents.training.budget import Budget
from pz_agents.training.ending import Ending, write_ending
from pz_agents.training.inputs import Inputs, starting_models
from pz_agents.training.metrics import STEPS, MetricsLog, metrics_text, read_metrics
from pz_agents.training.progress import PLAYING, Progress, StepPlan, announce
from pz_agents.training.run_notes import NO_UPDATE, WarningLog
from pz_agents.training.schedules import Stopper
from pz_agents.training.spending import check_no_refusal, forget_replies, has_limit, read_bill
from pz_agents.training.trainer import AfterStep, Trainer
from pz_agents.training.verdict.judge import Judge, episodes_per_step, list_games
from pz_agents.training.verdict.warning_signs import Warnings
from pz_agents.types import StopReason

OnProgress = Callable[[int, int, Mapping[str, float]], None]

_NOT_METERED = (
    "dollars are limited, and the first step sent no request that pz could count. It counts the "
    "models `openai:NAME@URL` that it loads, and no client of your own"
)

_EVAL_REWARDS = ("eval_reward", "evaluator_step/paid_mean", "evaluator_step/reward_mean")
"""The first of these metrics that an evaluation has decides between checkpoints of equal score."""

_logger = logging.getLogger(__name__)


class Steps:
    """Takes the steps that are left of a run, after those of the checkpoint ``resumed``.

    Attributes:
        done: the last step that was learned.
        saved: the step of the newest checkpoint.
        pending: the metrics of step ``done`` until it is completed; else None.
    """

    def __init__(
        self,
        settings: Any,
        folder: Path,
        resumed: Path | None,
        trainer: Trainer,
        inputs: Inputs,
        interrupt: Interrupt,
        warning_log: WarningLog,
        progress: Progress,
        budget: Budget,
    ) -> None:
        self.budget, self._is_out_of_time = budget, budget.is_used_up
        self.settings, self.folder, self.trainer = settings, folder, trainer
        self.inputs, self.interrupt, self.warning_log = inputs, interrupt, warning_log
        self.done = self.saved = checkpoint.step_of(resumed) if resumed else 0
        self.pending = checkpoint.pending_metrics(resumed) if resumed else None
        self.trained = _read_earlier_tasks(settings, resumed)
        completed = self.done - (self.pending is not None)
        self.metrics = MetricsLog(
            folder, completed, monitor=settings.monitor, config=settings.resolved()
        )
        lines = read_metrics(folder / "metrics.jsonl")
        # Only runs of language models have this setting.
        self.stopper = Stopper(getattr(settings, "early_stopping", None), lines)
        rewards = [line["reward"] for line in lines if line.get("reward") is not None]
        self.rewards = deque(rewards, settings.save_every)
        self.finished = self.done > 0 and self._is_finished()
        turns = min((game.turns for game in list_games(trainer, settings)), default=0)
        self.warnings = Warnings(
            imitates=imitates(settings.algorithm),
            starts_fresh=is_fresh(getattr(settings, "model", None)),
            given=warning_log.texts,
            max_turns=turns,
        )
        self.warnings.recall(lines)
        self.progress, self._plan = progress, _plan_step(settings)
        for line in lines:
            progress.note_rewards(line)
        self.judge = Judge(settings, folder, trainer, self.done, progress, self.warnings, budget)
        self.began = self.collected = self.learned = time.monotonic()
        self._eval_reward: float | None = None
        self._is_learning = self._save_failed = self._warned_of_overlap = False

    @property
    def are_left(self) -> bool:
        """Whether a step is still to be taken or completed."""
        return self.pending is not None or (not self._ends() and self.done < self.settings.steps)

    def take(self, on_progress: OnProgress | None, *, has_parts: bool) -> None:
        """Take every step that is left, saving now and then and always at the end.

        ``has_parts`` says whether the trainer was given more than the settings.
        """

        def after_step(step: int, metrics: dict[str, float]) -> bool:
            self._complete(metrics)
            if on_progress is not None:
                on_progress(step, self.settings.steps, metrics)
            return not (self._ends() or self.interrupt.requested)

        try:
            if self.pending is not None:
                after_step(self.done, dict(self.pending))
            if self.are_left:
                self.progress.begin(self.done, self._plan)
                self.progress.enter(self.trainer.next_stage())
                with self.interrupt.allowed():
                    self.judge.begin(self.done, has_parts=has_parts)
                self._take_in_time(after_step)
            if self.done > self.saved or not checkpoint.steps_in(self.folder / "checkpoints"):
                self._save(None)  # the run was ended between two checkpoints
        except BaseException as error:
            self._save_after(error)
            raise
        finally:
            self.metrics.close()
        self.warning_log.step = self.done + 1  # what follows is no longer true of a longer run
        stop = self._find_stop_reason()
        if stop == "requested" and self.interrupt.requested:
            raise self.interrupt.requested
        minutes = self.budget.minutes if stop == "minutes" else 0.0
        write_ending(
            self.folder, Ending(self.done, stop, self.trainer.is_warm_start_cut(), minutes)
        )
        self._report_stop(stop)
        if not self.done:
            text = "no update: no step has ended within `minutes`, so the policy is untrained"
            _logger.warning(text, extra=NO_UPDATE)
        elif reason := self.trainer.explain_no_update():
            if self.warnings.has_said("hardly anything"):  # with a better hint
                reason = reason.partition(". ")[0]
            text = "no update: the weights are those that the run began with. %s"
            _logger.warning(text, reason, extra=NO_UPDATE)

    def _take_in_time(self, after_step: AfterStep) -> None:
        """Take steps until the run ends, and drop the one that the budget cuts."""
        first, last = self.done + 1, self.settings.steps
        try:
            self.trainer.take_steps(first, last, self._collect, after_step, self._learn)
        except OutOfTime:
            if self._is_learning:
                self.trainer.undo_step()
            self._is_out_of_time, self._is_learning = True, False

    def give_verdict(self) -> None:
        """Measure the run after ``take``. After a signal that is left to the next call."""
        if not self.interrupt.requested:
            with self.interrupt.allowed():
                self.judge.end(self.done, self.trained)
            forget_replies(self.folder)

    def _find_stop_reason(self) -> StopReason:
        if self.stopper.stopped:
            return "early_stopping"
        if self.done >= self.settings.steps:
            return "steps"
        if stop := self.trainer.find_stop():
            return stop.reason
        return "minutes" if self._is_out_of_time else "requested"

    def _report_stop(self, reason: StopReason) -> None:
        settings, text = self.settings, f"stopped after step {self.done}"
        if reason == "early_stopping":
            rule = settings.early_stopping
            announce(
                f"stopped early after step {self.done}: the last {rule.patience} values of "
                f"`{rule.metric}` brought no improvement (`early_stopping=null` goes on)"
            )
        elif reason == "requested" and (file := self.folder / checkpoint.FINISH).exists():
            announce(f"{text}: the file {file} ends the run; delete it to train on")
        elif reason == "minutes":
            announce(f"{text} of {settings.steps}: the time is up (`minutes={settings.minutes:g}`)")
        elif (stop := self.trainer.find_stop()) and stop.reason == reason:
            advice = "" if reason == "max_env_steps" else " (`stop_early=false` goes on)"
            announce(f"{text}: {stop.text}{advice}")

    def _is_finished(self) -> bool:
        return (self.folder / checkpoint.FINISH).exists() or bool(self.trainer.find_stop())

    def _ends(self) -> bool:
        return self.stopper.stopped or self.finished or self._is_out_of_time

    def _collect(self, step: int) -> None:
        self.began, self.warning_log.step = time.monotonic(), step
        episodes, watch = self._plan.episodes, self.warnings.observe_turns
        stage = self.trainer.next_stage()
        self.progress.enter(stage)
        if stage and stage.episodes:
            episodes = stage.episodes
        with (
            self.progress.phase(PLAYING, step, episodes, watch),
            self.interrupt.allowed(),
            deadline(self.budget.playing_end),
        ):
            check_deadline()
            self.trainer.collect(step)
        check_no_refusal(self.folder)
        self.collected = time.monotonic()

    def _learn(self, step: int) -> dict[str, float]:
        self._is_learning = True
        may_stop = self.trainer.can_interrupt
        with (
            self.progress.phase("learning", step),
            self.interrupt.allowed(when=may_stop),
            deadline(self.budget.end, when=may_stop),
        ):
            metrics = self.trainer.learn(step)
        check_no_refusal(self.folder)
        if self.trained is not None:
            self.trained.update(self.trainer.learned_tasks())
        self.done, self.pending, self._is_learning = step, dict(metrics), False
        self.learned = time.monotonic()
        self.budget.note_step(
            self.collected - self.began,
            self.learned - self.collected,
            verdict_steps=self.judge.count_all_episodes() / max(self._plan.episodes, 1),
        )
        return metrics

    def _complete(self, metrics: dict[str, float]) -> None:
        """Evaluate step ``done`` if that is due, write its metrics, and save if that is due."""
        settings, step = self.settings, self.done
        self.finished = self._is_finished()
        self._is_out_of_time = not self.budget.has_room_for_step()
        is_last = self.finished or self._is_out_of_time or step == settings.steps
        saves = is_last or step % settings.save_every == 0
        metrics["step"] = step
        if not math.isnan(metrics.get("reward", math.nan)):
            self.rewards.append(metrics["reward"])
        score = None
        is_due = is_last or step % (settings.eval_every or settings.save_every) == 0
        if not settings.eval_episodes:
            score = sum(self.rewards) / len(self.rewards) if self.rewards else None
        elif is_due:
            score = self._evaluate_in_time(metrics, saves=saves)
        metrics.update(read_bill(self.folder).metrics())
        if step == 1 and has_limit() and "api_requests" not in metrics:
            _logger.warning(_NOT_METERED)
        stops = self.stopper.observe(metrics)
        if stops and settings.eval_episodes and not is_due:
            score = self._evaluate_in_time(metrics, saves=True)
        metrics["seconds"] = time.monotonic() - self.began
        metrics["rollout_seconds"] = self.collected - self.began
        metrics["learn_seconds"] = self.learned - self.collected
        self.metrics.write(metrics)
        self.progress.note_rewards(metrics)
        self.progress.end_step(step)
        self.pending = None
        self.warnings.observe(metrics)
        if saves or stops:
            self._save(score)
        elif self.saved == step:  # as pending, when the run was stopped
            self._save(None)
        if self.saved == step:
            forget_replies(self.folder)
        STEPS.info("step %d/%d %s", step, settings.steps, metrics_text(metrics))

    def _evaluate_in_time(self, metrics: dict[str, float], *, saves: bool) -> float | None:
        """Do ``_evaluate``. An evaluation that the budget cuts has no score, and ends the run."""
        with contextlib.suppress(OutOfTime), deadline(self.budget.end):
            return self._evaluate(metrics, saves=saves)
        self._is_out_of_time = True
        return None

    def _evaluate(self, metrics: dict[str, float], *, saves: bool) -> float:
        """Add an evaluation to ``metrics`` and return the score that ranks checkpoints.

        A step that ``saves`` does so first: an evaluation may take longer than a scheduler waits.
        """
        if saves and self.saved < self.done and not self.trainer.EVALUATION_CHANGES_STATE:
            self._save(None)
        episodes = 0 if self.settings.eval_episodes == "all" else self.settings.eval_episodes
        with self.progress.phase("evaluating", self.done, episodes), self.interrupt.allowed():
            evaluated, score = self.trainer.evaluate()
        check_no_refusal(self.folder)
        metrics.update(evaluated)
        self._eval_reward = next((evaluated[n] for n in _EVAL_REWARDS if n in evaluated), None)
        if self.trained is None:
            return score
        overlap = count_trained(self.trained, self.trainer.evaluated_tasks())
        metrics["eval_trained_tasks"] = overlap.trained
        is_one_game = overlap.total == 1 and self.settings.env.startswith("pz/")
        if overlap.trained and not (is_one_game or self._warned_of_overlap):
            self._warned_of_overlap = True
            _logger.warning("at step %d, %s (metric eval_trained_tasks)", self.done, overlap.text)
        return score

    def _save_after(self, error: BaseException) -> None:
        """Save the last whole step, if there is one to save. ``error`` stays the one to raise."""
        requested = self.interrupt.requested
        is_forced = isinstance(error, KeyboardInterrupt) and requested not in (None, error)
        if self.done == self.saved or self._save_failed or is_forced:
            return
        try:
            if not self._is_learning or self.trainer.undo_step():
                self._save(None)
        except Exception as second:  # the first error is the cause
            _logger.warning("step %d could not be saved: %s", self.done, second)

    def _save(self, score: float | None) -> None:
        """Write a checkpoint of step ``done``; without room, only a warning."""
        checkpoints, keep = self.folder / "checkpoints", self.settings.keep_checkpoints
        self._save_failed = True  # until the end
        self.metrics.sync()
        is_last = self.finished or self._is_out_of_time
        is_needed = is_last or self.done in (self.settings.steps, self.saved)
        reward = self._eval_reward if score is not None else None
        if self.saved == self.done > 0 and not self.trainer.EVALUATION_CHANGES_STATE:
            checkpoint.complete(checkpoints, self.done, keep, score, reward)
        elif is_needed or checkpoint.room_for_another(checkpoints):
            with self.progress.phase("saving", self.done):
                checkpoint.save(
                    checkpoints, self.done, self._write, keep, score, self.pending, reward
                )
            self.saved = self.done
        elif self.pending is None:
            _logger.warning("no room for a checkpoint of step %d in %s", self.done, checkpoints)
        self._save_failed = False

    def _write(self, folder: Path) -> None:
        self.trainer.save(folder)
        shutil.copyfile(self.folder / "config.json", folder / "config.json")
        self.inputs.write(folder)
        if self.trained is not None:
            write_trained(folder / "policy", self.trained)


def _plan_step(settings: Any) -> StepPlan:
    games = len(getattr(settings, "games", ())) or 1  # a method that searches plays each in full
    own_rewards = (getattr(settings, name, "") for name in ("reward_function", "reward_model"))
    return StepPlan(
        episodes=games * episodes_per_step(settings),
        turns=games * getattr(settings, "turns_per_step", 0),
        has_rewards=not imitates(settings.algorithm),
        has_turn_rewards=not any(own_rewards),
    )


def _read_earlier_tasks(settings: Any, resumed: Path | None) -> set[str] | None:
    """Return the tasks that were trained on so far; None if an earlier release began the run."""
    if resumed is not None:
        tasks = read_trained(resumed)
        return None if tasks is None else set(tasks)
    return {task for model in starting_models(settings) for task in read_trained(model) or ()}
