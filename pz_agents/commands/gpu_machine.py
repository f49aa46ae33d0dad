"""The parts of ``pz-agents doctor gpu`` that try the cards, NCCL and Ray.

Each takes a folder of its own, and returns what it did or raises why it could not. Without a GPU
the same code runs on the CPU.
"""

import contextlib
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

import torch

from pz_agents.cluster.placement import local_devices
from pz_agents.cluster.process_group import backend_for, open_store
from pz_agents.learner.memory import size_text
from pz_agents.learner.ranks import Rank
from pz_agents.models.transformers import default_device, disable_cudnn_attention
from pz_agents.runtime import Handle, Resources, Runtime, open_runtime
from pz_envs.errors import InfraError
from pz_envs.platforms import count_cores, free_shared_memory, host_memory

_REDUCED_FLOATS = 2**24


def describe_machine(folder: Path) -> str:
    """Multiply matrices on every GPU, and describe the cards, their links and the memory."""
    host = (
        f"{count_cores()} cores, {size_text(host_memory())} of memory, and "
        f"{size_text(free_shared_memory())} free in /dev/shm"
    )
    if not torch.cuda.is_available():
        if shutil.which("nvidia-smi") and "CUDA_VISIBLE_DEVICES" not in os.environ:
            raise InfraError(
                f"there is an NVIDIA driver, and torch (CUDA: {torch.version.cuda}) sees no "
                "GPU. Install a torch for the CUDA version that `nvidia-smi` shows"
            )
        return f"torch {torch.__version__} sees no GPU; {host}"
    cards, count = [], torch.cuda.device_count()
    for gpu in range(count):
        _multiply(f"cuda:{gpu}")
        free, total = (size / 2**30 for size in torch.cuda.mem_get_info(gpu))
        cards.append(f"{torch.cuda.get_device_name(gpu)} ({free:.0f} of {total:.0f} GiB free)")
    peers = [torch.cuda.can_device_access_peer(0, gpu) for gpu in range(1, count)]
    links = f"; the first has peer access to {sum(peers)} of {len(peers)}" if peers else ""
    nccl = "with" if torch.distributed.is_nccl_available() else "without"
    return (
        f"torch {torch.__version__} {nccl} NCCL, CUDA {torch.version.cuda}, driver "
        f"{_read_driver()}; multiplied matrices on {', '.join(cards)}{links}; attention by "
        f"{_find_attention_kernel()}; {host}"
    )


def _multiply(device: torch.device | str) -> None:
    ones = torch.ones(8, 8, device=device)
    if float((ones @ ones).sum()) != 8**3:
        raise InfraError(f"a matrix product on {device} is wrong")


def _read_driver() -> str:
    words = ["nvidia-smi", "--query-gpu=driver_version", "--format=csv,noheader"]
    with contextlib.suppress(OSError, subprocess.SubprocessError):
        said = subprocess.run(words, capture_output=True, text=True, timeout=30, check=True)
        return said.stdout.partition("\n")[0]
    return "unknown"


def _find_attention_kernel() -> str:
    """Return the name of the kernel that torch chooses for a language model's attention."""
    disable_cudnn_attention(device := default_device())
    states = torch.zeros(1, 2, 128, 64, dtype=torch.bfloat16, device=device, requires_grad=True)
    attended = torch.nn.functional.scaled_dot_product_attention(
        states, states, states, is_causal=True
    )
    node = attended.grad_fn.name() if attended.grad_fn else ""
    return next((name for name in ("Flash", "Efficient", "Cudnn") if name in node), "Math").lower()


class Probe(Rank):
    """A learner rank that only multiplies and adds."""

    def multiply(self) -> str:
        """Multiply matrices, and return the device's name."""
        _multiply(default_device())
        return self.device()

    def all_reduce(self) -> float:
        """Return the bytes a second of an all-reduce, after a first one that connects."""
        size = torch.distributed.get_world_size()
        for _ in range(2):
            values = torch.ones(_REDUCED_FLOATS, device=default_device())
            began = time.perf_counter()
            torch.distributed.all_reduce(values)
            if float(values[-1]) != size:
                raise InfraError(f"an all-reduce of {size} ones gave {float(values[-1])}")
        return values.nbytes / (time.perf_counter() - began)


def _ask(runtime: Runtime, probes: list[Handle], method: str, *arguments: Any) -> list[Any]:
    return [call.result() for call in [runtime.call(probe, method, *arguments) for probe in probes]]


def reduce_on_all_cards(folder: Path) -> str:
    """Add up a tensor over one rank on each GPU, or over two on the CPU."""
    devices = tuple(local_devices())
    with contextlib.closing(open_runtime("local", logs=folder / "logs")) as runtime:
        ranks = runtime.spawn(f"{__name__}:Probe", len(devices) or 2, Resources(devices=devices))
        backend, host = backend_for(_ask(runtime, ranks, "device")), runtime.host()
        store = open_store(host, socket.create_server((host, 0)))
        _ask(runtime, ranks, "join", len(ranks), host, store.port, backend, 60.0)
        speed = min(_ask(runtime, ranks, "all_reduce"))
    return f"{len(ranks)} ranks added up {size_text(speed)} a second by {backend}"


def place_actors(folder: Path) -> str:
    """Start a Ray with one actor on each GPU, or with one on the CPU."""
    gpus = len(local_devices())
    with contextlib.closing(open_runtime("ray", logs=folder / "logs")) as runtime:
        if runtime.total().gpus < gpus:
            raise InfraError(f"Ray counts {runtime.total().gpus:g} GPUs, and torch {gpus}")
        actors = runtime.spawn(f"{__name__}:Probe", gpus or 1, Resources(0.0, min(gpus, 1)))
        devices = set(_ask(runtime, actors, "multiply"))
    if len(devices - {"cpu"}) != gpus:
        raise InfraError(f"{gpus} actors of Ray got {len(devices - {'cpu'})} different GPUs")
    return f"an actor of Ray multiplied matrices on each device, {len(actors)} in all"
