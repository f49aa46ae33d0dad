"""The seeds of ``model.chat``: each call in a turn gets its own, so equal prompts are resampled."""

import contextvars
import itertools
from collections.abc import Iterator
from contextlib import AbstractContextManager

from pz_envs.seeding import derive_seed

_seeds: contextvars.ContextVar[Iterator[int] | None] = contextvars.ContextVar("seeds", default=None)


def seed_chats(turn_seed: int) -> AbstractContextManager[object]:
    """Give each ``chat`` of this thread in the block a seed of its own, from that of its turn."""
    return _seeds.set(derive_seed(turn_seed, "chat", number) for number in itertools.count())


def draw_chat_seed() -> int:
    """Return the next seed of the turn that this thread plays; 0 outside a turn."""
    return next(_seeds.get() or iter([0]))
