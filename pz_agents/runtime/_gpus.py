"""Looks at this machine's GPUs without starting CUDA in this process.

CUDA reads ``CUDA_VISIBLE_DEVICES`` once, when it starts. A run on Ray learns only later which GPU
is its own, so nothing may start CUDA before. ``torch.cuda.device_count`` asks NVML and is safe.
``torch.cuda.is_available`` and ``get_device_properties`` start CUDA.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import socket
import sys

from pz_envs.errors import InfraError
from pz_envs.process import Child
from pz_envs.process_child import encode

_VISIBLE = "CUDA_VISIBLE_DEVICES"
_DRIVER = "libcuda.so.1"
_PROBE_SECONDS = 120.0

_logger = logging.getLogger(__name__)


def gpu_memory() -> list[int]:
    """Return the bytes of memory of each GPU that this process may use."""
    import torch

    count = torch.cuda.device_count()
    if count and not torch.cuda.is_initialized():  # type: ignore[no-untyped-call]
        with contextlib.suppress(InfraError), Child(f"{__name__}:_send_memory", {}) as child:
            if len(sizes := child.receive(_PROBE_SECONDS)) == count:
                return list(sizes)
    # Also where there is no NVIDIA driver to ask, as with ROCm.
    if not count or not torch.cuda.is_available():
        return []
    return [torch.cuda.get_device_properties(gpu).total_memory for gpu in range(count)]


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


def _send_memory(connection: socket.socket) -> None:
    connection.sendall(encode(_ask_driver()))


def _ask_driver() -> list[int]:
    """Return each visible GPU's bytes by CUDA's driver API; none if a call fails."""
    try:
        driver = ctypes.CDLL(_DRIVER)
    except OSError:
        return []
    count, device, size = ctypes.c_int(), ctypes.c_int(), ctypes.c_size_t()
    if driver.cuInit(0) or driver.cuDeviceGetCount(ctypes.byref(count)):  # 0 is success
        return []
    sizes = []
    for number in range(count.value):
        failed = driver.cuDeviceGet(ctypes.byref(device), number)
        if failed or driver.cuDeviceTotalMem_v2(ctypes.byref(size), device):
            return []
        sizes.append(size.value)
    return sizes
