"""In what the methods with a latent world model differ. The trainer and the agent call this."""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position, PriorActor
from pz_agents.acting.collector import Played
from pz_agents.methods import LATENT_METHODS
from pz_agents.search.tree import Floats
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import load_object


class GraphCounts(NamedTuple):
    """Go-Explore's numbers for one root; see ``RootInput``."""

    novelty: Floats | None = None
    loops: Floats | None = None


class SearchActor(PriorActor):
    """An actor whose world model can also follow turns that another actor chose."""

    def watch(self, positions: Sequence[Position]) -> None:
        """Add positions to the world model's context of their episodes; ``choose`` does so too."""
        raise NotImplementedError

    def search(
        self,
        positions: Sequence[Position],
        rngs: Sequence[np.random.Generator],
        counts: Sequence[GraphCounts] = (),
    ) -> list[Choice]:
        """Search from all positions at once, with Go-Explore's ``counts`` for each, if any."""
        raise NotImplementedError


class LatentMethod:
    """A method's network, learner and actors, and what it keeps beside the replay."""

    network: ClassVar[type[WorldModel]] = WorldModel
    learner: ClassVar[type[WorldModelLearner]] = WorldModelLearner

    def __init__(self, settings: LatentSettings) -> None:
        self.settings = settings

    def actor(self, model: WorldModel, texts: Texts, **kwargs: Any) -> BaseActor:
        """Return who plays; takes ``slots``, ``explore``, ``commands``, ``prior``, ``alone``."""
        raise NotImplementedError

    def collecting_actor(
        self, model: WorldModel, texts: Texts, env: str, **kwargs: Any
    ) -> BaseActor:
        """Return who plays the training episodes of the game ``env``."""
        return self.actor(model, texts, **kwargs)

    def add_targets(self, segments: list[Segment], episodes: Sequence[Played]) -> list[Segment]:
        """Return the segments of a step's whole episodes as they are to enter the replay."""
        return segments

    def after_collection(
        self, episodes: Sequence[Played], learner: WorldModelLearner
    ) -> dict[str, float]:
        """Take note of a step's episodes, and return the method's own metrics."""
        return {}

    def before_updates(self, replay: Replay, texts: Texts) -> None:
        """Prepare the replay for a step's updates."""

    def plan_updates(self, due: int, model: WorldModel, replay: Replay) -> Iterable[int]:
        """Yield once before each update of ``model``, where the schedule has ``due`` of them."""
        return range(due)

    def after_updates(self) -> None:
        """Drop what the collecting actors have cached of the earlier weights."""

    def after_step(self, replay: Replay) -> None:
        """Drop what later steps do not need."""

    def list_caveats(self) -> list[str]:
        """Return the verdict's caveats on parts of the agent that do not play."""
        return []

    def can_teach(self, *, has_begun: bool) -> bool:
        """Return whether a language model may learn from the search."""
        return True

    def save(self, folder: Path, texts: Texts, count: int) -> dict[str, Any]:
        """Write the method's files of a checkpoint with ``count`` texts; return its run state."""
        return {}

    def load(self, folder: Path, state: Mapping[str, Any], texts: Texts) -> None:
        """Take over what ``save`` wrote and returned, and restore the texts."""
        texts.restore(state["texts"], None)

    def start_from(self, policy: Path) -> None:
        """Take over what another run's policy has besides the network's weights."""

    def load_policy(self, policy: Path) -> None:
        """Read what the method's actor needs of a policy's folder, besides the weights."""


def make_method(settings: LatentSettings) -> LatentMethod:
    """Build the method that `root.mode`, `tasks`, `exploring` and `frontier` select."""
    name = "unizero"
    if settings.tasks:
        name = "lookahead"
    elif settings.improves:
        name = "improve"
    method: LatentMethod = load_object(LATENT_METHODS[name])(settings)
    if settings.exploring:
        method = load_object(LATENT_METHODS["exploring"])(method)
    return load_object(LATENT_METHODS["frontier"])(method) if settings.frontier else method
