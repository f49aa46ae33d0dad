"""Keeps a table's plots between two commands, so that only the changed ones are drawn again.

Outside ``reuse_drawings`` every plot is drawn. This file does not import matplotlib.
"""

import contextlib
import contextvars
import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from pz_envs.files import write_atomic


@dataclass(frozen=True, slots=True)
class _Cache:
    folder: Path
    version: str
    used: set[Path] = field(default_factory=set)


_cache: contextvars.ContextVar[_Cache | None] = contextvars.ContextVar("drawings", default=None)


@contextlib.contextmanager
def reuse_drawings(folder: Path, version: str) -> Iterator[None]:
    """Keep this block's plots, and no others, in ``folder``; ``version`` names the drawing code."""
    cache = _Cache(folder, version)
    with _cache.set(cache):
        yield
    for path in set(folder.glob("*")) - cache.used:
        path.unlink()


def draw_once(content: object, draw: Callable[[], list[bytes]], count: int = 1) -> list[bytes]:
    """Return the ``count`` files that ``draw`` makes; ``repr(content)`` has all that they show."""
    if (cache := _cache.get()) is None:
        return draw()
    digest = hashlib.sha256(ascii((cache.version, content)).encode()).hexdigest()
    paths = [cache.folder / f"{digest}.{index}" for index in range(count)]
    cache.used.update(paths)
    if not all(path.is_file() for path in paths):
        for path, data in zip(paths, draw(), strict=True):
            write_atomic(path, data)
    return [path.read_bytes() for path in paths]
