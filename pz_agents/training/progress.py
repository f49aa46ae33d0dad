"""Says what a run is doing within a step, and how much time is left.

A thread writes the line, so it also comes while one long call samples or learns. The thread only
reads counters: nothing that is trained depends on it.
"""

from __future__ import annotations

import contextlib
import contextvars
import logging
import statistics
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from pz_agents.cpu.compiling import is_compiling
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

_RECENT_STEPS = 20

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Phase:
    """A part of a run. It belongs to ``step``, or to none (0), and plays about ``episodes``."""

    name: str
    step: int
    episodes: int
    activity: Activity
    began: float


class Progress:
    """Knows the phase of a run of ``steps`` steps, whose episodes have up to ``max_turns``."""

    def __init__(self, steps: int, max_turns: int) -> None:
        self._steps, self._max_turns = steps, max_turns
        self._phase: _Phase | None = None
        self._last_seconds: dict[str, float] = {}
        self._step_seconds: deque[float] = deque(maxlen=_RECENT_STEPS)
        self._seconds_left: float | None = None
        self._step_ended = 0.0

    @contextlib.contextmanager
    def shown(self) -> Iterator[Progress]:
        """Write status lines while this block runs."""
        stop = threading.Event()
        thread = threading.Thread(
            target=self._tick, args=(stop, show_status.get()), name="pz-progress", daemon=True
        )
        thread.start()
        try:
            yield self
        finally:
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
        phase = self._phase = _Phase(name, step, episodes, Activity(on_turn), time.monotonic())
        token = activity.current.set(phase.activity)
        try:
            yield
        finally:
            activity.current.reset(token)
            self._phase = None
            self._last_seconds[name] = time.monotonic() - phase.began

    def end_step(self, step: int, seconds: float) -> None:
        """Note how long a step took."""
        self._step_seconds.append(seconds)
        self._step_ended = time.monotonic()
        self._seconds_left = statistics.fmean(self._step_seconds) * (self._steps - step)

    def describe(self) -> str:
        """Return the status line; empty between two phases."""
        if (phase := self._phase) is None:
            return ""
        now, played = time.monotonic(), phase.activity
        spent, text = now - phase.began, phase.name
        expected = self._last_seconds.get(phase.name)
        if played.turns:
            total = f" of {phase.episodes:,}" if played.episodes < phase.episodes else ""
            text += f": {played.episodes:,}{total} episodes, {played.turns:,} turns"
            done = played.episodes + played.live_turns / self._max_turns
            if expected is None and 0 < done < phase.episodes:
                expected = spent * phase.episodes / done
        if is_compiling():
            text += "; compiling kernels, once"
        clock = format_seconds(spent)
        if expected is not None and expected - spent >= 1:
            clock += f", about {format_seconds(expected - spent)} left"
        if not phase.step:
            return f"{text} | {clock}"
        line = f"step {phase.step}/{self._steps} | {text} | {clock}"
        if self._seconds_left is not None:
            left = self._seconds_left - (now - self._step_ended)
        else:  # the first step, of which only the phases so far are known
            known = self._last_seconds.get("playing", expected or 0.0)
            left = known * (self._steps - phase.step)
        return f"{line} | run: about {format_seconds(left)} left" if left >= 1 else line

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
                is_heard = show is None and _logger.isEnabledFor(logging.INFO)
                (_logger if is_heard else STEPS).info("%s", line)


def format_seconds(seconds: float) -> str:
    """Return a duration in seconds, minutes or hours."""
    if seconds < 100:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 6000 else f"{seconds / 3600:.1f} h"
