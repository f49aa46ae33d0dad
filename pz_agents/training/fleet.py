"""A fleet: workers that play batches in other processes, and engines they may share.

What the workers play is up to them: a run's tasks (``RolloutWorker``), or any other ``Worker``. A
batch is cut into one share of tasks a worker. A worker that dies or hangs is replaced and its
share is played again, as a new attempt, from the same seeds; only a whole share is handed back, so
that no episode is there twice. How a batch is cut, who plays what, and what died on the way change
nothing in the episodes, up to the rounding of batched matrix products. All of this runs in the
caller's thread: the fleet is looked after whenever the caller waits for it.

An engine is a model that workers share. Weights go to it as files, or through a process group whose
rank 0 is the learner (``ranks.Group``). There they arrive beside those that the engine serves and
replace them only when all are there. A group that has broken, or lost an engine, is left; the next
weights make another. An engine that takes turns with a learner on one GPU sleeps from the end of a
batch until its next weights.

Engines, workers and learner ranks are given what ``resources`` says. With ``colocate_all`` the
cluster holds one place an engine, each with a GPU where it has any, and puts the engine and the
learner rank of the same number there. The process of the run sees the GPU of the first rank, or
learns on it itself: that place is taken before anything else is put anywhere. On one machine
without a cluster its GPUs are dealt out in order: to the ranks, then to the engines.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from pz_agents.errors import EngineMissing
from pz_agents.models import starting_model
from pz_agents.models._loading import load_tokenizer
from pz_agents.models.remote import ModelHost, SharedModel, limit_threads, pack_files
from pz_agents.rollout.store import decode, encode
from pz_agents.runtime import Call, Handle, LostError, Resources, Runtime, connect
from pz_agents.training.player import Player
from pz_agents.training.settings import FleetSettings, TrainSettings, count_ranks
from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError, InfraError, PzError

if TYPE_CHECKING:
    from torch import Tensor

    from pz_agents.training.ranks import Group


ENGINE = "pz_agents.training.fleet:Engine"
WORKER = "pz_agents.training.fleet:RolloutWorker"
MOST_DEATHS = 6
"""How often in a row an engine may die without an answer; each time it is given a second more."""

ATTEMPTS = 3
"""How often a share is played before the run gives up on it."""

HELD_OUT = -1
"""The number of the batch whose tasks are the numbers of held-out episodes."""

_CALL_SECONDS = 600.0
_CHECK_SECONDS = 2.0
_LOOK_SECONDS = 0.005

_logger = logging.getLogger(__name__)

Kind = Literal["worker", "engine", "rank"]


def rank_count(settings: TrainSettings, runtime: Runtime) -> int:
    """Return how many ranks learn; 0 in the settings: one for each GPU that nothing else has."""
    if settings.learner_ranks or settings.colocate_all:
        return count_ranks(settings, 0)  # without looking for GPUs
    if settings.runtime == "local":
        return count_ranks(settings, len(local_devices()) - settings.engines)
    taken = settings.engines * resources_of(settings, "engine", runtime).gpus
    taken += settings.workers * resources_of(settings, "worker", runtime).gpus
    return count_ranks(settings, runtime.total().gpus - taken)


def take_places(settings: TrainSettings, runtime: Runtime) -> None:
    """Hold what this process needs of a cluster, and the places of the learner ranks.

    Raises:
        ConfigError: the cluster has no room for them.
    """
    check_gpus(settings, runtime)
    gpus = _gpus(runtime)
    if settings.colocate_all:
        engine, rank = _requested(settings, "engine"), _requested(settings, "rank")
        names = engine.custom.keys() | rank.custom.keys()
        custom = {name: engine.custom.get(name, 0) + rank.custom.get(name, 0) for name in names}
        resources = Resources(engine.cpus + rank.cpus, gpus, custom)
        runtime.reserve(settings.engines, resources, gpus / 4)
    elif settings.sharded and (held := _gpus_of(settings, "rank", runtime)):
        resources = replace(_requested(settings, "rank"), gpus=held)
        runtime.reserve(rank_count(settings, runtime), resources, held / 4)
    elif gpus and _gives_gpus(settings, runtime) and local_devices():
        runtime.reserve(1, Resources(0.0, gpus), gpus)


def check_gpus(settings: TrainSettings, runtime: Runtime) -> None:
    """Raise ConfigError where too few of a cluster's GPUs are free; Ray would wait in silence."""
    if settings.runtime == "local":
        return
    engines = settings.engines * resources_of(settings, "engine", runtime).gpus
    workers = _worker_count(settings) * _requested(settings, "worker").gpus
    if settings.colocate_all:
        learner = engines
    elif settings.sharded:
        learner = rank_count(settings, runtime) * _gpus_of(settings, "rank", runtime)
    else:
        learner = _gpus(runtime) if _gives_gpus(settings, runtime) and local_devices() else 0.0
    needed = round(learner + engines + workers, 4)  # as exactly as Ray counts
    if needed > (free := runtime.free_gpus(needed)):
        raise ConfigError(
            f"the run takes {needed:g} GPUs (learner {learner:g}, engines {engines:g}, workers "
            f"{workers:g}), and {free:g} of the cluster's {runtime.total().gpus:g} are free. Set "
            "fewer `engines` or `learner_ranks`, or see what holds the others: ray status"
        )


