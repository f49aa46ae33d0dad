"""Texts in the shared memory of Gymnasium's ``AsyncVectorEnv``."""

import multiprocessing
from collections.abc import Sequence
from typing import Any

from gymnasium.vector.utils import (
    create_shared_memory,
    read_from_shared_memory,
    write_to_shared_memory,
)

_LENGTH_BYTES = _MAX_CHARACTER_BYTES = 4


class _SharedTexts(Sequence[str]):
    """A live view: Gymnasium reads the memory only once, and deep-copies that at each step."""

    def __init__(self, buffers: Sequence[Any]) -> None:
        self._buffers = buffers

    def __len__(self) -> int:
        return len(self._buffers)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return tuple(self)[index]
        buffer = self._buffers[index]
        end = _LENGTH_BYTES + int.from_bytes(buffer[:_LENGTH_BYTES], "little")
        return buffer[_LENGTH_BYTES:end].decode(errors="surrogatepass")

    def __deepcopy__(self, memo: object) -> tuple[str, ...]:
        return tuple(self)


def _create(space: Any, n: int = 1, ctx: Any = multiprocessing) -> Any:
    size = _LENGTH_BYTES + _MAX_CHARACTER_BYTES * space.max_length
    return tuple(ctx.RawArray("c", size) for _ in range(n))


def _read(space: Any, shared_memory: Any, n: int = 1) -> Any:
    return _SharedTexts(shared_memory)


def _write(space: Any, index: int, value: str, shared_memory: Any) -> None:
    data = value.encode(errors="surrogatepass")
    shared_memory[index].raw = len(data).to_bytes(_LENGTH_BYTES, "little") + data


def register_shared_memory(space: type) -> None:
    """Tell Gymnasium how to share the texts of a space that has a ``max_length``."""
    create_shared_memory.register(space, _create)
    read_from_shared_memory.register(space, _read)
    write_to_shared_memory.register(space, _write)
