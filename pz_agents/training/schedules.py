"""The course of a run: its learning rate, and whether it ends early.

The rate is a fraction of its setting: a linear rise, then one of four courses. ``constant`` stays,
``linear`` and ``cosine`` fall to 0 after the last update, and a plateau halves it each time that
the reward has not risen for a number of steps. A run ends early when a metric has not become better
for a number of values.
"""

import math
import statistics
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Literal

import pydantic

from pz_agents.config import Settings
from pz_envs.errors import ConfigError, did_you_mean

Course = Literal["constant", "linear", "cosine"] | int
"""A number is a plateau: so many steps without a higher reward halve the rate."""

MIN_RISE = 1e-4
"""A reward counts as higher than the best so far when it is higher by this."""

SHRINK = 0.5
"""What a plateau multiplies the rate by."""

FLOOR = 0.01
"""No plateau lowers the rate below this fraction."""

EVALUATED = (
    *("episodes", "tasks", "success", "low", "high", "score_norm", "reward", "turns"),
    *("sampled_tokens", "cut_replies", "truncated", "failed", "trained_tasks"),
)
"""What an evaluation finds without `eval_metrics`; in `metrics.jsonl` each with `eval_` before."""


class Plateau:
    """Counts how many values in a row were not higher by ``min_rise`` than the best before them."""

    def __init__(self, min_rise: float = MIN_RISE) -> None:
        self.min_rise = min_rise
        self.best = -math.inf
        self.waited = 0

    def observe(self, value: float) -> int:
        """Take note of a value, NaN aside, and return the count."""
        if value > self.best + self.min_rise:
            self.best, self.waited = value, 0
        elif not math.isnan(value):
            self.waited += 1
        return self.waited


def fraction(course: Course, position: int, rise: int, end: int) -> float:
    """Return the rate at ``position``, from 0: position / rise up to ``rise``, and then the course.

    ``linear`` and ``cosine`` are 0 at ``end``; a plateau is ``constant`` here.
    """
    if position < rise:
        return position / rise
    done = min((position - rise) / max(end - rise, 1), 1.0)
    if course == "linear":
        return 1.0 - done
    if course == "cosine":
        return 0.5 * (1.0 + math.cos(math.pi * done))
    return 1.0


class Schedule:
    """The course of a run's learning rate.

    It rises for ``warmup`` of all ``updates``, and its course ends at ``floor``.

    Attributes:
        scale: a factor on the whole course. Learner ranks get it with the state.
    """

    def __init__(self, course: Course, warmup: int, updates: int, floor: float = 0.0) -> None:
        self._floor = floor
        self._course: Course = course
        self._warmup = warmup
        self._updates = updates
        self.scale = 1.0
        self._plateau = Plateau()

    def rate(self, updates: int) -> float:
        """Return the fraction for the update after ``updates`` others; it is never 0."""
        # Counted from 1, so that neither the first update nor the last is at 0.
        share = fraction(self._course, updates + 1, self._warmup + 1, self._updates + 1)
        floor = self._floor if updates >= self._warmup else 0.0
        return self.scale * (floor + (1 - floor) * share)

    def observe(self, reward: float) -> None:
        """Take note of a step's reward; without effect unless the course is a plateau."""
        course = self._course
        if isinstance(course, int) and self._plateau.observe(reward) >= course:
            self.scale, self._plateau.waited = max(self.scale * SHRINK, FLOOR), 0

    def state(self) -> dict[str, float]:
        """Return what ``load_state`` needs to go on."""
        plateau = self._plateau
        return {"scale": self.scale, "best": plateau.best, "waited": float(plateau.waited)}

    def load_state(self, state: Mapping[str, float]) -> None:
        """Go on from ``state()``."""
        self.scale, self._plateau.best = state["scale"], state["best"]
        self._plateau.waited = int(state["waited"])


