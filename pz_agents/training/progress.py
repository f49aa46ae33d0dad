"""Says what a run is doing within a step, how much time is left, and whether it gets rewards.

A thread writes the line, so it also comes while one long call samples or learns. The thread only
reads counters: nothing that is trained depends on it. Estimates begin with the first turns. They
leave out compilation and the verdict. A run in stages is estimated stage by stage, since their
steps differ in cost. A run that may end early shows its pace, and no time left.
"""

import contextlib
import contextvars
import logging
import math
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from pz_agents.cpu.compiling import is_compiling, working_time
from pz_agents.rollout import activity
from pz_agents.rollout.activity import Activity
from pz_agents.training.metrics import STEPS

TICK_SECONDS = 1.0
"""How often ``show_status`` gets a line."""

LOG_SECONDS = 30.0
"""A phase that lasts longer gets a line in the log, so often."""

show_status: contextvars.ContextVar[Callable[[str], None] | None] = contextvars.ContextVar(
    "show_status", default=None
)
"""Gets the status line of a run, from another thread. None: it is logged at level INFO."""

show_notice: contextvars.ContextVar[Callable[[str], None] | None] = contextvars.ContextVar(
    "show_notice", default=None
)
"""Gets the lines of ``announce``. None: they are logged at level INFO."""

PLAYING = "playing"
"""The phase that begins a step."""

_current: contextvars.ContextVar[Progress | None] = contextvars.ContextVar("run", default=None)

_RECENT_STEPS = 20

_NEW_PACE = 4.0
"""Play that takes so many times the longest recent step begins a slower part of the run."""

_REWARD_METRICS = ("reward", "success", "collector_iter/reward_max")

_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Phase:
    """A part of a run. It belongs to ``step``, or to none (0), and plays about ``episodes``.

    ``began`` is wall time. ``work_began`` and ``last_turn`` are ``working_time``.
    """

    name: str
    step: int
    episodes: int
    activity: Activity
    began: float
    work_began: float
    last_turn: float = 0.0


@dataclass(frozen=True, slots=True)
class StepPlan:
    """What a step plays, in all its games.

    Attributes:
        episodes: about so many.
        turns: exactly so many; 0 if episodes are counted.
        has_rewards: the run learns from rewards, and does not imitate.
        has_turn_rewards: these are the game's, so each turn shows them.
    """

    episodes: int = 0
    turns: int = 0
    has_rewards: bool = False
    has_turn_rewards: bool = False


@dataclass(frozen=True, slots=True)
class Stage:
    """Steps of similar cost, up to ``last_step`` at most; ``then`` names what follows them.

    Each plays ``episodes``; 0: as many as the settings say.
    """

    name: str
    last_step: int
    then: str = ""
    episodes: int = 0


