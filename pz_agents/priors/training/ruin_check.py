"""Warns when training has made the language model a worse player.

The model plays a few held-out episodes alone before its first update. It plays them again after 4,
16, 64, ... steps in which it learned, and at the end. Nothing is chosen or trained by them.
"""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

MAX_EPISODES = 16

_FACTOR = 4
"""By which the number of steps grows from one check to the next."""

_TOLERANCE = 0.25
"""A fall of the mean score by less than this share of it is not reported."""

Play = Callable[[int], Sequence[float]]
"""Lets the model play so many episodes of each game, always the same ones; returns their scores."""

_logger = logging.getLogger(__name__)


class RuinCheck:
    """Compares the language model's scores with those before its training.

    ``rate_setting`` is the name of the learning rate, for the warning.
    """

    def __init__(self, rate_setting: str) -> None:
        self._rate_setting = rate_setting
        self._before: list[float] = []
        self._episodes = self._steps = 0

    @property
    def has_begun(self) -> bool:
        """Whether the untrained model has played."""
        return self._episodes > 0

    def begin(self, play: Play, tasks: int) -> None:
        """Let the untrained model play; ``tasks`` is how many different ones the run has seen."""
        self._episodes = min(tasks, MAX_EPISODES)
        self._before = list(play(self._episodes))

    def after_step(self, play: Play, *, learned: bool, is_last: bool) -> None:
        """Count a step of the run, and check the model if that is due."""
        self._steps += learned
        is_due = learned and self._steps in {_FACTOR**power for power in range(1, 16)}
        if not self.has_begun or not (is_due or is_last):
            return
        before, now = np.array(self._before), np.array(play(self._episodes))
        falls = before - now
        error = falls.std(ddof=1) / math.sqrt(len(falls)) if len(falls) > 1 else 0.0
        if falls.mean() > max(2 * error, _TOLERANCE * abs(before.mean())):
            _logger.warning(
                "training has made the language model worse: alone it scores %.3g in %d held-out "
                "episodes, and scored %.3g before. Lower `%s`, freeze it with wm_llm_ratio=1, or "
                "take the preset `tasks`",
                *(now.mean(), len(now), before.mean(), self._rate_setting),
            )

    def state(self) -> dict[str, Any]:
        """Return the first scores and the counters, as plain values."""
        return {"before": self._before, "episodes": self._episodes, "steps": self._steps}

    def load_state(self, state: Mapping[str, Any]) -> None:
        """Take over what ``state`` returned."""
        self._before, self._episodes = state["before"], state["episodes"]
        self._steps = state["steps"]