def _worker_count(settings: TrainSettings) -> int:
    """Return how many workers a fleet has; each asks one engine, and no engine is to be idle."""
    return max(settings.workers, settings.engines, 1)


def _gives_gpus(settings: TrainSettings, runtime: Runtime) -> bool:
    """Return whether engines or workers are given GPUs, which then must not be this process's."""
    counts: dict[Kind, int] = {"engine": settings.engines, "worker": settings.workers}
    return any(count and _gpus_of(settings, kind, runtime) for kind, count in counts.items())


def local_devices() -> list[str]:
    """Return the GPUs that this process may use, as CUDA names them."""
    import torch

    count = torch.cuda.device_count()
    named = os.environ.get("CUDA_VISIBLE_DEVICES")
    return named.split(",")[:count] if named else [str(number) for number in range(count)]


def resources_of(settings: TrainSettings, kind: Kind, runtime: Runtime) -> Resources:
    """Return what each worker, engine or learner rank is given.

    ``cpus`` and ``gpus`` are those; every other name is a resource of a cluster's nodes.

    Raises:
        ConfigError: this machine has GPUs, and fewer than its ranks and engines take.
    """
    resources = _requested(settings, kind)
    if settings.runtime == "local":
        return Resources(resources.cpus, devices=_deal_devices(settings, kind, runtime))
    # Of a place's GPU an engine counts for a half, a rank and this process for a quarter each.
    if settings.colocate_all and kind != "worker":
        return replace(resources, gpus=_gpus(runtime) / (4 if kind == "rank" else 2), place=0)
    if kind == "rank" and (held := _gpus_of(settings, "rank", runtime)):
        return replace(resources, gpus=held / 4, place=0)
    return replace(resources, gpus=_gpus_of(settings, kind, runtime))


def _gpus_of(settings: TrainSettings, kind: Kind, runtime: Runtime) -> float:
    """Return the GPUs that a cluster holds for each process; ranks and engines usually have one."""
    return settings.resources.get(kind, {}).get("gpus", 0.0 if kind == "worker" else _gpus(runtime))


def _deal_devices(settings: TrainSettings, kind: Kind, runtime: Runtime) -> tuple[str, ...]:
    """Return which GPU of this machine each engine or rank has; none where all see all."""
    devices = local_devices()
    if kind == "worker" or not devices:
        return ()
    ranks = rank_count(settings, runtime)
    if kind == "rank":
        # Ranks may share, over gloo; the process of the run is on the first.
        return tuple(devices[rank % len(devices)] for rank in range(ranks))
    first = 0 if settings.colocate_all else ranks
    needed = first + settings.engines
    if needed > len(devices):
        raise ConfigError(
            f"{settings.engines} `engines` and {ranks} `learner_ranks` take {needed} GPUs, and "
            f"this machine has {len(devices)}; set fewer, or `colocate_all` for one of each on "
            "every GPU"
        )
    return tuple(devices[first:needed])


