"""The worker process that plays the tasks of a language-model run."""

from collections.abc import Mapping, Sequence
from typing import Any

from pz_agents.cluster.fleet import HELD_OUT
from pz_agents.cluster.node_needs import check_data
from pz_agents.cluster.placement import worker_count
from pz_agents.cluster.registrations import register_games
from pz_agents.cluster.worker import Worker
from pz_agents.llm_rl.collector import Player
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Trajectory


class RolloutWorker(Worker):
    """Plays a training run's tasks, which are their places in the batch."""

    def __init__(
        self,
        settings: dict[str, Any],
        engines: list[str],
        number: int,
        registered: Sequence[str] = (),
        data: Mapping[str, str] | None = None,
    ) -> None:
        register_games(registered)
        chosen = TrainSettings(**settings)
        if data:
            check_data(chosen, data)
        super().__init__(
            chosen.model, chosen.threads, engines, number, workers=worker_count(chosen)
        )
        if chosen.lora_rank and not engines:
            from pz_agents.models.weights.adapters import keep_adapter_apart

            keep_adapter_apart(self.model, chosen.lora_rank)
        self._player = Player(chosen, self.model)

    def load_state(self, files: Mapping[str, bytes]) -> None:
        """Take up the algorithm's state and the agent's memory."""
        self._player.state.load(files)

    def play_tasks(self, batch: int, tasks: list[int]) -> Sequence[Trajectory]:
        """Return the episodes of the tasks at these places of the batch."""
        if batch == HELD_OUT:
            return self._player.play_held_out(tasks)
        return self._player.play(batch, tasks)
