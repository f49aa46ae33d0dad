"""A learner rank that also plays: one process for each GPU, as under ``accelerate launch``."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import safetensors.torch
import torch

from pz_agents.cluster.node_needs import check_data
from pz_agents.cluster.process_group import Backend, dist
from pz_agents.cluster.registrations import register_games
from pz_agents.learner.ranks import Rank
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.run_state import Files
from pz_agents.llm_rl.trl_backend.updater import whole_tensor
from pz_agents.models import vllm
from pz_agents.rollout.store import encode
from pz_agents.training.full_disk import explain_full_disk
from pz_agents.training.settings import TrainSettings


class TrlRank(Rank):
    """One rank with TRL's models, in a process of the runtime."""

    def join(self, size: int, host: str, port: int, backend: Backend, seconds: float) -> None:
        """Make torch's default process group, and set what accelerate reads of torchrun's."""
        super().join(size, host, port, backend, seconds)
        os.environ |= {
            "RANK": str(self._number),
            "WORLD_SIZE": str(size),
            "LOCAL_RANK": "0",  # a rank sees one GPU
            "LOCAL_WORLD_SIZE": "1",
            "MASTER_ADDR": host,
            "MASTER_PORT": str(port),
        }

    def build(self, factory: str, values: dict[str, Any], model: str, parks: bool) -> None:
        """Let TRL load ``model``; ``values`` are the settings."""
        vllm.set_variables()  # TRL imports vLLM
        from pz_agents.llm_rl.trl_backend.models import TrlModels

        self._settings = settings = TrainSettings.model_validate(values)
        os.environ.setdefault("OMP_NUM_THREADS", str(settings.threads))  # or accelerate chooses
        self._models = TrlModels(settings, model, dist.get_world_size())
        self._updaters = {self._models.updater.name: self._models.updater}
        self._origin = self._models.policy.origin
        self._threads, self._parks = settings.threads, False

    def open_games(self, registered: list[str], data: Mapping[str, str]) -> None:
        """Make the player; the arguments are those of a ``RolloutWorker``."""
        register_games(registered)
        if data:
            check_data(self._settings, data)
        self._player = Player(self._settings, self._models.sampler)

    def play(self, batch: int | None, tasks: list[int], version: int, state: Files) -> list[bytes]:
        """Return the encoded episodes of some tasks of ``batch``; None: held-out episodes.

        ``version`` is that of the weights, and ``state`` the algorithm's state and agent's memory.
        """
        torch.set_num_threads(self._threads)
        self._player.state.load(state)
        self._models.wake(version)
        if batch is not None:
            return [*map(encode, self._player.play(batch, tasks))]
        return [*map(encode, self._player.play_held_out(tasks))] if tasks else []

    def read(self, name: str, kind: str, names: list[str], dtype: str) -> bytes:
        """Return whole weights from the first rank, and none of their rows from the others."""
        module, rows = self._updater(name).module, slice(0 if self._number else None)
        weights = {key: whole_tensor(module.get_parameter(key).detach()) for key in names}
        wanted = getattr(torch, dtype)
        return safetensors.torch.save({k: w[rows].to("cpu", wanted) for k, w in weights.items()})

    def write_shards(self, name: str, folder: str, packets: list[list[str]]) -> None:
        """Write this rank's part of the weights and of the optimizer's state."""
        with explain_full_disk(Path(folder)):
            self._updater(name).write_state(Path(folder))

    def read_shards(self, name: str, folder: str) -> None:
        """Read this rank's part of what any number of ranks wrote."""
        self._updater(name).read_state(Path(folder))

    def _updater(self, name: str, counters: Mapping[str, Any] | None = None) -> Any:
        self._models.sleep()  # whoever asks for the updater needs the GPU
        return super()._updater(name, counters)
