"""UniZero (Pu et al. 2024, arXiv 2406.10667): MCTS plays every turn; its visits are targets."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from pz_agents.acting.collector import Played
from pz_agents.acting.loop_trial import LoopTrial
from pz_agents.training._run_files import read_json, write_json
from pz_agents.unizero.actor import LOOP_PENALTY, Actor
from pz_agents.unizero.base_method import LatentMethod
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts

_LOOP_TRIAL_FILE = "loop_trial.json"


class UniZero(LatentMethod):
    """Collects and evaluates with the tree search."""

    def __init__(self, settings: LatentSettings) -> None:
        super().__init__(settings)
        self._collecting: dict[str, Actor] = {}
        self.loop_trial = LoopTrial() if settings.loop_trial and settings.loop_penalty else None

    def actor(self, model: WorldModel, texts: Texts, **kwargs: Any) -> Actor:
        """Return an actor that searches."""
        return Actor(model, texts, self.settings, loop_trial=self.loop_trial, **kwargs)

    def collecting_actor(self, model: WorldModel, texts: Texts, env: str, **kwargs: Any) -> Actor:
        """Return an actor that searches, and lasts through the updates."""
        self._collecting[env] = self.actor(model, texts, **kwargs)
        return self._collecting[env]

    def after_collection(
        self, episodes: Sequence[Played], learner: WorldModelLearner
    ) -> dict[str, float]:
        """Decide whether the loop penalty stays."""
        if self.loop_trial is None:
            return {}
        whole = [episode for episode in episodes if episode.error is None]
        if getattr(self.settings, "language", None) is not None:
            for episode in whole:
                if not episode.statistics[LOOP_PENALTY]:
                    self.loop_trial.count_free_end(terminated=episode.terminated)
        self.loop_trial.observe((one.statistics[LOOP_PENALTY] > 0, one.reward) for one in whole)
        return {"trust/loop_penalty": float(self.loop_trial.penalizes)}

    def after_updates(self) -> None:
        """Let the searches forget what the earlier weights computed."""
        for actor in self._collecting.values():
            actor.imagination.refresh()

    def save(self, folder: Path, texts: Texts, count: int) -> dict[str, Any]:
        """Write the loop trial into the policy."""
        if self.loop_trial:
            write_json(folder / "policy" / _LOOP_TRIAL_FILE, asdict(self.loop_trial))
        return {}

    def load(self, folder: Path, state: Mapping[str, Any], texts: Texts) -> None:
        """Restore the texts and the policy's parts."""
        super().load(folder, state, texts)
        self.load_policy(folder / "policy")

    def load_policy(self, policy: Path) -> None:
        """Read the loop trial."""
        if self.loop_trial:
            self.loop_trial = LoopTrial(**read_json(policy / _LOOP_TRIAL_FILE))

    def start_from(self, policy: Path) -> None:
        """Go on with the loop trial of another run, if it has one."""
        if (policy / _LOOP_TRIAL_FILE).is_file():
            UniZero.load_policy(self, policy)
