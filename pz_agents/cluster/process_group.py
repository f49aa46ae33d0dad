"""A torch.distributed process group that carries weights from one process to others.

A ``Group`` belongs to its object alone and is not torch's default group. It uses gloo for CPUs and
for processes that share a GPU, and NCCL when each process has a GPU of its own.
"""

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, wait
from datetime import timedelta
from functools import partial
from typing import Any, Literal

import torch
import torch.distributed
from torch import Tensor

from pz_agents.cluster.packets import PACKET, packets

dist: Any = torch.distributed
"""Not all of what is used here has types."""


Backend = Literal["gloo", "nccl"]


_MEET_SECONDS = 300.0

_WORK_SECONDS = 0.0003
"""Between two looks at whether an operation of the group has ended."""

_WATCH_SECONDS = 0.05

_CANCELLED = "cancelled"
"""The key in a group's store that tells its members to stop waiting."""


class Group:
    """A rank's side of the group.

    Args:
        rank: of this process, from 0.
        size: how many there are.
        host: where the group's store is reached.
        meeting: the store's port; the process that hosts the store gives a listening socket.
        backend: what carries the tensors.
        seconds: after which an operation that has not ended has failed.
        watch: called now and then while this rank waits, with None, and with the error when an
            operation failed; it may raise a better one.

    Raises:
        RuntimeError: the others did not come, or went.
    """

    def __init__(
        self,
        rank: int,
        size: int,
        host: str,
        meeting: int | socket.socket,
        backend: Backend,
        seconds: float,
        watch: Callable[[RuntimeError | None], None] = lambda _: None,
    ) -> None:
        self._watch, self._backend, self._seconds = watch, backend, seconds
        self._device = torch.device("cpu")
        if backend == "nccl":
            self._device = torch.device("cuda", torch.cuda.current_device())
        self._store = open_store(host, meeting)
        port = self._store.port
        # A connection of its own: the first is busy while the group connects.
        self._signals = open_store(host, port)
        self._is_connected = False
        self._group: Any = self._call_watched(
            partial(_process_group, self._store, rank, size, host, port, backend, seconds)
        )

    @torch.no_grad()
    def send(self, tensors: Iterable[Tensor]) -> None:
        """Send rank 0's tensors, to the bit, to the others, who are in ``receive_into``.

        They are taken one by one, and may lie in the host's memory: only one packet at a time is on
        the group's device.
        """
        for part in packets(_pieces(tensor.detach().contiguous() for tensor in tensors)):
            self._send(torch.cat([piece.to(self._device) for piece in part]))

    def receive_into(self, tensors: Iterable[Tensor]) -> None:
        """Overwrite contiguous ``tensors`` with what rank 0 sends."""
        for part in packets(_pieces(tensors)):
            sizes = [len(piece) for piece in part]
            packet = torch.empty(sum(sizes), dtype=torch.uint8, device=self._device)
            self._send(packet)
            for piece, arrived in zip(part, torch.split(packet, sizes), strict=True):
                piece.copy_(arrived)

    def close(self, *, abort: bool = False) -> None:
        """Close the process group.

        Args:
            abort: others are lost, and an operation may hang on a GPU.
        """
        if abort and self._backend == "nccl":
            self._group.abort()
        self._group = self._store = self._signals = None

    def _send(self, packet: Tensor) -> None:
        """Put rank 0's values into ``packet``."""
        if self._is_connected:
            work = self._group.broadcast([packet], dist.BroadcastOptions())
        else:  # NCCL connects in its first operation, and blocks until all members have come
            work = self._call_watched(
                lambda: self._group.broadcast([packet], dist.BroadcastOptions())
            )
            self._is_connected = True
        looked = time.monotonic()
        while not work.is_completed():
            time.sleep(_WORK_SECONDS)
            if time.monotonic() - looked > _WATCH_SECONDS:
                self._check_members()
                looked = time.monotonic()
        try:
            work.wait()
        except RuntimeError as error:
            self._watch(error)
            raise

    def _call_watched(self, blocking: Callable[[], Any]) -> Any:
        """Return ``blocking()``. It runs in a thread, so that a member's death ends the wait."""
        future: Future[Any] = Future()

        def call() -> None:
            try:
                future.set_result(blocking())
            except Exception as error:  # the waiting thread raises it
                future.set_exception(error)

        threading.Thread(target=call, name="pz-group", daemon=True).start()
        deadline = time.monotonic() + self._seconds
        while not wait([future], _WATCH_SECONDS).done:
            self._check_members()
            if time.monotonic() > deadline:
                raise RuntimeError(f"the group did not connect within {self._seconds:g} s")
        try:
            return future.result()
        except RuntimeError as error:
            self._watch(error)
            raise

    def _check_members(self) -> None:
        """Raise if another member is known to have failed."""
        self._watch(None)
        is_cancelled = False
        with contextlib.suppress(RuntimeError):  # a sender that has finished may close the store
            is_cancelled = self._signals.check([_CANCELLED])
        if is_cancelled:
            raise RuntimeError("the group was cancelled, because one of its members failed")


