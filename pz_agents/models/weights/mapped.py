"""16-bit weights that stay in their files until somebody needs them in float32.

A CPU computes in float32, which takes twice a file's size. But pz's CPU sampler keeps a copy of its
own, so a model that only plays needs no float32 weights. The files are mapped here, and not by
safetensors, because pages that were read count as the process's memory until it releases them.
"""

from __future__ import annotations

import contextlib
import json
import mmap
from pathlib import Path
from typing import Any

import torch

from pz_agents.errors import ModelError
from pz_agents.models._cpu import FAMILIES
from pz_agents.models.files.folders import is_adapter, read_config
from pz_agents.models.network.architecture import FAILURES
from pz_agents.models.weights.reading import read_network

LEAST_BYTES = 10**8
"""Smaller models are loaded in float32 at once."""

_TYPES = {"BF16": torch.bfloat16, "F16": torch.float16, "F32": torch.float32}


class MappedNetwork:
    """A network whose weights are views of its files. Nobody may write to them."""

    def __init__(self, network: Any, maps: list[mmap.mmap], files: list[Path]) -> None:
        self._network, self._maps = network, maps
        self._stats = {file.absolute(): file.stat() for file in files}

    @property
    def network(self) -> Any:
        """The network, if no file was overwritten in place. To replace or delete one is safe."""
        for file, before in self._stats.items():
            with contextlib.suppress(OSError):
                now = file.stat()
                if now.st_ino == before.st_ino and now.st_mtime_ns != before.st_mtime_ns:
                    raise ModelError(f"{file} changed while its model was in use. Load it again")
        return self._network

    def ignore_changes(self) -> None:
        """Stop checking the files, because all weights are about to be replaced."""
        self._stats.clear()

    def release(self) -> None:
        """Give back the pages that were read; they are read again when they are needed."""
        for mapped in self._maps:
            mapped.madvise(mmap.MADV_DONTNEED)

    @torch.inference_mode(False)
    def to_float32(self) -> Any:
        """Return the network with float32 weights of its own, converted one at a time."""
        for weight in self.network.parameters():
            weight.data = weight.data.to(torch.float32, copy=True)
            self.release()
        self.network.config.dtype = torch.float32
        return self.network


def map_network(folder: Path) -> MappedNetwork | None:
    """Return the network in ``folder``; None unless it is a large 16-bit Llama or Qwen.

    Raises:
        ModelError: the folder holds no model that can be loaded.
    """
    single = folder / "model.safetensors"
    files = [single] if single.is_file() else sorted(folder.glob("model-*.safetensors"))
    is_large = sum(file.stat().st_size for file in files if file.is_file()) >= LEAST_BYTES
    if not is_large or is_adapter(folder) or not hasattr(mmap, "MADV_DONTNEED"):
        return None
    try:
        config = read_config(folder / "config.json")
        maps = [*map(_map_file, files)]
        listed = [pair for mapped in maps for pair in _view_tensors(mapped).items()]
        dtype = max((tensor for _, tensor in listed), key=torch.numel).dtype
    except (*FAILURES, OSError, OverflowError):
        return None  # transformers reads other types, and explains damaged files
    tensors = dict(listed)
    is_plain = config.get("model_type") in FAMILIES and "quantization_config" not in config
    if not is_plain or dtype is torch.float32 or len(tensors) < len(listed):
        return None
    network = read_network(folder, dtype)
    for name, weight in network.named_parameters():
        if name not in tensors or tensors[name].shape != weight.shape:
            return None
        weight.data = tensors[name]
    return MappedNetwork(network, maps, files)


def _map_file(path: Path) -> mmap.mmap:
    with path.open("rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)


def _view_tensors(mapped: mmap.mmap) -> dict[str, torch.Tensor]:
    """Return a safetensors file's tensors. It holds the header's length, the header, the data."""
    start = 8 + int.from_bytes(mapped[:8], "little")
    tensors = {}
    for name, entry in json.loads(mapped[8:start]).items():
        if name != "__metadata__":
            begin, end = entry["data_offsets"]
            data = torch.frombuffer(
                mapped, dtype=torch.uint8, count=end - begin, offset=start + begin
            )
            tensors[name] = data.view(_TYPES[entry["dtype"]]).view(entry["shape"])
    return tensors
