"""A run's budget of wall time, `minutes`: when its steps must end, and when its verdict.

The budget counts from the start of the command, and includes what earlier commands have used. It
only decides where the run ends. Schedules and phases still follow the steps, so a run that gets
more minutes goes on as if it had not stopped.
"""

import math
import time
from collections.abc import Callable
from pathlib import Path

from pz_agents.runtime.deadline import OutOfTime, deadline
from pz_agents.training.ending import read_ending
from pz_agents.training.metrics import read_metrics
from pz_agents.types import Trajectory

GRACE_SECONDS = 10.0
"""How long a verdict may play in any case, even beyond the budget's end."""

FIRST_EPISODES = 4
"""Each player of a verdict begins with so many episodes, which show its pace."""

_MOST_RESERVED = 0.25
"""The share of the budget that may be kept from training, for the verdict."""


class Budget:
    """The time that is left to the run in ``folder``, which has taken ``done`` steps.

    Moments are those of ``time.monotonic``. With `minutes=0` no step is taken, and the verdict has
    no limit.

    Attributes:
        end: when the budget is used up.
        is_used_up: whether it was so before this command ``began``.
        minutes: what the run has used if it ends by its budget.
    """

    def __init__(self, minutes: float | None, folder: Path, done: int, began: float) -> None:
        self._seconds = math.inf if minutes is None else 60 * minutes
        used = 0.0 if minutes is None else _read_used_seconds(folder, done)
        self.is_used_up = used >= self._seconds
        self.minutes = max(minutes or 0.0, used / 60)
        self.end = began + self._seconds - used if minutes else math.inf
        self._reserved = self._step_seconds = self._learn_seconds = 0.0
        # Until a step has shown the pace. A run's first step goes before its verdict.
        if minutes and done:
            self._reserved = _MOST_RESERVED * self._seconds

    @property
    def is_limited(self) -> bool:
        """Whether the run has an end in time."""
        return self.end < math.inf

    @property
    def training_end(self) -> float:
        """When the last step must have ended."""
        return self.end - self._reserved

    @property
    def playing_end(self) -> float:
        """When a step's episodes must have ended, so that there is time to learn from them."""
        return self.training_end - self._learn_seconds

    def note_step(self, play_seconds: float, learn_seconds: float, *, verdict_steps: float) -> None:
        """Note how long a step took. The verdict plays as much as ``verdict_steps`` steps do."""
        self._step_seconds, self._learn_seconds = play_seconds + learn_seconds, learn_seconds
        if self.is_limited:
            self._reserved = min(verdict_steps * play_seconds, _MOST_RESERVED * self._seconds)

    def has_room_for_step(self) -> bool:
        """Return whether a step like the last one would end in time."""
        return not self.is_used_up and time.monotonic() + self._step_seconds < self.training_end


def play_in_time(
    play: Callable[[range], list[Trajectory]], count: int, *, until: float, first_until: float
) -> list[Trajectory]:
    """Play as many of ``count`` episodes as end ``until`` then, in growing batches.

    The first batch has time until ``first_until``. A batch counts whole or not at all, because
    keeping only its quick episodes would bias the result.
    """
    if until == math.inf:
        return play(range(count))
    played: list[Trajectory] = []
    done, size = 0, min(FIRST_EPISODES, count)
    while size:
        began = time.monotonic()
        try:
            with deadline(until if done else first_until):
                played += play(range(done, done + size))
        except OutOfTime:
            break
        done, now = done + size, time.monotonic()
        fitting = size * max(until - now, 0.0) / max(now - began, 1e-9)
        size = int(min(fitting, 3 * done, count - done))
    return played


def _read_used_seconds(folder: Path, done: int) -> float:
    """Return the last budget that the run has used up, plus the time of its steps since."""
    ending = read_ending(folder)
    first, used = 0, 0.0
    if ending.reason == "minutes" and 0 < ending.step <= done:
        first, used = ending.step, 60 * ending.minutes
    timings = read_metrics(folder / "timings.jsonl")
    return used + sum(
        line.get("seconds") or 0.0 for line in timings if first < line["step"] <= done
    )
