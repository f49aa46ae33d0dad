"""Describes a machine, and looks at this one's GPUs without starting CUDA in this process.

CUDA reads ``CUDA_VISIBLE_DEVICES`` once, when it starts. A run on Ray learns only later which GPU
is its own, so nothing may start CUDA before. ``torch.cuda.device_count`` asks NVML and is safe.
``torch.cuda.is_available`` and ``get_device_properties`` start CUDA.
"""

import contextlib
import ctypes
import logging
import os
import re
import socket
import sys
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple

from pz_envs.errors import ConfigError, InfraError
from pz_envs.platforms import free_shared_memory, host_memory
from pz_envs.process import Child
from pz_envs.process_child import encode

USABLE = 0.9
"""Share of a GPU that tensors may take; the rest is for CUDA, NCCL and gaps between tensors."""

NO_GPUS = "cpu"

_VISIBLE = "CUDA_VISIBLE_DEVICES"
_DRIVER = "libcuda.so.1"
_PROBE_SECONDS = 120.0
_MAJOR_ATTRIBUTE = 75  # CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR
_BFLOAT16_MAJOR = 8  # Ampere

_assumed: ContextVar[str | None] = ContextVar("assumed_gpus", default=None)

_logger = logging.getLogger(__name__)


class Card(NamedTuple):
    """A GPU: its memory in bytes, and whether it computes in bfloat16."""

    memory: int
    has_bfloat16: bool


@dataclass(frozen=True, slots=True)
class Machine:
    """What a run may use: so many ``gpus`` of ``gpu_bytes`` each; ``host_bytes`` 0: not known.

    GPUs without ``bfloat16`` (T4, V100, RTX 20) learn in float32. ``shared_bytes`` is the free
    shared memory; 0: none, or not known.
    """

    gpus: int = 0
    gpu_bytes: int = 0
    host_bytes: int = 0
    bfloat16: bool = True
    shared_bytes: int = 0

    @classmethod
    def here(cls) -> Machine:
        """Return this machine, with the GPUs that this process sees; the smallest one counts."""
        cards = find_cards()
        smallest = min((card.memory for card in cards), default=0)
        bfloat16 = all(card.has_bfloat16 for card in cards)
        return cls(len(cards), smallest, host_memory(), bfloat16, free_shared_memory())

    @classmethod
    def parse(cls, text: str) -> Machine:
        """Return the machine that ``8x80`` describes: 8 cards sold as 80 GB, which is 80 GiB.

        ``1x16-fp32`` is a card without bfloat16, and ``cpu`` a machine without any.

        Raises:
            ConfigError: it is not written so.
        """
        text = text.lower().replace(" ", "")
        if text == NO_GPUS:
            return cls()
        match = re.fullmatch(r"([1-9]\d*)x(\d+(?:\.\d+)?)(?:gb)?(-fp32)?", text)
        if match is None or not float(match[2]):
            raise ConfigError(f"`{text}` describes no GPUs; write COUNTxGIGABYTES, e.g. 8x80")
        return cls(int(match[1]), int(float(match[2]) * 2**30), bfloat16=not match[3])

    @property
    def usable(self) -> int:
        """Bytes of one GPU that tensors may take."""
        return int(USABLE * self.gpu_bytes)

    def __str__(self) -> str:
        """Return the GPUs as they are sold."""
        return (
            f"{self.gpus} x {self.gpu_bytes / 2**30:.3g} GB"
            if self.gpus
            else "a machine without GPUs"
        )


def assume_gpus(text: str | None) -> contextlib.AbstractContextManager[object]:
    """Let ``describe_gpus`` return ``text`` meanwhile, unless that is empty."""
    return _assumed.set(text)


def read_assumed_gpus() -> str | None:
    """Return the text of ``assume_gpus``, without a look at this machine."""
    return _assumed.get()


def describe_gpus() -> str:
    """Return this machine's GPUs as ``Machine.parse`` reads them."""
    if text := _assumed.get():
        return text
    machine = Machine.here()
    if not machine.gpus:
        return NO_GPUS
    return f"{machine.gpus}x{machine.gpu_bytes / 2**30:.4g}{'' if machine.bfloat16 else '-fp32'}"


def find_cards() -> list[Card]:
    """Return the GPUs that this process may use."""
    import torch

    count = torch.cuda.device_count()
    if count and not torch.cuda.is_initialized():  # type: ignore[no-untyped-call]
        with contextlib.suppress(InfraError), Child(f"{__name__}:_send_cards", {}) as child:
            if len(cards := child.receive(_PROBE_SECONDS)) == count:
                return [Card(*card) for card in cards]
    # Also where there is no NVIDIA driver to ask, as with ROCm.
    if not count or not torch.cuda.is_available():
        return []
    return [
        Card(card.total_memory, card.major >= _BFLOAT16_MAJOR)
        for card in map(torch.cuda.get_device_properties, range(count))
    ]


def restrict_gpus(devices: str) -> None:
    """Let this process see only ``devices``, a value of ``CUDA_VISIBLE_DEVICES``.

    If CUDA has started already, as it may have in a user's program, the first of them becomes the
    current device instead.
    """
    before = os.environ.get(_VISIBLE)
    os.environ[_VISIBLE] = devices
    torch = sys.modules.get("torch")
    if torch is None or not torch.cuda.is_initialized() or before == devices:
        return
    _logger.warning(
        "CUDA was started before Ray gave this process GPU %s, so it still sees the others. "
        "Do not use CUDA before the run starts",
        devices,
    )
    visible = before.split(",") if before else list(map(str, range(torch.cuda.device_count())))
    if (first := devices.partition(",")[0]) in visible:
        torch.cuda.set_device(visible.index(first))


def _send_cards(connection: socket.socket) -> None:
    connection.sendall(encode(_ask_driver()))


def _ask_driver() -> list[Card]:
    """Return the visible GPUs by CUDA's driver API; none if a call fails."""
    try:
        driver = ctypes.CDLL(_DRIVER)
    except OSError:
        return []
    count, device, major, size = ctypes.c_int(), ctypes.c_int(), ctypes.c_int(), ctypes.c_size_t()
    if driver.cuInit(0) or driver.cuDeviceGetCount(ctypes.byref(count)):  # 0 is success
        return []
    cards = []
    for number in range(count.value):
        if (
            driver.cuDeviceGet(ctypes.byref(device), number)
            or driver.cuDeviceTotalMem_v2(ctypes.byref(size), device)
            or driver.cuDeviceGetAttribute(ctypes.byref(major), _MAJOR_ATTRIBUTE, device)
        ):
            return []
        cards.append(Card(size.value, major.value >= _BFLOAT16_MAJOR))
    return cards