def cancel_group(store: Any) -> None:
    """Make the members of the group that met at ``store`` stop waiting, and fail."""
    store.set(_CANCELLED, "")


def _pieces(tensors: Iterable[Tensor]) -> Iterator[Tensor]:
    """Yield the bytes of contiguous tensors, in views that are no larger than a packet."""
    for tensor in tensors:
        yield from torch.split(tensor.view(-1).view(torch.uint8), PACKET)


def open_group(
    devices: Sequence[str],
    host: str,
    seconds: float,
    invite: Callable[[list[list[Any]]], None],
    watch: Callable[[RuntimeError | None], None],
) -> Group:
    """Return a group of this process, rank 0, and one process on each of the other devices.

    Args:
        devices: of all ranks, as ``device_name`` returns them.
        host: where the others reach this process.
        seconds: see ``Group``.
        invite: begins the calls by which the others make their ``Group``; it is given the arguments
            of each, rank 1's first.
        watch: see ``Group``.
    """
    backend, size = backend_for(devices), len(devices)
    meeting = socket.create_server((host, 0))
    port = meeting.getsockname()[1]
    invite([[rank, size, host, port, backend, seconds] for rank in range(1, size)])
    return Group(0, size, host, meeting, backend, seconds, watch)


def device_name(device: torch.device) -> str:
    """Return ``cpu``, or which GPU of all machines' ``device`` is."""
    if device.type != "cuda":
        return device.type
    return str(torch.cuda.get_device_properties(device).uuid)


def backend_for(devices: Sequence[str]) -> Backend:
    """Return what joins ranks on these devices: NCCL wants a GPU a rank."""
    apart = "cpu" not in devices and len(set(devices)) == len(devices)
    return "nccl" if apart and dist.is_nccl_available() else "gloo"


def _process_group(
    store: Any, rank: int, size: int, host: str, port: int, backend: Backend, seconds: float
) -> Any:
    limit = timedelta(seconds=seconds)
    if backend == "nccl":
        # Else torch ends this process when another one of the group dies.
        os.environ.setdefault("TORCH_NCCL_ASYNC_ERROR_HANDLING", "2")
        options = dist.ProcessGroupNCCL.Options()
        options._timeout = limit
        return dist.ProcessGroupNCCL(store, rank, size, options)
    options = dist.ProcessGroupGloo._Options()
    options._timeout = limit
    options._devices = [dist.ProcessGroupGloo.create_device(hostname=own_address(host, port))]
    return dist.ProcessGroupGloo(store, rank, size, options)


def open_store(host: str, meeting: int | socket.socket) -> Any:
    """Return the store where a group meets: at a port of ``host``, or here, behind a socket."""
    listening: dict[str, Any] = {"port": meeting}
    if isinstance(meeting, socket.socket):
        # The store takes the descriptor over, and listens where the socket does.
        port = meeting.getsockname()[1]
        listening = {"port": port, "is_master": True, "master_listen_fd": meeting.detach()}
    limit = timedelta(seconds=_MEET_SECONDS)
    return dist.TCPStore(host, wait_for_workers=False, timeout=limit, **listening)


def own_address(host: str, port: int) -> str:
    """Return the address of this machine from which it reaches ``host``."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as way:
        way.connect((host, port))  # nothing is sent
        return str(way.getsockname()[0])
