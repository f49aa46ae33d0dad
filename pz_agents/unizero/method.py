"""UniZero (Pu et al. 2024, arXiv 2406.10667): MCTS plays every turn; its visits are targets."""

from __future__ import annotations

from typing import Any

from pz_agents.unizero.actor import Actor
from pz_agents.unizero.base_method import LatentMethod
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts


class UniZero(LatentMethod):
    """Collects and evaluates with the tree search."""

    def __init__(self, settings: LatentSettings) -> None:
        super().__init__(settings)
        self._collecting: dict[str, Actor] = {}

    def actor(self, model: WorldModel, texts: Texts, **kwargs: Any) -> Actor:
        """Return an actor that searches."""
        return Actor(model, texts, self.settings, **kwargs)

    def collecting_actor(self, model: WorldModel, texts: Texts, env: str, **kwargs: Any) -> Actor:
        """Return an actor that searches, and lasts through the updates."""
        self._collecting[env] = self.actor(model, texts, **kwargs)
        return self._collecting[env]

    def after_updates(self) -> None:
        """Let the searches forget what the earlier weights computed."""
        for actor in self._collecting.values():
            actor.imagination.refresh()