def _requested(settings: TrainSettings, kind: Kind) -> Resources:
    amounts: Mapping[str, float] = settings.resources.get(kind, {})
    custom = {name: amount for name, amount in amounts.items() if name not in ("cpus", "gpus")}
    return Resources(amounts.get("cpus", 1.0), amounts.get("gpus", 0.0), custom)


def _gpus(runtime: Runtime) -> float:
    """Return the GPUs of one place: 1 where there are any."""
    return min(runtime.total().gpus, 1.0)


class Worker:
    """Plays shares of batches; a subclass says how, in ``play_tasks``.

    Args:
        model: see ``load_model``.
        threads: torch's, on a CPU.
        engines: addresses of engines that serve the model; none: it is loaded here.
        number: of the worker; decides which engine it asks.
        sleeps: see ``ModelHost``.

    Attributes:
        model: what plays.
    """

    def __init__(
        self,
        model: str,
        threads: int,
        engines: Sequence[str] = (),
        number: int = 0,
        sleeps: bool = False,
    ) -> None:
        self._host: ModelHost | None = None
        if engines:
            limit_threads(threads)
            chat = load_tokenizer(model).chat
            self.model: Any = SharedModel(connect(engines[number % len(engines)]), chat)
        else:
            self._host = ModelHost(model, number, threads, sleeps=sleeps)
            self.model = self._host.model

    def play(
        self, batch: int, tasks: list[Any], version: int, weights: bytes | None
    ) -> list[bytes]:
        """Play tasks of a batch and return the encoded episodes.

        Args:
            batch: its number.
            tasks: what ``Fleet.request`` was given, or a part of it.
            version: of the weights to play with.
            weights: their files; None: they are here already, or an engine's business.

        Raises:
            LostError: the weights that are here are older.
        """
        if self._host is None:
            self.model.wanted = version
            return [encode(episode) for episode in self.play_tasks(batch, tasks)]
        with self._host.awake():
            if weights is not None:
                self._host.load(weights, version)
            self._host.require(version)
            return [encode(episode) for episode in self.play_tasks(batch, tasks)]

    def play_tasks(self, batch: int, tasks: list[Any]) -> Sequence[Trajectory]:
        """Return the episodes of ``tasks``, in order."""
        raise NotImplementedError


class RolloutWorker(Worker):
    """Plays a training run's tasks, which are their places in the batch."""

    def __init__(self, settings: dict[str, Any], engines: list[str], number: int) -> None:
        chosen = TrainSettings(**settings)
        super().__init__(chosen.model, chosen.threads, engines, number)
        self._player = Player(chosen, self.model)

    def play_tasks(self, batch: int, tasks: list[int]) -> Sequence[Trajectory]:
        """Return the episodes of the tasks at these places of the batch."""
        if batch == HELD_OUT:
            return self._player.play_held_out(tasks)
        return self._player.play(batch, tasks)


@dataclass(slots=True, eq=False)
class Weights:
    """Weights to play with.

    save: writes a ``save_pretrained`` folder (of an adapter, where one is trained).
    version: of the weights.
    step: steps done by them.
    files: what ``save`` writes, stored in the runtime once somebody needs it.
    """

    save: Callable[[Path], None]
    version: int
    step: int
    files: Any = None

    def pack(self, runtime: Runtime) -> Any:
        """Return ``files``, storing them first where that was not done."""
        if self.files is None:
            self.files = runtime.share(pack_files(self.save))
        return self.files


def engine_model(settings: FleetSettings, source: str, resources: Resources) -> str:
    """Return what engines with these ``resources`` load for the model ``source``, and log it.

    That is vLLM where it is installed and they have GPUs, or it is a build for CPUs.

    Raises:
        EngineMissing: the settings require vLLM, and it is not so.
    """
    from pz_agents.models import vllm

    has_gpu = bool(resources.gpus or resources.devices)
    if not vllm.available():
        reason = f"vLLM is not installed. Install it: {vllm.INSTALL}"
    elif not has_gpu and not vllm.runs_on_cpu():
        reason = "vLLM needs a GPU, and engines have none"
    else:
        where = f"{settings.engine_share:g} of a GPU's memory each" if has_gpu else "on the CPU"
        _logger.warning("engines (%d) sample with vLLM, %s", settings.engines, where)
        return f"vllm:{source}?required=true&memory={settings.engine_share}"
    if settings.vllm_required:
        raise EngineMissing(f"`vllm_required` is set, but {reason}")
    _logger.warning("engines (%d) sample with transformers: %s", settings.engines, reason)
    return source


