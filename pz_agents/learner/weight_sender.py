"""Lets the learner ranks bring their weights to the engines.

On one machine every rank writes its own shards into shared memory, and nothing is gathered.

Otherwise all ranks gather one tensor at a time. Rank r then broadcasts it to the engines r, r +
ranks, and so on, through a process group of their own. That is NCCL where each member has its own
GPU, and gloo where a rank and an engine share one. The run's process only hosts the groups' stores.
"""

import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from pz_agents.cluster.process_group import backend_for, cancel_group, open_store
from pz_agents.cluster.shared_weights import slots_of
from pz_agents.cluster.weights import Invite, Layout, Slots, Watch, layout_of
from pz_envs.errors import PzError

if TYPE_CHECKING:
    from pz_agents.learner.ranks import Team
    from pz_agents.learner.updater import Updater


class RankSender:
    """Sends the weights that ``team`` trains for ``updater``; see ``cluster.weights.Sender``."""

    def __init__(self, team: Team, updater: Updater) -> None:
        self._team, self._updater = team, updater
        self._stores: list[Any] = []

    def slots(self) -> Slots:
        """Return each tensor's place in shared memory, by the run's own copy."""
        return slots_of(self._updater.module)

    def attach(self, path: str) -> bool:
        """Let every rank open the shared memory."""
        return all(self._team.ask("attach", path, self.slots()))

    def write(self) -> None:
        """Let every rank copy its shards into the shared memory."""
        self._team.ask("write_shared", self._updater.name)

    def layout(self) -> Layout:
        """Return the layout of the run's own copy, which has the types that engines use."""
        return layout_of(self._updater.module.state_dict())

    def join(
        self, devices: Sequence[str], host: str, seconds: float, invite: Invite, watch: Watch
    ) -> None:
        """Make a group of each rank and its engines; some ranks may have no engine."""
        size = self._team.size
        senders: list[list[Any]] = [[] for _ in range(size)]
        receivers: list[list[Any]] = [[] for _ in devices]
        self._stores = []
        for rank, device in enumerate(self._team.ask("device")[: len(devices)]):
            engines = range(rank, len(devices), size)
            backend = backend_for([device, *(devices[engine] for engine in engines)])
            self._stores.append(open_store(host, socket.create_server((host, 0))))
            shared = [len(engines) + 1, host, self._stores[-1].port, backend, seconds]
            senders[rank] = [0, *shared]
            for member, engine in enumerate(engines, start=1):
                receivers[engine] = [member, *shared]
        invite(receivers)
        self._ask("join_engines", [[arguments] for arguments in senders], watch)

    def send(self, watch: Watch) -> None:
        """Broadcast the weights, and wait until every rank has sent them."""
        self._ask("send_weights", [[self._updater.name, self.layout()]] * self._team.size, watch)

    def leave(self) -> None:
        """End the wait of every rank and engine that is still in a group.

        Ranks let go of the shared memory at the next ``attach`` or ``join``.
        """
        for store in self._stores:
            cancel_group(store)

    def _ask(self, method: str, arguments: Sequence[Sequence[Any]], watch: Watch) -> None:
        """Call all ranks. If an engine fails, they still finish the call, and stay usable."""
        failures: list[str] = []

        def poll() -> None:
            try:
                watch(None)
            except PzError as error:
                if not failures:
                    failures.append(str(error))
                    self.leave()

        answers = self._team.ask_each(method, arguments, poll)
        if reason := next(filter(None, [*failures, *answers]), ""):
            raise RuntimeError(reason)
