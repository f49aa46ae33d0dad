"""Random streams by name: no global state, and a result does not depend on scheduling.

A stream is named by its parts, e.g. ``derive_seed(run_seed, "sampling", episode, turn)``.
The same parts give the same stream in any process and on any platform.
"""

import functools
import hashlib
import math
from typing import Any

import numpy as np
from numpy.random.bit_generator import ISeedSequence
from numpy.typing import NDArray

from pz_envs.families import short_name

_FIRST_COUNTER = np.zeros(4, np.uint64)


def derive_seed(*parts: int | str) -> int:
    """Return a seed in ``[1, 2**63 - 1]`` that is a hash of ``parts``, never 0."""
    text = "\x1f".join(f"{type(part).__name__[0]}{part}" for part in parts)
    digest = hashlib.blake2b(text.encode("utf-8", "surrogatepass"), digest_size=8).digest()
    return int.from_bytes(digest, "big") % (2**63 - 1) + 1


class _PhiloxKey(ISeedSequence):
    """Seeds as ``Philox(key=...)`` does, which first reads the system's entropy for nothing."""

    def __init__(self, key: int) -> None:
        self._key = key

    def generate_state(self, n_words: int, dtype: Any = np.uint64) -> NDArray[np.uint64]:
        return np.array([self._key, 0], np.uint64)


def generator(*parts: int | str) -> np.random.Generator:
    """Return the counter-based generator of the stream named by ``parts``."""
    return np.random.Generator(np.random.Philox(key=derive_seed(*parts)))


def quick_generator(*parts: int | str) -> np.random.Generator:
    """Return ``generator(*parts)`` sooner. Its pickle differs, so no user's object may hold it."""
    key: Any = _PhiloxKey(derive_seed(*parts))
    return np.random.Generator(np.random.Philox(key, _FIRST_COUNTER))


def task_at(place: int, tasks: int) -> int:
    """Return which of ``tasks`` tasks stands at ``place`` of their order, which goes round.

    The order is shuffled and always the same. Any ``tasks`` successive places have each task once.
    """
    return int(_order(tasks)[place % tasks])


def evaluation_seed(env_id: str, episode: int) -> int:
    """Return the environment's seed of evaluation episode ``episode``, from 0.

    Successive episodes have successive seeds, so an evaluation goes through a finite set of tasks
    once before any task repeats. They are the same for whoever is evaluated, and far from the
    small seeds that people train with.
    """
    return derive_seed("eval", short_name(env_id)) % 2**30 + 2**30 + episode


class EpisodeSeeds:
    """The seeds of the episodes that follow one another where ``reset`` is given none.

    In a finite set, ``tasks`` successive episodes have each task once, the one that ``first``
    decides among them. Each stream takes the tasks in an order of its own, so that environments
    side by side do not play the same ones.

    Args:
        random: the environment's generator.
        first: the seed that began the stream; None: there was none.
        tasks: how many tasks the environment has; None: each seed makes one.
    """

    def __init__(self, random: np.random.Generator, first: int | None, tasks: int | None) -> None:
        self._random = random
        self._place = first
        self._tasks = tasks
        self._stride = 0

    def draw(self) -> int:
        """Return the next episode's seed."""
        seed = int(self._random.integers(0, 2**31 - 1))
        if self._tasks is None:
            return seed
        while math.gcd(self._stride, self._tasks) != 1:  # else it would come back too early
            self._stride = int(self._random.integers(1, self._tasks + 1))
        place = seed if self._place is None else self._place + self._stride
        self._place = place % self._tasks
        return seed - seed % self._tasks + self._place


@functools.lru_cache(maxsize=16)
def _order(tasks: int) -> NDArray[np.int64]:
    return generator("task order", tasks).permutation(tasks)
