"""The fleet: a queue of tasks for worker processes, and the engines that they share.

A batch is cut into one share of tasks per worker. A worker that dies or hangs is replaced, and its
share is played again from the same seeds. Only whole shares are returned, so no episode appears
twice. Neither the cuts nor the failures change the episodes, apart from the rounding of batched
matrix products. The fleet has no thread of its own: it is polled while the caller waits for it.
"""

import itertools
import logging
import math
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.cluster.engine_pool import CHECK_SECONDS, POLL_SECONDS, Engines
from pz_agents.cluster.node_needs import check_nodes, describe_data, list_games
from pz_agents.cluster.placement import reserve_resources, resources_of, worker_count
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.cluster.registrations import name_registrations
from pz_agents.cluster.weights import Sender, Weights
from pz_agents.rollout.store import decode
from pz_agents.runtime import Call, Handle, LostError, Runtime
from pz_agents.runtime.deadline import OutOfTime, check_deadline
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Trajectory
from pz_envs.errors import InfraError

WORKER = "pz_agents.llm_rl.worker:RolloutWorker"


ATTEMPTS = 3
"""How often a share is played before the run gives up on it."""


HELD_OUT = -1
"""The number of the batch whose tasks are the numbers of held-out episodes."""


_logger = logging.getLogger(__name__)


def capacity(staleness: int, batch: int, stored: int, running: int) -> int:
    """Return how many groups may be begun now, none to be used more than ``staleness`` steps late.

    It is AReaL's (staleness + version + 1) * batch - (accepted + running) (Fu et al., 2025), where
    all but the ``stored`` groups that were accepted have been used: version * batch.
    """
    return max((staleness + 1) * batch - stored - running, 0)


@dataclass(slots=True)
class Share:
    """Tasks of batch ``number`` that one worker plays.

    step: steps done by the weights that play it. attempt: counts the times it was begun.
    episodes: what was played, by group and attempt; empty before.
    """

    number: int
    tasks: Sequence[Any]
    step: int = 0
    attempt: int = 0
    episodes: Sequence[Trajectory] = ()


@dataclass(slots=True)
class _Worker:
    """A worker: the version of the weights it was sent, and the share that it plays.

    On a cluster, ``arrival`` is answered when its replacement has found a node and started.
    """

    handle: Handle
    sent: int | None = None
    share: Share | None = None
    call: Call | None = None
    arrival: Call | None = None