def _own_device() -> str:
    """Return the GPU of this process, or ``cpu`` where it has none."""
    from pz_agents.models.transformers import default_device
    from pz_agents.training.ranks import device_name

    return device_name(default_device())


class Engine(ModelHost):
    """What runs in an engine: a ``ModelHost`` that can also get weights through a group."""

    _group: Group | None = None

    def device(self) -> str:
        """Return which device the model is on."""
        return _own_device()

    def join(self, *arguments: Any) -> None:
        """Join a ``Group`` in which rank 0 sends weights."""
        from pz_agents.training.ranks import Group

        self._group = Group(*arguments)

    def receive(self, kinds: list[tuple[str, str, list[int]]], version: int) -> int:
        """Take up the weights that rank 0 sends, all at once when they are here.

        ``kinds`` are each tensor's name, type and shape.

        Raises:
            InfraError: they did not arrive whole; the engine has what it had.
        """
        import torch

        if self._group is None:
            raise InfraError("this engine has joined no group to get weights through")
        empty = [
            torch.empty(shape, dtype=getattr(torch, dtype), device="meta")
            for _, dtype, shape in kinds
        ]
        try:
            tensors = self._group.receive(empty)
        except RuntimeError as error:
            self._group = None
            raise InfraError(f"weights {version} did not arrive whole: {error}") from error
        state = {name: tensor for (name, *_), tensor in zip(kinds, tensors, strict=True)}
        with self.new_weights(version):
            self.model.load_state(state)
        return version


@dataclass(slots=True)
class _Member:
    """An engine: the weights it was sent, and the one call under way that tells how it is.

    That call brings weights (``by_group``: not as files), or asks, now and then, for how long its
    oldest request has been served.
    """

    handle: Handle
    sent: Weights | None = None
    call: Call | None = None
    by_group: bool = False
    asked: float = 0.0
    failures: int = 0