class Progress:
    """Knows the phase of a run of ``steps`` steps, whose episodes have up to ``max_turns``.

    No time left reaches beyond ``end``, the moment at which the run's budget is used up.
    """

    def __init__(
        self, steps: int, max_turns: int, *, stops_early: bool = False, end: float = math.inf
    ) -> None:
        self._end = end
        self._steps, self._max_turns, self._stops_early = steps, max_turns, stops_early
        self._plan = StepPlan()
        self.stage = Stage("run", steps)
        self._phase: _Phase | None = None
        self._last_seconds: dict[str, float] = {}
        self._step_seconds: tuple[float, ...] = ()
        self._step_began: float | None = None
        self._done = 0
        self._has_reward: bool | None = None

    def begin(self, done: int, plan: StepPlan) -> None:
        """Note that the run goes on after ``done`` steps."""
        self._done, self._plan = done, plan

    def enter(self, stage: Stage | None) -> None:
        """Note the stage of the next step, which does not keep the pace of another stage."""
        if stage is None:
            stage = Stage("run", self._steps)
        if stage.name != self.stage.name:
            self._step_seconds, self._last_seconds = (), {}
        self.stage = stage

    @contextlib.contextmanager
    def shown(self) -> Iterator[Progress]:
        """Write status lines while this block runs."""
        stop = threading.Event()
        thread = threading.Thread(
            target=self._tick, args=(stop, show_status.get()), name="pz-progress", daemon=True
        )
        thread.start()
        token = _current.set(self)
        try:
            yield self
        finally:
            _current.reset(token)
            stop.set()
            thread.join()

    @contextlib.contextmanager
    def phase(
        self,
        name: str,
        step: int = 0,
        episodes: int = 0,
        on_turn: Callable[[Activity], None] | None = None,
    ) -> Iterator[None]:
        """Name what this block does; ``on_turn`` gets the counts after each turn that it plays."""

        def note_turn(played: Activity) -> None:
            phase.last_turn = working_time()
            if name == PLAYING and self._plan.has_turn_rewards:
                self._has_reward = self._has_reward or played.has_reward
            if on_turn is not None:
                on_turn(played)

        phase = _Phase(name, step, episodes, Activity(note_turn), time.monotonic(), working_time())
        if name == PLAYING:
            self._step_began = phase.work_began
        self._phase = phase
        token = activity.current.set(phase.activity)
        try:
            yield
        finally:
            activity.current.reset(token)
            self._phase = None
            seconds = self._last_seconds[name] = working_time() - phase.work_began
            if phase.activity.has_reward and name == PLAYING and self._plan.has_turn_rewards:
                self._has_reward = True
            if name == PLAYING and self._is_new_pace(seconds):
                self._step_seconds = ()

    def note_rewards(self, metrics: Mapping[str, float | None]) -> None:
        """Note the rewards in a step's metrics, which include those of workers."""
        if values := [metrics[name] or 0.0 for name in _REWARD_METRICS if name in metrics]:
            self._has_reward = self._has_reward or any(value > 0 for value in values)

    def end_step(self, step: int) -> None:
        """Note how long a step took, unless it was played before a resume."""
        if self._step_began is not None:
            seconds = working_time() - self._step_began
            self._step_seconds = (*self._step_seconds, seconds)[-_RECENT_STEPS:]
        self._done, self._step_began = step, None

    def describe(self) -> str:
        """Return the status line; empty between two phases."""
        if (phase := self._phase) is None:
            return ""
        played, text = phase.activity, phase.name
        if played.turns:
            total = f" of {phase.episodes:,}" if played.episodes < phase.episodes else ""
            text += f": {played.episodes:,}{total} episodes, {played.turns:,} turns"
        if is_compiling():
            text += "; compiling kernels, once"
        clock = format_seconds(time.monotonic() - phase.began)
        expected = self._expect_seconds(phase)
        if (left := expected - (working_time() - phase.work_began)) >= 1:
            clock += f", about {format_seconds(left)} left"
        step = f"step {phase.step}/{self._steps}" if phase.step else ""
        parts = (step, text, clock, self._describe_run(phase, expected), self._describe_rewards())
        return " | ".join(filter(None, parts))

    def seconds_left(self) -> float:
        """Return the time of the stage's steps that have not ended, at the recent steps' pace."""
        left = statistics.fmean(self._step_seconds or [0.0]) * (self.stage.last_step - self._done)
        return min(left, self._end - time.monotonic())

    def describe_time_left(self) -> str:
        """Return the end of a step's line; empty under a minute."""
        if (left := self.seconds_left()) < 60:
            return ""
        if self._stops_early:
            return f" | {format_seconds(max(statistics.fmean(self._step_seconds), 1))} a step"
        scope = f" of the {self.stage.name}" if self.stage.then else ""
        return f" | {format_seconds(left)} left{scope}"

    def _is_new_pace(self, play_seconds: float) -> bool:
        return play_seconds > _NEW_PACE * max(self._step_seconds, default=0.0)

    def _expect_seconds(self, phase: _Phase) -> float:
        """Return how long a phase takes: as it did last time, or else by its turns; 0: unknown."""
        last = self._last_seconds.get(phase.name, 0.0)
        played = phase.activity
        if last > working_time() - phase.work_began or not (phase.last_turn and phase.episodes):
            return last
        share = (played.episodes + played.live_turns / self._max_turns) / phase.episodes
        if phase.name == PLAYING and self._plan.turns:
            share = played.turns / self._plan.turns
        # Turns come in batches, so the time since the last one belongs to turns not yet counted.
        return (phase.last_turn - phase.work_began) / min(share, 1.0)

    def _describe_run(self, phase: _Phase, expected: float) -> str:
        """Return the run's time left, given the ``expected`` seconds of its current phase."""
        if self._stops_early:
            return ""
        began, steps = self._step_began, self.stage.last_step - self._done
        spent = 0.0 if began is None else working_time() - began
        if phase.name == PLAYING:
            play = expected
        elif phase.step:
            play = self._last_seconds.get(PLAYING, 0.0)
        elif phase.episodes and not self._step_seconds:  # the untrained policy is evaluated
            play = expected / phase.episodes * self._plan.episodes
        else:
            return ""
        if self._is_new_pace(play):
            left, rest = play * steps - min(spent, play), ", plus learning"
        else:
            left, rest = self.seconds_left() - spent, ""
        if left >= (budgeted := self._end - time.monotonic()):
            left, rest = budgeted, ""
        elif self.stage.then:
            rest += f", then {self.stage.then}"
        return f"{self.stage.name}: about {format_seconds(left)} left{rest}" if left >= 1 else ""

    def _describe_rewards(self) -> str:
        if self._has_reward is None or not self._plan.has_rewards or self._step_began is None:
            return ""
        return "has seen a reward" if self._has_reward else "no positive reward yet"

    def _tick(self, stop: threading.Event, show: Callable[[str], None] | None) -> None:
        logged = time.monotonic()
        while not stop.wait(TICK_SECONDS):
            phase, line = self._phase, self.describe()
            if phase is None or not line:
                continue
            if show is not None:
                show(line)
            if time.monotonic() - max(logged, phase.began) >= LOG_SECONDS:
                logged = time.monotonic()
                _log(line, is_shown=show is not None)


def describe_time_left() -> str:
    """Return the end of a step's line for the run in this thread; empty under a minute."""
    run = _current.get()
    return run.describe_time_left() if run else ""


def current_stage() -> Stage | None:
    """Return the stage of the latest step of the run in this thread."""
    run = _current.get()
    return run.stage if run else None


def announce(text: str) -> None:
    """Tell the user, and the run's log, of an event that is no cause for a warning."""
    if show := show_notice.get():
        show(text)
    _log(text, is_shown=show is not None)


def _log(line: str, *, is_shown: bool) -> None:
    is_heard = not is_shown and _logger.isEnabledFor(logging.INFO)
    (_logger if is_heard else STEPS).info("%s", line)


def format_seconds(seconds: float) -> str:
    """Return a duration in seconds, minutes or hours."""
    if seconds < 100:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 6000 else f"{seconds / 3600:.1f} h"
