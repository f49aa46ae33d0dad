"""Brings the policy's new weights to the processes that sample.

Engines get whole weights by broadcast, from the learner ranks where there are any. An adapter is
small and goes as files. It is never added to weights in bfloat16, which would round small updates
away. Workers with a model of their own get files, and a separate explorer reads ``weights/``.
An algorithm's state and an agent's memory go along to whoever plays.
"""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_agents.cluster.fleet import Fleet
from pz_agents.models.files.folders import ADAPTER_CONFIG
from pz_agents.training import checkpoint

if TYPE_CHECKING:
    from pz_agents.cluster.pooled_model import PooledModel
    from pz_agents.cluster.weights import Sender
    from pz_agents.learner.policy import PolicyUpdater
    from pz_agents.learner.ranks import Team
    from pz_agents.llm_rl.run_state import RunState

_WEIGHTS_FILE = "weights.pt"


class Publisher:
    """Publishes the weights that ``learner`` trains.

    Args:
        learner: the policy's updater.
        team: its learner ranks, if it has any.
        fleet: the workers and engines that play, if there are any.
        explorer_folder: where a separate explorer looks for weights, if there is one.

    Attributes:
        needs_copy: the run's process needs the new weights after every step.
    """

    def __init__(
        self,
        learner: PolicyUpdater,
        team: Team | None,
        fleet: Fleet | PooledModel | None,
        explorer_folder: Path | None,
    ) -> None:
        from pz_agents.cluster.state_sender import StateSender
        from pz_agents.learner.weight_sender import RankSender

        self._learner, self._fleet, self._explorer_folder = learner, fleet, explorer_folder
        self._sender: Sender | None = None
        if fleet is not None and fleet.takes_broadcasts and not learner.trains_adapter:
            self._sender = RankSender(team, learner) if team else StateSender(learner.module)
        self.needs_copy = explorer_folder is not None or not isinstance(self._sender, RankSender)

    def publish(self, step: int, state: RunState | None = None) -> None:
        """Publish the weights and the ``state`` as they are after ``step`` steps."""
        version = self._learner.updates
        if state and isinstance(self._fleet, Fleet):
            self._fleet.publish(self._save_files, version, step, self._sender, state.files)
        elif self._fleet is not None:
            self._fleet.publish(self._save_files, version, step, self._sender)
        if self._explorer_folder is not None:
            save = partial(self._save_for_explorer, state)
            checkpoint.publish(self._explorer_folder, save, step, version)

    def _save_files(self, folder: Path) -> None:
        if not self.needs_copy:  # an engine was replaced, or a broadcast failed
            self._learner.fetch_weights()
        self._learner.module.save_pretrained(folder)

    def _save_for_explorer(self, state: RunState | None, folder: Path) -> None:
        import torch

        if state:
            state.write(folder)
        if self._learner.trains_adapter:
            self._learner.module.save_pretrained(folder)
        else:
            torch.save(dict(self._learner.module.state_dict()), folder / _WEIGHTS_FILE)


def load_published(
    model: Any, lora_rank: Any, latest: checkpoint.Published, state: RunState | None = None
) -> bool:
    """Give an explorer the published weights and state; False if they are gone or damaged."""
    import torch

    from pz_agents.errors import ModelError
    from pz_agents.models.weights.adapters import keep_adapter_apart

    if checkpoint.problems(latest.folder):
        return False
    try:
        if (latest.folder / ADAPTER_CONFIG).is_file():
            keep_adapter_apart(model, lora_rank)
            model.load_weights(latest.folder)
        else:
            path = latest.folder / _WEIGHTS_FILE
            model.load_state(torch.load(path, weights_only=True, map_location="cpu"))
        if state:
            state.read(latest.folder)
    except FileNotFoundError, ModelError:
        if checkpoint.problems(latest.folder):  # newer weights replaced them meanwhile
            return False
        raise
    model.version = latest.version
    return True