class Engines:
    """The engines of a fleet, as many as the settings ask for; there may be none.

    ``replaced`` counts those that were replaced. ``take_turns`` says that they share GPUs with the
    learner and never work while it does.
    """

    def __init__(self, settings: TrainSettings, runtime: Runtime) -> None:
        self._runtime = runtime
        self._uses_group = settings.weights == "group" and settings.engines > 0
        self._group: Group | None = None
        self._weights: Weights | None = None
        self.replaced = 0
        self.take_turns = settings.colocate_all and not settings.batches_ahead
        resources = resources_of(settings, "engine", runtime)
        source = starting_model(settings.model)
        model = engine_model(settings, source, resources) if settings.engines else ""
        spawned = runtime.spawn(
            ENGINE,
            settings.engines,
            resources,
            {"model": model, "threads": settings.threads, "sleeps": self.take_turns},
            # Every worker, new weights, and some that did not arrive.
            concurrency=max(settings.workers, 1) + 2,
        )
        self._members = [_Member(handle) for handle in spawned]

    @property
    def handles(self) -> list[Handle]:
        """Return the engines' handles; a replacement keeps its predecessor's."""
        return [member.handle for member in self._members]

    def publish(self, weights: Weights, state: Callable[[], Mapping[str, Tensor]] | None) -> None:
        """Begin to bring new weights to all engines; see ``Fleet.publish``."""
        if self.take_turns:
            import torch

            torch.cuda.empty_cache()  # an engine wakes into what the learner no longer uses
        if self._uses_group and state is not None:
            self._send(weights, state())
        else:
            weights.pack(self._runtime)
        self._weights = weights
        self.look_after()

    def look_after(self) -> None:
        """Replace engines that are dead or hung, and begin what each needs next.

        Raises:
            InfraError: an engine dies again and again, or cannot load the weights.
        """
        for member in self._members:
            if member.call is not None:
                if not member.call.done():
                    continue
                self._check(member, member.call)
            weights = self._weights
            if weights is not None and member.sent is not weights:
                files = weights.pack(self._runtime)
                member.sent = weights
                member.call = self._call(member, "load", files, weights.version)
            elif time.monotonic() - member.asked > _CHECK_SECONDS:
                member.asked = time.monotonic()
                member.call = self._runtime.busy(member.handle, _CALL_SECONDS)

    def pause(self) -> None:
        """Wait until no engine answers before its next weights; those that take turns sleep."""
        self._settle()
        self._call_all("pause", [[]] * len(self._members))
        self._settle()

    def leave_group(self) -> None:
        """Leave the group, in which somebody is missing."""
        if self._group is not None:
            self._group.close(abort=True)
            self._group = None

    def _check(self, member: _Member, call: Call) -> None:
        """Hear how a call went, and replace an engine that is lost or hung."""
        by_group, member.by_group, member.call = member.by_group, False, None
        try:
            answer = call.result()
            # `busy` answers with seconds, new weights with their version.
            if isinstance(answer, float) and answer > _CALL_SECONDS:
                raise LostError(
                    f"{member.handle.name} did not answer a request within {_CALL_SECONDS:g} s"
                )
            member.failures = 0
        except LostError as error:
            member.failures += 1
            if member.failures >= MOST_DEATHS:
                raise InfraError(
                    f"an engine died {MOST_DEATHS} times without an answer: {error}"
                ) from error
            _logger.warning("%s; it is replaced", error)
            # A cluster takes a while to notice that a node has gone.
            time.sleep(member.failures - 1)
            self.leave_group()
            self._runtime.restart(member.handle)
            self.replaced += 1
            member.sent, member.asked = None, 0.0
        except InfraError as error:
            if not by_group:
                raise
            _logger.warning("%s; %s gets files", error, member.handle.name)
            self.leave_group()
            member.sent = None

    def _settle(self) -> None:
        """Wait for the calls under way; an engine that is started anew gets no weights yet."""
        self._weights = None
        while any(member.call is not None for member in self._members):
            self.look_after()
            time.sleep(_LOOK_SECONDS)

    def _send(self, weights: Weights, state: Mapping[str, Tensor]) -> None:
        """Send weights to all engines through the group; if that fails, they get files later."""
        self._settle()
        kinds = [
            [name, str(tensor.dtype).removeprefix("torch."), list(tensor.shape)]
            for name, tensor in state.items()
        ]
        try:
            if self._group is None:
                self._group = self._join()
            self._call_all("receive", [[kinds, weights.version]] * len(self._members))
            self._group.send(list(state.values()))
            for member in self._members:
                member.sent, member.by_group = weights, True
            return
        except (PzError, RuntimeError) as error:
            reason = str(error)
        # Only now nothing holds the group any more; those that are left hear that it has gone.
        self.leave_group()
        for member in self._members:
            with contextlib.suppress(PzError):
                self._answer(member)
        _logger.warning(
            "the engines did not get weights through a group: %s; they get files", reason
        )

    def _join(self) -> Group:
        """Make a group with all engines; this process sends by its GPU, wherever weights lie."""
        from pz_agents.training.ranks import open_group

        self._call_all("device", [[]] * len(self._members))
        devices = [_own_device(), *map(self._answer, self._members)]
        invite = partial(self._call_all, "join")
        group = open_group(devices, self._runtime.host(), _CALL_SECONDS, invite, self._watch)
        for member in self._members:
            self._answer(member)
        return group

    def _call(self, member: _Member, method: str, *arguments: Any) -> Call:
        return self._runtime.call(member.handle, method, *arguments, timeout=_CALL_SECONDS)

    def _call_all(self, method: str, arguments: Sequence[Sequence[Any]]) -> None:
        for member, values in zip(self._members, arguments, strict=True):
            member.call = self._call(member, method, *values)

    def _answer(self, member: _Member) -> Any:
        """Wait for the answer of a call that `_call_all` began."""
        call, member.call = member.call, None
        return call and call.result()

    def _watch(self, broken: RuntimeError | None) -> None:
        """Raise what an engine failed with, if one has; see ``Group``."""
        for member in self._members:
            if member.call is not None and member.call.done():
                member.call.result()


