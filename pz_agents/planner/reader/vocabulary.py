"""The words that have an embedding of their own. All others are read as one unknown word."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from pz_agents.planner.reader.kernels import Ints
from pz_agents.planner.reader.tokens import hash_word

SIZE = 2048
"""Rows of the embedding table. Row 0 is the unknown word."""

_MIN_EPISODES = 3


class Vocabulary:
    """Gives a word a row once it has occurred in several episodes."""

    def __init__(self, state: Mapping[str, Any] | None = None) -> None:
        self._episodes: int = state["episodes"] if state else 0
        self._counts: Counter[str] = Counter(state["counts"] if state else ())
        self._words: list[str] = list(state["words"]) if state else []
        self._index()

    def state(self) -> dict[str, Any]:
        """Return what the constructor takes, as plain values."""
        return {"episodes": self._episodes, "counts": dict(self._counts), "words": self._words}

    def add(self, episodes: Iterable[set[str]]) -> None:
        """Count the distinct tokens of each of ``episodes``."""
        for words in episodes:
            self._episodes += 1
            self._counts.update(sorted(words))
        known = set(self._words)
        self._words += [
            word
            for word, count in self._counts.most_common()
            if count >= _MIN_EPISODES and word not in known
        ][: SIZE - 1 - len(known)]
        self._counts = Counter(
            {word: count for word, count in self._counts.most_common(8 * SIZE) if word not in known}
            | {word: self._counts[word] for word in self._words}
        )
        self._index()

    def find_rows(self, hashes: NDArray[np.uint32]) -> Ints:
        """Return the row of each word, given by ``hash_word``."""
        places = np.minimum(np.searchsorted(self._hashes, hashes), len(self._hashes) - 1)
        return np.where(self._hashes[places] == hashes, self._rows[places], 0)

    def _index(self) -> None:
        hashes = np.array([0, *map(hash_word, self._words)], np.uint32)
        self._rows = np.argsort(hashes, kind="stable")
        self._hashes = hashes[self._rows]
        counts = np.array([0, *(self._counts[word] for word in self._words)])
        self.frequencies = counts / max(self._episodes, 1)
        """By row: the share of episodes that have the word."""
