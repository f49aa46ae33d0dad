"""One copy of a network's weights in shared memory, which all engines of a machine read.

The memory is a file in ``/dev/shm``. It has a name only while it is empty and the processes open
it. Then it is unlinked and filled, so the kernel frees it when its last user ends, however that
ends. A process that cannot open the file is on another machine. One that starts later opens it
through ``/proc``, by another process's descriptor.
"""

import contextlib
import math
import mmap
import os
import tempfile
import weakref
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import torch
from torch import Tensor

from pz_agents.cluster.weights import Slots, layout_of
from pz_envs.platforms import SHARED_MEMORY

_ALIGNMENT = 64


def slots_of(network: Any, *, bfloat16: bool = False) -> Slots:
    """Return where each tensor of ``network`` lies in shared memory; tied weights lie together.

    With ``bfloat16``, float32 matrices have that type there.
    """
    return assign_slots(network.state_dict(keep_vars=True), bfloat16=bfloat16)


def assign_slots(state: Mapping[str, Tensor], *, bfloat16: bool = False) -> Slots:
    """Do ``slots_of`` for some tensors, by name."""
    offsets: dict[int, int] = {}
    slots, end = [], 0
    for (name, dtype, shape), tensor in zip(layout_of(state), state.values(), strict=True):
        if bfloat16 and dtype == "float32" and len(shape) > 1:
            dtype = "bfloat16"
        if id(tensor) not in offsets:
            offsets[id(tensor)] = end
            size = _bytes(dtype, shape)
            end += size + -size % _ALIGNMENT
        slots.append((name, dtype, shape, offsets[id(tensor)]))
    return slots


@contextlib.contextmanager
def empty_file() -> Iterator[str]:
    """Yield the path of a new file for ``SharedWeights``; afterwards nobody else can open it.

    Raises:
        OSError: this machine has no shared memory.
    """
    with tempfile.NamedTemporaryFile(prefix="pz-weights-", dir=SHARED_MEMORY) as file:
        yield file.name


def open_shared(path: str, slots: Slots) -> SharedWeights | None:
    """Return the shared weights at ``path``; None where this process has no such file."""
    try:
        return SharedWeights(path, slots)
    except OSError:
        return None


def reopen_shared(path: str, name: str, slots: Slots) -> SharedWeights | None:
    """Return the shared weights at an ``address``; None on another machine."""
    try:
        return SharedWeights(path, slots) if os.readlink(path) == name else None
    except OSError:
        return None


class SharedWeights:
    """A process's view of the shared memory; it lets go of it when it is dropped.

    One process calls ``allocate`` before any uses ``tensors``.

    Attributes:
        size: in bytes.
    """

    def __init__(self, path: str, slots: Slots) -> None:
        self._slots = slots
        self.size = max(offset + _bytes(dtype, shape) for _, dtype, shape, offset in slots)
        self._descriptor = os.open(path, os.O_RDWR)
        weakref.finalize(self, os.close, self._descriptor)

    def address(self) -> tuple[str, str, Slots]:
        """Return the arguments of ``reopen_shared``, valid for as long as this object lives.

        Raises:
            OSError: this system has no ``/proc``.
        """
        path = f"/proc/{os.getpid()}/fd/{self._descriptor}"
        return path, os.readlink(path), self._slots

    def allocate(self) -> None:
        """Take all the memory now: a page that is missing later would kill its user with SIGBUS.

        Raises:
            OSError: there is no room.
        """
        os.posix_fallocate(self._descriptor, 0, self.size)

    @cached_property
    def tensors(self) -> dict[str, Tensor]:
        """The ``state_dict``, as views of the shared memory."""
        memory = torch.frombuffer(mmap.mmap(self._descriptor, self.size), dtype=torch.uint8)
        return {
            name: memory[offset : offset + _bytes(dtype, shape)]
            .view(getattr(torch, dtype))
            .view(shape)
            for name, dtype, shape, offset in self._slots
        }

    def distinct(self) -> dict[str, Tensor]:
        """Return the tensors that must be written: tied weights once, and no empty ones."""
        names = {offset: name for name, _, shape, offset in self._slots if math.prod(shape)}
        return {name: self.tensors[name] for name in names.values()}


def _bytes(dtype: str, shape: Sequence[int]) -> int:
    return int(getattr(torch, dtype).itemsize * math.prod(shape))