def capacity(staleness: int, batch: int, stored: int, running: int) -> int:
    """Return how many groups may be begun now, none to be used more than ``staleness`` steps late.

    It is AReaL's (staleness + version + 1) * batch - (accepted + running) (Fu et al., 2025), where
    all but the ``stored`` groups that were accepted have been used: version * batch.
    """
    return max((staleness + 1) * batch - stored - running, 0)


@dataclass(frozen=True, slots=True)
class WorkerKind:
    """Workers that do not play a run's own tasks.

    factory: import path of a subclass of ``Worker``.
    kwargs: plain data for it.
    resources: of each; their places on a cluster are taken.
    """

    factory: str
    kwargs: Mapping[str, Any]
    resources: Resources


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
    """A worker: the version of the weights it was sent, and the share that it plays."""

    handle: Handle
    sent: int | None = None
    share: Share | None = None
    call: Call | None = None


class Fleet:
    """Workers and engines of one run, on a runtime; ``close`` ends them, not the runtime.

    ``kind`` is of the workers; None: they play the run's tasks. ``requested`` is the number of the
    last batch that was asked for.
    """

    def __init__(
        self, settings: TrainSettings, runtime: Runtime, kind: WorkerKind | None = None
    ) -> None:
        self._settings = settings
        self.runtime = runtime
        if kind is None:
            take_places(settings, runtime)
        self.requested = 0
        self._queue: deque[Share] = deque()
        self._played: list[Share] = []
        self._weights: Weights | None = None
        self._failure: InfraError | None = None
        self._engines = Engines(settings, runtime)
        self._restarts = 0
        if kind is None:
            given = {
                "settings": settings.model_dump(mode="json") | {"preset": ""},
                "engines": [handle.address for handle in self._engines.handles],
            }
            kind = WorkerKind(WORKER, given, resources_of(settings, "worker", runtime))
        spawned = runtime.spawn(kind.factory, _worker_count(settings), kind.resources, kind.kwargs)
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
    def running(self) -> int:
        """Return how many groups were asked for and not handed back yet."""
        under_way = [worker.share for worker in self._workers if worker.share]
        return sum(len(share.tasks) for share in (*self._queue, *under_way, *self._played))

    def publish(
        self,
        save: Callable[[Path], None],
        version: int,
        step: int,
        state: Callable[[], Mapping[str, Tensor]] | None = None,
    ) -> None:
        """Let what is begun from now on be played with new weights.

        With ``weights`` set to ``group``, they must stay as they are while the fleet is asked for
        anything: an engine that is started anew gets them as files. What fails here is raised when
        episodes are next asked for: the step is whole by then.

        Args:
            save: see ``Weights``, as for ``version`` and ``step``.
            version: of the weights.
            step: steps done by them.
            state: returns their ``state_dict``, any adapter added; to go through a group.
        """
        weights = Weights(save, version, step)
        if self._weights is not None and self._weights.version == version:
            weights.files = self._weights.files
        self._failure = None
        try:
            self._engines.publish(weights, state)
            self._weights = weights
        except InfraError as error:
            self._failure = error

    def play(self, number: int) -> list[Trajectory]:
        """Play batch ``number`` of the run and wait for all of it; sorted by group and attempt."""
        self.request(number)
        return self.collect()

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes with the newest weights and wait for them, in any order.

        What is played ahead meanwhile is kept for ``finished``.
        """
        self._enqueue(HELD_OUT, numbers)
        shares: list[Share] = []
        while sum(len(share.tasks) for share in shares) < len(numbers):
            for share in self._wait(_CHECK_SECONDS):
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
        """Return the shares that are done, after at most ``seconds``; looks after the fleet.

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
        for worker in self._workers:
            if worker.share is not None:
                self.runtime.restart(worker.handle)
            worker.sent = worker.share = worker.call = None
        if self._weights is not None or self._settings.colocate_all:
            self._engines.pause()
        self._queue.clear()
        self._played.clear()
        self._weights = self._failure = None
        self.requested = 0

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
            self._engines.look_after()
            self._replace_idle()
            done = [share for worker in self._workers if (share := self._take_share(worker))]
            self._assign()
            if done or time.monotonic() > until:
                return done
            time.sleep(_LOOK_SECONDS)

    def _assign(self) -> None:
        weights = self._weights
        for worker in self._workers:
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
