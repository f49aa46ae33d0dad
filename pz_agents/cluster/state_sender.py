"""Broadcasts weights that the run's own process holds to the engines."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pz_agents.cluster.engine import own_device
from pz_agents.cluster.process_group import Group, open_group
from pz_agents.cluster.weights import Invite, Layout, Watch, layout_of


class StateSender:
    """Sends the ``state_dict`` of ``network``, as it is then; see ``weights.Sender``."""

    def __init__(self, network: Any) -> None:
        self.network = network
        self._group: Group | None = None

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
        """Abort the group."""
        if self._group is not None:
            self._group.close(abort=True)
            self._group = None
