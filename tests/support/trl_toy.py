"""Ranks of the TRL backend that show their gradients, shard on a CPU, or fail."""

from __future__ import annotations

import os
from pathlib import Path

import numpy as np
import safetensors.torch
from accelerate.state import AcceleratorState, PartialState
from accelerate.utils import DistributedType
from rank_toy import before_steps

from pz_agents.llm_rl.trl_backend import arguments
from pz_agents.llm_rl.trl_backend.rank import TrlRank
from pz_agents.llm_rl.trl_backend.updater import whole_tensor


def shard_on_cpus():
    """Let accelerate take FSDP2 although there is no GPU, which it does not offer."""
    begin = AcceleratorState.__init__

    def init(self, *args, fsdp_plugin=None, **kwargs):
        begin(self, *args, fsdp_plugin=fsdp_plugin, **kwargs)
        if fsdp_plugin is not None:
            self.fsdp_plugin, self.distributed_type = fsdp_plugin, DistributedType.FSDP
            PartialState._shared_state["distributed_type"] = DistributedType.FSDP

    AcceleratorState.__init__ = init
    arguments.can_shard = lambda: True


class ShardingRank(TrlRank):
    """Behaves as on a GPU: FSDP2, unless `trl.fsdp` is false. Keeps the last gradients."""

    def __init__(self, number):
        super().__init__(number)
        shard_on_cpus()

    def build(self, *given):
        os.environ.pop("ACCELERATE_USE_FSDP", None)  # accelerate's note of the last case
        super().build(*given)
        before_steps(self._models.updater, self._keep)

    def _keep(self, gradients):
        self._gradients = {name: whole_tensor(grad).clone() for name, grad in gradients.items()}

    def gradients(self):
        return safetensors.torch.save(self._gradients)

    def wrapper(self):
        return type(self._models.updater._wrapped).__name__


class DyingRank(TrlRank):
    """Rank 1 dies before the second update, while the file in `PZ_TEST_MARK` exists."""

    def update(self, name, counters, *step):
        if self._number == counters["updates"] == 1 and Path(os.environ["PZ_TEST_MARK"]).exists():
            os.kill(os.getpid(), 9)
        return super().update(name, counters, *step)


class ScoringRank(TrlRank):
    """After it has played, its engine must score candidates as the trained network does."""

    def play(self, *given):
        played = super().play(*given)
        prefix, candidates = np.arange(5, 12), [np.array([7]), np.array([8, 9, 10])]
        engine, network = (
            np.concatenate(model.score(prefix, candidates))
            for model in (self._models.sampler, self._models.policy)
        )
        self._models.policy.clear_caches()
        np.testing.assert_allclose(engine, network, atol=1e-3)
        return played


class StaleRank(TrlRank):
    """Its engine keeps the weights that it began with."""

    def build(self, *given):
        super().build(*given)
        self._models.sampler._generation.sync_weights = lambda: None
