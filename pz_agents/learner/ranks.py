"""Learner ranks: processes that each hold a shard of the networks and learn from a share of rows.

The ranks (``Rank``) are objects of a runtime and all run the same program (``sharding.py``). The
process of the run is none of them, so nothing in it (TRL, accelerate) takes itself to be
distributed. It sends them a step's rows and asks for each update (``Team``). The ranks send
their weights to the engines (``weight_sender.py``) and write their own checkpoint files
(``shard_files.py``). The run's process fetches weights only where it needs them itself. When a
rank is lost, all are ended, and the run goes on from a checkpoint with new ones.
"""

import functools
import os
import signal
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import numpy as np
import safetensors.torch
import torch
import torch.distributed
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms import find_trainer
from pz_agents.algorithms.rows import TrainRow
from pz_agents.cluster.placement import rank_count, resources_of
from pz_agents.cluster.process_group import (
    Backend,
    Group,
    backend_for,
    device_name,
    dist,
    open_store,
    own_address,
)
from pz_agents.cluster.shared_weights import SharedWeights, assign_slots, empty_file, open_shared
from pz_agents.cluster.weights import Layout, Slots, layout_of
from pz_agents.errors import is_out_of_memory
from pz_agents.learner.batching import Step
from pz_agents.learner.memory import parks_state
from pz_agents.learner.packing import pack_rows, unpack_rows
from pz_agents.learner.shard_files import (
    KINDS,
    rank_folder,
    read_packets,
    shard_rows,
    write_packet,
)
from pz_agents.learner.updater import Updater
from pz_agents.models import open_model
from pz_agents.models.remote import limit_threads
from pz_agents.models.transformers import HOST, default_device
from pz_agents.runtime import Call, Runtime
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.checkpoint import record_digests
from pz_agents.training.full_disk import explain_full_disk
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs.errors import InfraError, PzError
from pz_envs.platforms import count_cores

FACTORY = "pz_agents.learner.ranks:Rank"


LIMITS = "memory.json"
"""The file in a run's folder that says how much ranks take at once since memory ran out."""

_GRACE_SECONDS = 5.0

_CALL_SECONDS = 0.003
"""Between two looks at whether the ranks have answered."""


_SAME = ("loss", "tokens", "grad_norm", "learning_rate")
"""Metrics of an update that are the same on every rank."""


