"""A learner rank's shards of its networks, by torch's FSDP2 (``fully_shard``).

Every tensor is split along its first dimension. A decoder layer is gathered when a pass comes to
it and dropped after it; embeddings and head stay for the length of the pass. Every rank must
therefore make the same passes in the same order. Gradients are added up over the ranks, not
averaged: losses are divided by what the whole update holds.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch
import torch.distributed
from torch import Tensor
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import (
    CPUOffloadPolicy,
    MixedPrecisionPolicy,
    OffloadPolicy,
    fully_shard,
)

from pz_agents.cluster.weights import Layout
from pz_agents.learner.shard_files import shard_rows
from pz_agents.models.network.architecture import decoder_layers, head_is_plain
from pz_envs.errors import InfraError


class Shards:
    """The sharded networks of this process, which has joined torch's default process group.

    Args:
        device: where this rank computes.
        offload: shards lie in the host's memory, and the optimizer steps there.

    Attributes:
        rank: of this process, from 0.
        size: the number of ranks.
    """

    def __init__(self, device: torch.device, *, offload: bool = False) -> None:
        self.device = device
        self.rank, self.size = torch.distributed.get_rank(), torch.distributed.get_world_size()
        self._mesh = init_device_mesh(device.type, (self.size,))
        self._offload = CPUOffloadPolicy(device.type == "cuda") if offload else OffloadPolicy()
        self._roots: dict[torch.nn.Module, _Root] = {}

    def add(self, network: Any, dtype: torch.dtype | None) -> None:
        """Keep only this rank's shard of ``network``; one layer at a time comes to the device.

        Passes compute in ``dtype`` (None: float32), and weights that are not trained are kept in
        it. Trained weights and their gradients are kept in float32.
        """
        head_is_plain(network)  # remembered: it cannot be tried on shards
        uses = Counter(weight for _, weight in network.named_parameters(remove_duplicate=False))
        # Layers that share weights stay with the embeddings.
        layers = [
            layer
            for layer in decoder_layers(network)
            if all(uses[weight] == 1 for weight in layer.parameters())
        ]
        self._roots[network] = _Root(network)
        for unit in (*reversed(layers), self._roots[network]):
            for weight in unit.parameters():
                # Popped, so that nothing here keeps the whole weight alive.
                if uses.pop(weight, 0):
                    exact = weight.requires_grad or dtype is None
                    weight.data = weight.data.to(torch.float32 if exact else dtype)
            sharded = fully_shard(
                unit,
                mesh=self._mesh,
                reshard_after_forward=True,
                mp_policy=MixedPrecisionPolicy(dtype, reduce_dtype=torch.float32),
                offload_policy=self._offload,
            )
            sharded.set_gradient_divide_factor(1.0)
            sharded.set_force_sum_reduction_for_comms(True)

    def run(self, network: torch.nn.Module, compute: Callable[[], Any]) -> Any:
        """Return the tensors of ``compute()``, which makes one pass through ``network``."""
        return self._roots[network](compute)

    def gather_state(self, network: torch.nn.Module, layout: Layout) -> Iterator[Tensor]:
        """Yield the whole tensors that ``layout`` names, in its types, on this rank's device.

        Each is an all-gather, so every rank must go through all of them.

        Raises:
            InfraError: an all-gather failed.
        """
        state = network.state_dict()
        for name, dtype, _ in layout:
            try:
                tensor = state[name].to(self.device, getattr(torch, dtype))
                whole = tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor
            except RuntimeError as error:
                raise InfraError(f"the ranks could not gather `{name}`: {error}") from error
            yield whole

    def write_state(self, network: torch.nn.Module, targets: Mapping[str, Tensor]) -> None:
        """Copy this rank's shards into their rows of whole tensors, by name; no collective."""
        state = network.state_dict()
        for name, target in targets.items():
            tensor = state[name]
            if hasattr(tensor, "to_local"):
                rows = shard_rows(len(target), self.rank, self.size)
                # Cast where the shard is: less crosses the bus.
                target[rows].copy_(tensor.to_local().to(target.dtype))
            elif self.rank == 0:  # a buffer, which every rank has whole
                target.copy_(tensor)

    def move(self, device: torch.device | str, optimizers: Sequence[torch.optim.Optimizer]) -> None:
        """Move all networks and their optimizers' state. Passes need them on ``self.device``."""
        for root in self._roots.values():
            root.to(device)
        for optimizer in optimizers:
            for state in optimizer.state.values():
                state.update({key: tensor.to(device) for key, tensor in state.items()})

    def add_up(self, value: Tensor | float) -> float:
        """Return the sum of a number over all ranks."""
        total = torch.tensor(float(value), dtype=torch.float64, device=self.device)
        torch.distributed.all_reduce(total)
        return float(total)

    @torch.no_grad()
    def clip(self, parameters: Sequence[Any], max_norm: float) -> float:
        """Scale gradients down as ``clip_grad_norm_`` does; return their norm over all ranks."""
        gradients = [parameter.grad.to_local() for parameter in parameters]
        norm: float = self.add_up(torch.nn.utils.get_total_norm(gradients) ** 2) ** 0.5
        for gradient in gradients:
            gradient.mul_(min(max_norm / (norm + 1e-6), 1.0))
        return norm


class _Root(torch.nn.Module):
    """FSDP2 gathers weights when their module is called, and learners call body and head apart."""

    def __init__(self, network: torch.nn.Module) -> None:
        super().__init__()
        self.network = network

    def forward(self, compute: Callable[[], Any]) -> Any:
        return compute()
