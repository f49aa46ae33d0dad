"""Sends weights that the run's own process holds to the engines."""

from collections.abc import Sequence
from typing import Any

from pz_agents.cluster.engine import own_device
from pz_agents.cluster.process_group import Group, open_group
from pz_agents.cluster.shared_weights import SharedWeights, open_shared, slots_of
from pz_agents.cluster.weights import Invite, Layout, Slots, Watch, layout_of


class StateSender:
    """Sends the ``state_dict`` of ``network``, as it is then; see ``weights.Sender``."""

    def __init__(self, network: Any) -> None:
        self.network = network
        self._group: Group | None = None
        self._shared: SharedWeights | None = None

    def slots(self) -> Slots:
        """Return each tensor's place in shared memory, in the type that engines compute in."""
        import torch

        on_gpu = next(self.network.parameters()).is_cuda
        is_rounded = on_gpu and torch.cuda.is_bf16_supported(including_emulation=False)
        return slots_of(self.network, bfloat16=is_rounded)

    def attach(self, path: str) -> bool:
        """Open the shared memory."""
        self._shared = open_shared(path, self.slots())
        return self._shared is not None

    def write(self) -> None:
        """Copy the weights into the shared memory."""
        assert self._shared is not None
        state = self.network.state_dict()
        for name, target in self._shared.distinct().items():
            target.copy_(state[name])

    def layout(self) -> Layout:
        """Return each tensor's name, type and shape."""
        return layout_of(self.network.state_dict())

    def join(
        self, devices: Sequence[str], host: str, seconds: float, invite: Invite, watch: Watch
    ) -> None:
        """Make one group with all engines; this process sends by its GPU, wherever weights lie."""
        self._group = open_group([own_device(), *devices], host, seconds, invite, watch)

    def send(self, watch: Watch) -> None:
        """Broadcast the weights; the group has had ``watch`` since ``join``."""
        assert self._group is not None
        self._group.send(self.network.state_dict().values())

    def leave(self) -> None:
        """Abort the group, and let go of the shared memory."""
        self._shared = None
        if self._group is not None:
            self._group.close(abort=True)
            self._group = None
