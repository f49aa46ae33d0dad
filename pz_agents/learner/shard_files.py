"""The files in which learner ranks save their shards of the weights and of AdamW's moments.

Each rank writes ``rank-NNNNN/KIND-NNNNN.safetensors`` with its rows of a few tensors. A whole
tensor is its shards joined along the first dimension, so any number of ranks can read them. Files
that lie directly in the folder hold whole tensors, as in release bd5dc47.
"""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open
from safetensors.torch import save_file
from torch import Tensor

KINDS = ("weights", "step", "exp_avg", "exp_avg_sq")
"""The weights, and what AdamW keeps for each of them."""


def rank_folder(folder: Path, rank: int) -> Path:
    """Return where ``rank`` writes its shards of the network whose folder is ``folder``."""
    return folder / f"rank-{rank:05d}"


def write_packet(folder: Path, kind: str, number: int, tensors: Mapping[str, Tensor]) -> None:
    """Write packet ``number`` of the tensors of one ``kind``."""
    folder.mkdir(parents=True, exist_ok=True)
    on_host = {name: tensor.cpu() for name, tensor in tensors.items()}
    save_file(on_host, folder / f"{kind}-{number:05d}.safetensors")


def read_packets(
    folder: Path, rank: int = 0, size: int = 1
) -> Iterator[tuple[str, dict[str, Tensor]]]:
    """Yield each packet's kind and the shards that belong to ``rank`` of ``size`` ranks.

    Only these rows are read. With one rank they are the whole tensors.
    """
    writers = sorted(folder.glob("rank-*")) or [folder]
    for kind in KINDS:
        for first in sorted(writers[0].glob(f"{kind}-*")):
            with contextlib.ExitStack() as stack:
                paths = [writer / first.name for writer in writers]
                files = [stack.enter_context(safe_open(path, "pt")) for path in paths]
                names = files[0].keys()
                yield kind, {name: _read_shard(files, name, rank, size) for name in names}


def shard_rows(rows: int, rank: int, size: int) -> slice:
    """Return which of a tensor's ``rows`` FSDP2 gives ``rank``; the last ranks may get none."""
    each = -(-rows // size)
    return slice(min(rank * each, rows), min((rank + 1) * each, rows))


def _read_shard(files: Sequence[Any], name: str, rank: int, size: int) -> Tensor:
    stored = [file.get_slice(name) for file in files]
    shape = stored[0].get_shape()
    if not shape:  # every rank has the same number
        number: Tensor = files[0].get_tensor(name)
        return number
    lengths = [shard.get_shape()[0] for shard in stored]
    wanted = shard_rows(sum(lengths), rank, size)
    pieces, offset = [], 0
    for shard, length in zip(stored, lengths, strict=True):
        start, stop = max(wanted.start - offset, 0), min(wanted.stop - offset, length)
        if start < stop:
            pieces.append(shard[start:stop])
        offset += length
    return torch.cat(pieces) if pieces else torch.empty(0, *shape[1:])
