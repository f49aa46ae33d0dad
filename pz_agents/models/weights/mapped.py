"""16-bit weights that stay in their files until somebody needs them in float32.

A CPU trains in float32, which takes twice a file's size. A model that only plays needs no float32
weights. The files are mapped here, and not by safetensors, because pages that were read count as
the process's memory until it releases them.
"""

import contextlib
import json
import mmap
from pathlib import Path
from typing import Any

import torch

from pz_agents.errors import ModelError
from pz_agents.models._cpu import is_enabled, is_supported
from pz_agents.models.files.folders import read_config
from pz_agents.models.files.four_bit import has_4bit_mark
from pz_agents.models.network.architecture import FAILURES, KNOWN_TYPES
from pz_agents.models.network.float32 import HALF_TYPES
from pz_agents.models.weights.loading import base_folder
from pz_agents.models.weights.reading import read_network

LEAST_BYTES = 10**8
"""Smaller models are loaded in float32 at once."""

_TYPES = {"BF16": torch.bfloat16, "F16": torch.float16, "F32": torch.float32}


class MappedNetwork:
    """A network in the 16-bit type of its files. Nobody may write to its weights.

    Attributes:
        is_exact: all weights are views of the files. Otherwise they are as transformers loaded
            them, which may have renamed, joined or rounded some.
    """

    def __init__(
        self, network: Any, folder: Path, maps: list[mmap.mmap], files: list[Path]
    ) -> None:
        self._network, self._folder, self._maps = network, folder.resolve(), maps
        self._stats = {file.absolute(): file.stat() for file in files}
        self._is_checked = True
        self.is_exact = bool(maps)

    @property
    def network(self) -> Any:
        """The network, if no file was overwritten in place. To replace or delete one is safe."""
        if not self._is_checked:
            return self._network
        for file, before in self._stats.items():
            with contextlib.suppress(OSError):
                now = file.stat()
                if now.st_ino == before.st_ino and now.st_mtime_ns != before.st_mtime_ns:
                    raise ModelError(f"{file} changed while its model was in use. Load it again")
        return self._network

    def ignore_changes(self) -> None:
        """Stop checking the files, because all weights are about to be replaced."""
        self._is_checked = False

    def release(self) -> None:
        """Give back the pages that were read; they are read again when they are needed."""
        for mapped in self._maps:
            mapped.madvise(mmap.MADV_DONTNEED)

    @torch.inference_mode(False)
    def to_float32(self) -> Any:
        """Return the network with float32 weights of its own; this object is spent then."""
        has_rounded = any(buffer.dtype in HALF_TYPES for buffer in self.network.buffers())
        if (has_rounded or not self.is_exact) and self._has_same_files():
            self._network = None
            self.release()
            return read_network(self._folder, torch.float32)
        for weight in self.network.parameters():
            weight.data = weight.data.to(torch.float32, copy=True)
            self.release()
        self.network.config.dtype = torch.float32
        return self.network.float()

    def _has_same_files(self) -> bool:
        return all(
            file.is_file() and file.stat().st_mtime_ns == before.st_mtime_ns
            for file, before in self._stats.items()
        )


def map_network(folder: Path) -> MappedNetwork | None:
    """Return the network in ``folder``; None unless it is large and has 16-bit weights.

    Raises:
        ModelError: the folder holds no model that can be loaded.
    """
    base = base_folder(folder)
    single = base / "model.safetensors"
    files = [single] if single.is_file() else sorted(base.glob("model*-of-*.safetensors"))
    is_large = sum(file.stat().st_size for file in files if file.is_file()) >= LEAST_BYTES
    if not is_large or not hasattr(mmap, "MADV_DONTNEED"):
        return None
    try:
        config = read_config(base / "config.json")
        maps = [*map(_map_file, files)]
        listed = [pair for mapped in maps for pair in _view_tensors(mapped).items()]
        dtype = max((tensor for _, tensor in listed), key=torch.numel).dtype
    except (*FAILURES, OSError, OverflowError):
        return None  # transformers reads other types, and explains damaged files
    tensors = dict(listed)
    is_quantized = "quantization_config" in config or has_4bit_mark(folder)
    if is_quantized or dtype not in HALF_TYPES or len(tensors) < len(listed):
        return None
    network = read_network(folder, dtype)
    weights = dict(network.named_parameters())
    mixes_types = is_enabled() and is_supported(network, any_type=True)  # pz's sampler can
    is_exact = config.get("model_type") in KNOWN_TYPES and all(
        name in tensors
        and tensors[name].shape == weight.shape
        and (mixes_types or tensors[name].dtype == weight.dtype)
        for name, weight in weights.items()
    )
    if not is_exact:
        return MappedNetwork(network, folder, [], [*files, *folder.glob("adapter_model.*")])
    for name, weight in weights.items():
        weight.data = tensors[name]
    return MappedNetwork(network, folder, maps, files)


def _map_file(path: Path) -> mmap.mmap:
    with path.open("rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)


def _view_tensors(mapped: mmap.mmap) -> dict[str, torch.Tensor]:
    """Return a safetensors file's floats. It holds the header's length, the header, the data."""
    start = 8 + int.from_bytes(mapped[:8], "little")
    tensors = {}
    for name, entry in json.loads(mapped[8:start]).items():
        if name != "__metadata__" and entry["dtype"] in _TYPES:
            begin, end = entry["data_offsets"]
            data = torch.frombuffer(
                mapped, dtype=torch.uint8, count=end - begin, offset=start + begin
            )
            tensors[name] = data.view(_TYPES[entry["dtype"]]).view(entry["shape"])
    return tensors
