"""Decides which of PriorZero's two models learns in a step, and how many updates each takes."""

from __future__ import annotations

import math

from pz_agents.latent.schedule import Schedule, Updates, round_updates
from pz_agents.priorzero.settings import GuidedSettings

_ROUNDING = 1e-6
"""Tolerance for rounding errors, in rollouts."""


class Phases(Schedule):
    """The schedule of a world model and a language model, in the order that `phase` names.

    Attributes:
        llm_owed: updates by which the language model is behind its share. Counted only where it
            takes several at once (the rollouts of ``priorzero-ppo``), so that over many steps the
            share is what was asked for.
    """

    _STORED = (*Schedule._STORED, "llm_owed")

    _settings: GuidedSettings

    def __init__(self, settings: GuidedSettings) -> None:
        super().__init__(settings)
        self.llm_owed = 0.0
        # The language model's updates for each of the world model's.
        self._odds = (1 - settings.wm_llm_ratio) / settings.wm_llm_ratio
        self._at_once = settings.updates_per_rollout

    @property
    def collects(self) -> bool:
        """Whether the next step plays; otherwise it is the language model's alone."""
        settings = self._settings
        if not settings.trains_language or settings.phase != "alternating":
            return True
        if self.stretch < settings.phase_updates:
            return True
        return self._at_once > 0 and self._whole_rollouts(self.llm_owed) == 0

    def due(self, step: int) -> Updates:
        """Return the updates of ``step``, whose turns are counted already.

        A model is due every `wm_every` or `llm_every` steps. It then learns at least once if there
        are turns to learn from. A language model that takes several updates at once waits until it
        is behind by so many.
        """
        settings, world = self._settings, super().due(step).world
        if not settings.trains_language:
            return Updates(world, 0)
        if not self.collects:
            if self._at_once:
                return Updates(0, self._whole_rollouts(self.llm_owed))
            return Updates(0, round_updates(settings.phase_updates * self._odds))
        if settings.phase == "alternating" or step % settings.llm_every:
            return Updates(world, 0)
        if self._at_once:
            return Updates(world, self._whole_rollouts(self.llm_owed + self._odds * world))
        language = self._world_updates(self.llm_turns, settings.llm_every) * self._odds
        return Updates(world, round_updates(language))

    def record(self, done: Updates) -> None:
        """Count updates that were taken."""
        if self.collects:
            super().record(done)
        else:
            self.stretch = self.llm_turns = 0
        if self._at_once:
            self.llm_owed = self.llm_owed + self._odds * done.world - done.language

    def _whole_rollouts(self, updates: float) -> int:
        """Return as many of ``updates`` as make up whole rollouts."""
        return self._at_once * max(math.floor(updates / self._at_once + _ROUNDING), 0)