class Fleet:
    """Workers and engines of one run, on a runtime; ``close`` ends them, not the runtime.

    ``requested`` is the number of the last batch that was asked for. ``context`` is the engines',
    as for ``engine_model``. ``folder`` is the run's, which a cluster's nodes should share.
    """

    def __init__(
        self,
        settings: TrainSettings,
        runtime: Runtime,
        *,
        context: int = 0,
        folder: Path | None = None,
    ) -> None:
        self._settings = settings
        self.runtime = runtime
        reserve_resources(settings, runtime)
        check_nodes(settings, runtime, folder, ("worker", "engine", "rank"))
        self.requested = 0
        self._queue: deque[Share] = deque()
        self._played: list[Share] = []
        self._weights: Weights | None = None
        self._failure: InfraError | None = None
        self._engines = Engines(settings, runtime, context)
        self._restarts = 0
        given = {
            "settings": settings.model_dump(mode="json") | {"preset": ""},
            "engines": [handle.address for handle in self._engines.handles],
        }
        if registered := name_registrations(settings):
            given["registered"] = registered
        if data := describe_data(list_games(settings)):
            given["data"] = {name: fact.value for name, fact in data.items()}
        resources = resources_of(settings, "worker", runtime)
        spawned = runtime.spawn(WORKER, worker_count(settings), resources, given)
        self._workers = [_Worker(handle) for handle in spawned]

    @property
    def handles(self) -> list[Handle]:
        """Return the workers, then the engines; a replacement keeps its predecessor's handle."""
        return [worker.handle for worker in self._workers] + self._engines.handles

    @property
    def replaced(self) -> int:
        """Return how many workers and engines were replaced."""
        return self._restarts + self._engines.replaced

    @property
    def takes_broadcasts(self) -> bool:
        """Return whether there are engines that get their weights by broadcast."""
        return self._engines.take_broadcasts

    @property
    def running(self) -> int:
        """Return how many groups were asked for and not handed back yet."""
        under_way = [worker.share for worker in self._workers if worker.share]
        return sum(len(share.tasks) for share in (*self._queue, *under_way, *self._played))

    def publish(
        self,
        save: Callable[[Path], None],
        version: int,
        step: int,
        sender: Sender | None = None,
        state: Mapping[str, bytes] | None = None,
    ) -> None:
        """Let what is begun from now on be played with new weights.

        With ``weights`` set to ``group``, they must stay as they are while the fleet is asked for
        anything: an engine that is started anew gets them as files. What fails here is raised when
        episodes are next asked for: the step is whole by then.

        Args:
            save: see ``Weights``, as for ``version`` and ``step``.
            version: of the weights.
            step: steps done by them.
            sender: broadcasts them to the engines; None: they get files.
            state: see ``Weights``; each share takes it along.
        """
        weights = Weights(save, version, step, state=state)
        if self._weights is not None and self._weights.version == version:
            weights.files = self._weights.files
        self._failure = None
        try:
            self._engines.publish(weights, sender)
            self._weights = weights
        except InfraError as error:
            self._failure = error

    def play(self, number: int) -> list[Trajectory]:
        """Play batch ``number`` of the run and wait for all of it; sorted by group and attempt."""
        self.request(number)
        return self.collect()

    def pool_engines(self) -> PooledModel:
        """Return the engines as one model that answers with the newest weights."""
        assert self._weights is not None
        model = PooledModel(self._settings, self.runtime, engines=self._engines)
        model.version = model.wanted = self._weights.version
        return model

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes with the newest weights and wait for them, in any order.

        What is played ahead meanwhile is kept for ``finished``.
        """
        self._enqueue(HELD_OUT, numbers)
        shares: list[Share] = []
        while sum(len(share.tasks) for share in shares) < len(numbers):
            for share in self._wait(CHECK_SECONDS):
                (shares if share.number == HELD_OUT else self._played).append(share)
        return [episode for share in shares for episode in share.episodes]

    def request(self, number: int, tasks: Sequence[Any] | None = None) -> None:
        """Ask for batch ``number``; workers that are free begin at once.

        ``tasks`` are plain data, as the workers take them; None: the places of the run's own.
        """
        self._enqueue(number, range(self._settings.groups_per_step) if tasks is None else tasks)
        self.requested = number

    def collect(self) -> list[Trajectory]:
        """Wait for all that was asked for and return it, sorted by group and attempt."""
        played: list[Trajectory] = []
        while self.running:
            for share in self.finished():
                played += share.episodes
        return sorted(played, key=lambda item: (item.group_id, item.attempt))

    def finished(self, seconds: float = 0.2) -> list[Share]:
        """Return the shares that are done, after at most ``seconds``; polls the fleet.

        Raises:
            InfraError: a share was lost three times, or an engine or the episodes keep failing.
        """
        done, self._played = self._played, []
        return done or self._wait(seconds)

    def make_room(self) -> None:
        """Let engines that take turns with the learner sleep until the next ``publish``."""
        if self._engines.take_turns:
            self._engines.pause()

    def reset(self) -> None:
        """Forget all weights and all that was asked for, before a learner starts or starts again.

        The next weights may be of an earlier version, or other ones of the same. Engines that share
        GPUs are waited for: vLLM measures the free memory as it starts.
        """
        self._drop_shares()
        if self._weights is not None or self._settings.colocate_all:
            self._engines.pause()
        self._weights = self._failure = None
        self.requested = 0

    def _drop_shares(self) -> None:
        """Forget all that was asked for, and start again the workers that are playing it."""
        for worker in self._workers:
            if worker.share is not None:
                self.runtime.restart(worker.handle)
            worker.sent = worker.share = worker.call = None
        self._queue.clear()
        self._played.clear()

    def close(self) -> None:
        """End every worker and engine; what they were playing is lost."""
        self._engines.leave_group()
        for handle in self.handles:
            self.runtime.kill(handle)

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _enqueue(self, number: int, tasks: Sequence[Any]) -> None:
        """Cut tasks into one share a worker; those that are free begin."""
        self._check()
        count, parts = len(tasks), len(self._workers)
        bounds = [count * part // parts for part in range(parts + 1)]
        for first, end in itertools.pairwise(bounds):
            if end > first:
                self._queue.append(Share(number, tasks[first:end]))
        self._assign()

    def _wait(self, seconds: float) -> list[Share]:
        """Return the next shares that workers finish; none after ``seconds``."""
        self._check()
        until = time.monotonic() + seconds
        while True:
            try:
                check_deadline()
            except OutOfTime:
                self._drop_shares()
                raise
            self._engines.poll()
            self._replace_idle()
            done = [share for worker in self._workers if (share := self._take_share(worker))]
            self._assign()
            if done or time.monotonic() > until:
                return done
            time.sleep(POLL_SECONDS)

    def _assign(self) -> None:
        weights = self._weights
        for worker in self._workers:
            if worker.arrival is not None and worker.arrival.done():
                worker.arrival = None
        # A cluster that has lost a node may have no room for a replacement. The others play on.
        present = [worker for worker in self._workers if worker.arrival is None]
        for worker in present or self._workers:
            if worker.share is not None or not self._queue or weights is None:
                continue
            share = worker.share = self._queue.popleft()
            share.step = weights.step
            share.attempt += 1
            fresh = worker.sent != weights.version and not self._engines.handles
            worker.call = self.runtime.call(
                worker.handle,
                "play",
                share.number,
                list(share.tasks),
                weights.version,
                weights.files if fresh else None,
                *([] if weights.state is None else [dict(weights.state)]),
                timeout=self._settings.worker_seconds,
            )
            worker.sent = weights.version

    def _take_share(self, worker: _Worker) -> Share | None:
        """Return the share that a worker has played, if it has; one that was lost is queued."""
        share, call = worker.share, worker.call
        if share is None or call is None or not call.done():
            return None
        worker.share = worker.call = None
        try:
            blobs = call.result()
        except LostError as error:
            if share.attempt >= ATTEMPTS:
                raise InfraError(
                    f"{len(share.tasks)} tasks of batch {share.number} were lost {ATTEMPTS} times, "
                    f"the last time because {error}"
                ) from error
            _logger.warning("%s; another plays its share again", error)
            self._queue.appendleft(share)
            self._replace(worker)
            return None
        share.episodes = [decode(blob) for blob in blobs]
        return share

    def _replace_idle(self) -> None:
        """Replace workers that died while they had no share to play."""
        dead = {event.handle: event.reason for event in self.runtime.watch()}
        for worker in self._workers:
            if worker.handle in dead and worker.share is None:
                _logger.warning("%s %s; it is replaced", worker.handle.name, dead[worker.handle])
                self._replace(worker)

    def _replace(self, worker: _Worker) -> None:
        """Start a worker anew; it has no weights yet."""
        self._restarts += 1
        self.runtime.restart(worker.handle)
        worker.sent = None
        if self._settings.runtime.startswith("ray:"):
            worker.arrival = self.runtime.busy(worker.handle, timeout=math.inf)