class StepSchedule(Schedule):
    """A schedule for a run whose number of updates is not known: its course moves once a step."""

    def __init__(self, course: Course, warmup: int, steps: int) -> None:
        super().__init__(course if isinstance(course, int) else "constant", warmup, steps)
        self._step_course: Course = course
        self._steps, self._steps_done = steps, 0

    def rate(self, updates: int) -> float:
        """Return the fraction for an update of the present step."""
        share = fraction(self._step_course, self._steps_done, 0, self._steps)
        return share * super().rate(updates)

    def observe(self, reward: float) -> None:
        """Take note that a step has ended, with this reward."""
        super().observe(reward)
        self._steps_done += 1

    def state(self) -> dict[str, float]:
        """Return what ``load_state`` needs to go on."""
        return {**super().state(), "steps_done": float(self._steps_done)}

    def load_state(self, state: Mapping[str, float]) -> None:
        """Go on from ``state()``."""
        super().load_state(state)
        self._steps_done = int(state["steps_done"])


class EarlyStopping(Settings):
    """When to stop before the last step."""

    metric: str = "reward"
    """A name in `metrics.jsonl`; `eval_*` metrics are checked after each evaluation."""

    mode: Literal["max", "min"] = "max"
    """Whether a higher or a lower value is better."""

    patience: int = pydantic.Field(default=20, ge=1)
    """Values in a row without improvement that end the run."""

    min_delta: float = pydantic.Field(default=MIN_RISE, ge=0)
    """A change must be larger than this to count as an improvement."""

    window: int = pydantic.Field(default=1, ge=1)
    """Compare the mean of the last so many values, for a noisy metric."""


def check_metric(
    settings: EarlyStopping | None, *, evaluates: bool = True, own_metrics: bool = False
) -> None:
    """Refuse a metric that no run has, as far as that is known before the first step.

    ``evaluates``: there are `eval_episodes`. ``own_metrics``: there are `eval_metrics`, whose names
    only a call can tell.

    Raises:
        ConfigError: there is no such metric.
    """
    if settings is None or not settings.metric.startswith("eval_"):
        return  # what a step has is the algorithm's business: its first step tells
    if not evaluates:
        raise ConfigError(
            f"early_stopping: `{settings.metric}` is of an evaluation, and there are no "
            "`eval_episodes` to play; set them too (100 are usual)"
        )
    evaluated = [f"eval_{name}" for name in (*EVALUATED, "loss")]  # sft on data sets has a loss
    if settings.metric not in evaluated and not own_metrics:
        raise _unknown(settings.metric, evaluated, "An evaluation has")


def _unknown(name: str, names: Iterable[str], has: str) -> ConfigError:
    names = list(names)
    nearest = did_you_mean(name, names)
    if name in EVALUATED or f"eval_{name}" in names:
        nearest = f" It is called `eval_{name}`."
    return ConfigError(
        f"early_stopping: no metric `{name}`.{nearest} {has}: {', '.join(names)}; and what "
        "`eval_metrics` measures, as eval_NAME"
    )


class Stopper:
    """Watches one metric; ``stopped`` is True from the step on at which the patience was over.

    ``before`` are the metrics of the steps that are done, from ``metrics.jsonl``.
    """

    def __init__(
        self, settings: EarlyStopping | None, before: Iterable[Mapping[str, float | None]] = ()
    ) -> None:
        self._settings = settings
        self.stopped = False
        if settings is None:
            return
        self._plateau = Plateau(settings.min_delta)
        self._values: deque[float] = deque(maxlen=settings.window)
        for metrics in before:
            if (value := metrics.get(settings.metric)) is not None:
                self.observe({settings.metric: value})

    def observe(self, metrics: Mapping[str, float]) -> bool:
        """Take note of a step's metrics and return whether the run is to end.

        Raises:
            ConfigError: there is no such metric; one of an evaluation is missed at the first.
        """
        settings = self._settings
        if settings is None:
            return False
        value = metrics.get(settings.metric)
        if value is None:
            evaluated = any(name.startswith("eval_") for name in metrics)
            if evaluated or not settings.metric.startswith("eval_"):
                raise _unknown(settings.metric, metrics, "This step has")
            return self.stopped
        if not math.isnan(value):
            self._values.append(value)
            is_full = len(self._values) == settings.window
            value = statistics.fmean(self._values) if is_full else math.nan
        waited = self._plateau.observe(value if settings.mode == "max" else -value)
        self.stopped = waited >= settings.patience
        return self.stopped
