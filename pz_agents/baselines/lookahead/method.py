"""The lookahead as a method: its network and actor, and the trust that it keeps between steps."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.acting.collector import Played
from pz_agents.baselines.lookahead.actor import TaskActor
from pz_agents.baselines.lookahead.model import TaskLearner, TaskWorldModel
from pz_agents.baselines.lookahead.trust import Trust
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.unizero.base_method import LatentMethod
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts

_FEATURES = "features.pt"


class LookaheadMethod(LatentMethod):
    """Starts at the prior, and lets the search count as far as it has predicted well."""

    network = TaskWorldModel
    learner = TaskLearner

    def __init__(self, settings: LatentSettings) -> None:
        super().__init__(settings)
        self.trust = Trust(settings.learner.discount)

    def actor(
        self, model: WorldModel, texts: Texts, commands: Sequence[int] = (), **kwargs: Any
    ) -> TaskActor:
        """Return an actor that looks ahead; it needs no ``commands``."""
        assert isinstance(model, TaskWorldModel)
        return TaskActor(model, texts, self.settings, **kwargs)

    def after_collection(
        self, episodes: Sequence[Played], learner: WorldModelLearner
    ) -> dict[str, float]:
        """Set how much the search counts by how well it has predicted."""
        assert isinstance(learner, TaskLearner)
        assert self.settings.tasks is not None
        self.trust.observe(episodes)
        learner.set_trust(self.trust, self.settings.tasks.value_per_nat)
        return {"collector_iter/trust": self.trust.level}

    def can_teach(self, *, has_begun: bool) -> bool:
        """Return whether the search has something to teach yet."""
        return self.trust.can_teach(has_begun=has_begun)

    def save(self, folder: Path, texts: Texts, count: int) -> dict[str, Any]:
        """Write the texts' features, and return the trust."""
        write_tensors(folder / _FEATURES, texts.given_buckets(count))
        return {"trust": self.trust.state()}

    def load(self, folder: Path, state: Mapping[str, Any], texts: Texts) -> None:
        """Take over the trust, and the texts with their features."""
        self.trust.load_state(state["trust"])
        texts.restore(state["texts"], read_tensors(folder / _FEATURES))