class Rank:
    """One learner rank, in a process of the runtime; a ``Team`` calls all ranks alike."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._updaters: dict[str, Any] = {}
        self._step: Step
        self._engines: Group | None = None
        self._shared: SharedWeights | None = None
        self._packet: SharedWeights | None = None
        # Schedulers signal every process of a job, and the run then wants to save these shards.
        if threading.current_thread() is threading.main_thread():
            for stop in (signal.SIGTERM, signal.SIGHUP):
                signal.signal(stop, signal.SIG_IGN)

    def device(self) -> str:
        """Return which device this rank is on."""
        return device_name(default_device())

    def join(self, size: int, host: str, port: int, backend: Backend, seconds: float) -> None:
        """Make torch's default process group with the other ranks; see ``Group``."""
        import psutil

        # Listen only where the run is reached: on one machine that is the loopback.
        address = own_address(host, port)
        for interface, entries in psutil.net_if_addrs().items():
            if any(entry.address == address for entry in entries):
                os.environ.setdefault(f"{backend.upper()}_SOCKET_IFNAME", interface)
        if torch.cuda.is_available():
            torch.cuda.set_device(0)  # the only one that this process sees
        dist.init_process_group(
            backend,
            store=open_store(host, port),
            rank=self._number,
            world_size=size,
            timeout=timedelta(seconds=seconds),
        )

    def build(self, factory: str, values: dict[str, Any], model: str, parks: bool) -> None:
        """Load the model and keep this rank's shards of its networks; see ``Team.build``.

        ``parks`` is the answer of ``memory.parks_state``.
        """
        from pz_agents.learner.sharding import Shards

        settings = find_trainer(values).Settings.model_validate(values)
        device, streams = default_device(), settings.offload and not parks
        self._threads, self._parks = settings.threads, parks
        if streams and device.type == "cuda":  # the host adds up gradients and steps AdamW
            self._threads = max(self._threads, count_cores() // dist.get_world_size())
        limit_threads(self._threads)
        shards = self._shards = Shards(device, offload=streams)
        loaded: Any = open_model(model, device=HOST)
        self._origin = loaded.origin
        updaters = resolve_name(factory)(settings, loaded, shards=shards)
        self._updaters = {updater.name: updater for updater in updaters if updater is not None}
        self._park()

    def update(
        self, name: str, counters: dict[str, Any], number: int, packed: bytes | None
    ) -> tuple[dict[str, float], dict[str, Any]]:
        """Take update ``number`` of a step; return this rank's metrics and the new counters.

        ``packed`` is the step; None: the same as in the last call.
        """
        updater = self._updater(name, counters)
        self._unpark()
        if packed is not None:
            self._step = updater.unpack(packed)
        self._step.updates = number
        metrics = updater.take_one(self._step)
        if not self._step.has_rows_left(updater.passes):
            self._park()
        torch.cuda.empty_cache()  # whoever samples on this GPU needs the room
        return metrics, updater.state()

    def per_token(
        self, name: str, counters: dict[str, Any], packed: bytes, measure: str
    ) -> list[bytes]:
        """Return what the network ``name`` says of each row's tokens; empty: another rank's row."""
        self._unpark()
        measured = self._updater(name, counters).per_token(unpack_rows(packed)[0], measure)
        self._park()
        return [values.tobytes() for values in measured]

    def read(self, name: str, kind: str, names: list[str], dtype: str) -> bytes:
        """Return ``Updater.read_tensors`` in the type ``dtype``."""
        tensors = self._updaters[name].read_tensors(kind, names)
        wanted = getattr(torch, dtype)
        return safetensors.torch.save({key: t.to("cpu", wanted) for key, t in tensors.items()})

    def write(self, name: str, kind: str, data: bytes) -> None:
        """Take up this rank's shards of some tensors; see ``Updater.write_tensors``."""
        self._updaters[name].write_tensors(kind, safetensors.torch.load(data))

    def attach(self, path: str, slots: Slots) -> bool:
        """Open the shared memory that engines read; return whether this machine has it."""
        self._leave_engines()
        self._shared = open_shared(path, slots)
        return self._shared is not None

    def write_shared(self, name: str) -> None:
        """Copy this rank's shards into the shared memory."""
        assert self._shared is not None
        updater = self._updater(name)
        updater.shards.write_state(updater.module, self._shared.distinct())
        torch.cuda.empty_cache()  # an engine on this GPU wakes next

    def open_packet(self, path: str, slots: Slots) -> bool:
        """Open shared memory for a few weights; return whether this machine has it."""
        self._packet = open_shared(path, slots)
        return self._packet is not None

    def fill_packet(self, name: str) -> None:
        """Copy this rank's shards into the open packet, and let go of it."""
        packet, self._packet = self._packet, None
        assert packet is not None
        updater = self._updater(name)
        updater.shards.write_state(updater.module, packet.distinct())

    def join_engines(self, arguments: list[Any]) -> str:
        """Make a ``Group`` with this rank's engines, if it has any; return why not, or ``""``."""
        self._leave_engines()
        try:
            self._engines = Group(*arguments) if arguments else None
        except RuntimeError as error:
            return f"rank {self._number} could not join its engines: {error}"
        return ""

    def send_weights(self, name: str, layout: Layout) -> str:
        """Broadcast whole weights to this rank's engines; return why that failed, or ``""``."""
        updater, failure = self._updater(name), ""
        tensors = updater.shards.gather_state(updater.module, layout)
        try:
            if self._engines is not None:
                self._engines.send(tensors)
        except RuntimeError as error:
            failure = f"rank {self._number} could not send to its engines: {error}"
        if failure:
            self._leave_engines()
        for _ in tensors:  # the other ranks need this one in every all-gather
            pass
        torch.cuda.empty_cache()  # an engine on this GPU wakes next
        return failure

    def sees(self, path: str) -> bool:
        """Return whether this rank's machine has the file ``path`` and may write beside it."""
        return os.path.exists(path) and os.access(os.path.dirname(path), os.W_OK)

    def write_shards(self, name: str, folder: str, packets: list[list[str]]) -> None:
        """Write this rank's shards of the weights and of AdamW's moments, a file a packet."""
        updater, target = self._updater(name), rank_folder(Path(folder), self._number)
        with explain_full_disk(Path(folder)):
            for number, names in enumerate(packets):
                for kind in KINDS:
                    write_packet(target, kind, number, updater.read_tensors(kind, names))
            record_digests(target)

    def read_shards(self, name: str, folder: str) -> None:
        """Read this rank's shards of what any number of ranks wrote."""
        updater = self._updater(name)
        for kind, tensors in read_packets(Path(folder), self._number, updater.shards.size):
            updater.write_tensors(kind, tensors)

    def write_model(self, name: str, folder: str, layout: Layout) -> None:
        """Gather the whole network; the first rank writes it as a model's folder."""
        updater = self._updater(name)
        tensors = updater.shards.gather_state(updater.module, layout)
        if self._number:
            for _ in tensors:
                pass
            return
        # Tied weights must be one tensor again, or they would be written twice.
        parameters = updater.module.state_dict(keep_vars=True)
        on_host: dict[int, Tensor] = {}
        state = {
            key: on_host.setdefault(id(parameters[key]), tensor.cpu())
            for (key, *_), tensor in zip(layout, tensors, strict=True)
        }
        origin = getattr(updater, "origin", self._origin)  # a critic may have its own
        with explain_full_disk(Path(folder)):
            origin.save(updater.module, Path(folder), state)
            record_digests(Path(folder))

    def _park(self) -> None:
        """Leave the GPU to its engine, where weights and optimizer are to be parked on the host."""
        if self._parks:
            self._shards.move("cpu", [updater.optimizer for updater in self._updaters.values()])
            torch.cuda.empty_cache()

    def _unpark(self) -> None:
        if self._parks:
            optimizers = [updater.optimizer for updater in self._updaters.values()]
            self._shards.move(self._shards.device, optimizers)

    def _leave_engines(self) -> None:
        self._shared = None
        if self._engines is not None:
            self._engines.close(abort=True)
            self._engines = None

    def _updater(self, name: str, counters: Mapping[str, Any] | None = None) -> Any:
        torch.set_num_threads(self._threads)  # of the thread that serves this call
        if counters is not None:
            self._updaters[name].load_counters(counters)
        return self._updaters[name]


class Team:
    """The learner ranks as the process of the run sees them; ``close`` ends them.

    Args:
        settings: how many ranks there are, and what each is given.
        runtime: where they live.
        folder: of the run, for the file ``LIMITS``.
        rank: where the class of the ranks is; empty: it is ``Rank``.

    Attributes:
        size: the number of ranks.
        handles: of the ranks, in order.
    """

    def __init__(
        self, settings: TrainSettings, runtime: Runtime, folder: Path, rank: str = ""
    ) -> None:
        self._runtime = runtime
        self._seconds = settings.worker_seconds
        self.size = rank_count(settings, runtime)
        resources = resources_of(settings, "rank", runtime)
        self.handles = runtime.spawn(rank or FACTORY, self.size, resources)
        self._folder = folder.absolute()
        self._limits = folder / LIMITS
        self._layout = (
            f"learner_ranks={self.size} offload={settings.offload} "
            f"gradient_checkpointing={settings.gradient_checkpointing}"
        )
        self._calls: dict[int, Call] = {}
        self._failure: PzError | None = None
        self._store: Any = None
        self._sent: Step | None = None

    @property
    def broken(self) -> bool:
        """Whether a call has failed; the ranks' shards cannot be had any more."""
        return bool(self._calls)

    @functools.cached_property
    def shares_files(self) -> bool:
        """Whether every rank can read and write the run's folder; on a cluster some may not."""
        self._folder.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(prefix=".probe-", dir=self._folder) as probe:
            return all(self.ask("sees", probe.name))

    def build(
        self,
        factory: Callable[..., Any],
        settings: RunSettings,
        model: str,
        updaters: Sequence[Updater | None],
    ) -> None:
        """Let the ranks load ``model``, and let ``updaters`` pass their work on to them.

        ``factory(settings, loaded_model)`` made ``updaters`` here; each rank calls it with its
        ``shards`` too.

        Raises:
            LostError: a rank died.
            ModelError: a rank could not load the model.
        """
        if self._store is None:
            backend, host = backend_for(self.ask("device")), self._runtime.host()
            self._store = open_store(host, socket.create_server((host, 0)))
            self.ask("join", self.size, host, self._store.port, backend, self._seconds)
        values = settings.model_dump(mode="json") | {"preset": ""}
        parks = parks_state(settings)
        self.ask("build", f"{factory.__module__}:{factory.__name__}", values, model, parks)
        for updater in filter(None, updaters):
            updater.team = self
            self.recall_limits(updater)

    def update(self, updater: Updater, step: Step) -> dict[str, float]:
        """Take the update of ``step`` whose turn it is; return its metrics over all ranks."""
        packed = None if step is self._sent else updater.pack(step)
        self._sent = step
        answers = self.ask("update", updater.name, updater.state(), step.updates, packed)
        metrics, counters = zip(*answers, strict=True)
        updater.load_counters(counters[0])
        return _merge_metrics(metrics)

    def per_token(
        self, updater: Updater, rows: Sequence[TrainRow], measure: str
    ) -> list[NDArray[np.float32]]:
        """Return ``RowUpdater.per_token``, of which every rank works out its share."""
        answers = self.ask("per_token", updater.name, updater.state(), pack_rows(rows), measure)
        return [np.frombuffer(max(row, key=len), np.float32) for row in zip(*answers, strict=True)]

    def gather(
        self, updater: Updater, kind: str, names: Sequence[str], dtype: torch.dtype = torch.float32
    ) -> dict[str, Tensor]:
        """Return whole tensors, in the host's memory; see ``Updater.read_tensors``."""
        answers = self.ask("read", updater.name, kind, names, str(dtype).removeprefix("torch."))
        shards = [safetensors.torch.load(data) for data in answers]
        return {
            name: torch.cat([shard[name] for shard in shards]) if first.ndim else first
            for name, first in shards[0].items()
        }

    def read_weights(self, updater: Updater, names: Sequence[str]) -> dict[str, Tensor]:
        """Return whole weights, in the types of ``updater.module``.

        They come through shared memory or, far more slowly, as the answers of calls.
        """
        weights = updater.read_tensors("weights", names)
        if packet := self._share_packet(assign_slots(weights)):
            self.ask("fill_packet", updater.name)
            return packet.tensors
        return self.gather(updater, "weights", names, weights[names[0]].dtype)

    def _share_packet(self, slots: Slots) -> SharedWeights | None:
        """Return memory that all ranks have opened; None on several machines, or without room."""
        try:
            with empty_file() as path:
                packet = SharedWeights(path, slots)
                if not all(self.ask("open_packet", path, slots)):
                    return None
            packet.allocate()
        except OSError:
            return None
        return packet

    def scatter(self, updater: Updater, kind: str, tensors: Mapping[str, Tensor]) -> None:
        """Give every rank its shard of whole tensors; the reverse of ``gather``."""

        def shard_of(tensor: Tensor, rank: int) -> Tensor:
            if not tensor.ndim:
                return tensor
            return tensor[shard_rows(len(tensor), rank, self.size)].clone()

        shards = [
            safetensors.torch.save({name: shard_of(whole, rank) for name, whole in tensors.items()})
            for rank in range(self.size)
        ]
        self.ask_each("write", [[updater.name, kind, data] for data in shards])

    def write_shards(
        self, updater: Updater, folder: Path, packets: Sequence[Sequence[str]]
    ) -> None:
        """Let every rank write its shards of the weights and moments with these names."""
        self.ask("write_shards", updater.name, str(folder.absolute()), packets)

    def read_shards(self, updater: Updater, folder: Path) -> None:
        """Let every rank read its shards of what any number of ranks wrote."""
        self.ask("read_shards", updater.name, str(folder.absolute()))

    def write_model(self, updater: Updater, folder: Path) -> None:
        """Let the first rank write the whole model, as ``save_pretrained`` does."""
        layout = layout_of(updater.module.state_dict())
        self.ask("write_model", updater.name, str(folder.absolute()), layout)

    def remember_limits(self, updater: Updater) -> None:
        """Write down how much ``updater`` takes at once, for the ranks that replace these."""
        limits = {name: getattr(updater, name) for name in ("budget", "longest", "out_of_memory")}
        known = self._read_limits() | {f"{updater.name} {self._layout}": limits}
        write_json(self._limits, known, indent=1)

    def recall_limits(self, updater: Updater) -> None:
        """Let ``updater`` take as much at once as ranks like these have written down."""
        for name, value in self._read_limits().get(f"{updater.name} {self._layout}", {}).items():
            setattr(updater, name, value)

    def ask(self, method: str, *arguments: Any) -> list[Any]:
        """Call a method of every rank and return the answers; one that fails ends the wait."""
        return self.ask_each(method, [arguments] * self.size)

    def forget_failure(self) -> None:
        """Take calls again after one that failed where no rank waits for another."""
        self._failure = None

    def close(self) -> None:
        """End the ranks."""
        for handle in self.handles:
            self._runtime.kill(handle)
        self._store = None

    def _read_limits(self) -> dict[str, dict[str, int]]:
        return dict(read_json(self._limits)) if self._limits.is_file() else {}

    def ask_each(
        self,
        method: str,
        arguments: Sequence[Sequence[Any]],
        poll: Callable[[], None] = lambda: None,
    ) -> list[Any]:
        """Do what ``ask`` does with each rank's own arguments; ``poll`` is called while waiting."""
        if self._failure is not None:  # the other ranks may still wait for the one that failed
            raise self._failure
        torch.cuda.empty_cache()  # this process may have sampled on the first rank's GPU
        self._calls = {
            rank: self._runtime.call(self.handles[rank], method, *values, timeout=self._seconds)
            for rank, values in enumerate(arguments)
        }
        while not self._done() and not self._failed():
            poll()
            time.sleep(_CALL_SECONDS)
        if self._failed():
            self._raise_cause()
        answers = [call.result() for call in self._calls.values()]
        self._calls = {}
        return answers

    def _done(self) -> bool:
        return all(call.done() for call in self._calls.values())

    def _raise_cause(self) -> None:
        """Raise the error of the rank that failed first; the others only fail with it."""
        until = time.monotonic() + _GRACE_SECONDS
        while True:
            over = self._done() or time.monotonic() > until
            failed = self._failed()
            causes = [
                rank
                for rank, error in failed.items()
                if type(error) is not InfraError or is_out_of_memory(error)
            ]
            if causes or over:
                rank = min(causes or failed)
                self._failure = type(failed[rank])(f"learner rank {rank}: {failed[rank]}")
                raise self._failure from failed[rank]
            time.sleep(_CALL_SECONDS)

    def _failed(self) -> dict[int, PzError]:
        """Return the errors of the calls that have failed, by rank."""
        errors: dict[int, PzError] = {}
        for rank, call in self._calls.items():
            if call.done():
                try:
                    call.result()
                except PzError as error:
                    errors[rank] = error
        return errors


def _merge_metrics(shares: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Return one update's metrics over the ranks from each one's own."""
    merged = {name: value for share in shares for name, value in share.items()}
    for name in merged.keys() - set(_SAME):
        values = [share[name] for share in shares if name in share]
        if name == "engine_gap":
            merged[name] = max(values)
        elif name == "padding":
            merged[name] = sum(values) / len(values)
        else:
            merged[name] = sum(values)
    return merged
