"""Counts the turns that were not learned from yet, and says how many updates are due for them."""

import math
from collections.abc import Mapping
from typing import NamedTuple

from pz_agents.unizero.settings import LatentSettings


class Updates(NamedTuple):
    """How many updates the world model and the language model take in a step."""

    world: int
    language: int


class Schedule:
    """The world model learns every `wm_every` steps, `replay_ratio` updates for each new turn.

    ``priorzero/schedule.py`` adds the language model's updates.

    Attributes:
        wm_turns, llm_turns: turns that each model has not learned from yet.
        stretch: the world model's updates in this phase.
        overlaps: whether a step's episodes are played while the models learn.
        is_parallel: whether the language model learns from the world model as the step found it.
    """

    _STORED: tuple[str, ...] = ("wm_turns", "llm_turns", "stretch")

    is_parallel = False

    def __init__(self, settings: LatentSettings, *, overlaps: bool = False) -> None:
        self._settings, self.overlaps = settings, overlaps
        self.wm_turns = self.llm_turns = self.stretch = 0

    @property
    def collects(self) -> bool:
        """Whether the next step plays episodes."""
        return True

    @property
    def example_turns(self) -> int:
        """The newest turns from which the language model's examples are drawn; 0: all."""
        return 0

    def warn_untrained(self) -> None:
        """Warn at the end of a run whose language model never learned, if it was meant to."""

    def add_turns(self, turns: int) -> None:
        """Count turns that have entered the replay."""
        self.wm_turns += turns
        self.llm_turns += turns

    def due(self, step: int) -> Updates:
        """Return the updates of ``step``, whose turns are counted already."""
        every = self._settings.wm_every
        turns = 0 if step % every else self.wm_turns
        return Updates(round_updates(self._world_updates(turns, every)), 0)

    def _world_updates(self, turns: int, steps: int) -> float:
        """Return the world model's updates for the ``turns`` of so many ``steps``."""
        settings = self._settings
        return min(turns * settings.replay_ratio, steps * (settings.max_updates or math.inf))

    def record(self, done: Updates) -> None:
        """Count updates that were taken."""
        if done.world:
            self.wm_turns, self.stretch = 0, self.stretch + done.world
        if done.language:
            self.llm_turns = 0

    def state(self) -> dict[str, float]:
        """Return the counters, under the keys that checkpoints have."""
        return {name: getattr(self, name) for name in self._STORED}

    def load_state(self, state: Mapping[str, float]) -> None:
        """Take over the counters that ``state`` has."""
        for name in state.keys() & self._STORED:
            setattr(self, name, state[name])


def round_updates(number: float) -> int:
    """Round a number of updates; a positive one becomes at least 1."""
    return max(1, round(number)) if number > 0 else 0
