"""The pages of the KV cache, by number: which text has which, and which are free.

Texts that begin alike share their pages. A page is only ever appended to, so a text that goes on
from the middle of a page gets a copy of that one page. Nobody releases a page. When none is free,
the pool collects those that no live or kept text has, so an interrupted call leaks nothing.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import chain

import numpy as np

from pz_agents.types import Ids, shared_length

NO_IDS = np.empty(0, np.int32)

_SPARE_SHARE = 16
"""A full pool frees one in so many pages beyond the need, so that it seldom collects."""


@dataclass(frozen=True, slots=True, eq=False)
class Text:
    """Token ids [L], and the numbers of the pages with their keys and values."""

    ids: Ids
    pages: Ids


EMPTY = Text(NO_IDS, NO_IDS)


class PagePool:
    """Hands out pages, and keeps texts that may be continued; the oldest make room.

    Args:
        page_tokens: positions in a page.
        capacity: most pages, unless the live texts alone need more.

    Attributes:
        size: pages that the runner must have; it grows with the need.
        copies: source and target pages that the runner must copy before its next pass.
    """

    def __init__(self, page_tokens: int, capacity: int) -> None:
        self.page_tokens, self.capacity, self.size = page_tokens, capacity, 0
        self.copies: list[tuple[int, int]] = []
        self._free = NO_IDS
        self._filled = np.zeros(0, np.int32)  # positions taken in each page; 0: all
        self._kept: OrderedDict[bytes, Text] = OrderedDict()
        self._sorted_keys: list[bytes] = []

    def pages_for(self, tokens: int) -> int:
        """Return the most pages that a text takes to grow by so many tokens."""
        return (tokens + 2 * self.page_tokens - 2) // self.page_tokens

    def count_pages(self, texts: Iterable[Text]) -> int:
        """Return how many different pages ``texts`` have."""
        return int(np.count_nonzero(self._count_uses(texts)))

    def has_free(self, count: int) -> bool:
        """Return whether so many pages are free without a collection."""
        return count <= len(self._free)

    def reserve(self, count: int, live: Iterable[Text]) -> None:
        """Make ``count`` pages free. Only ``live`` and kept texts stay valid."""
        if self.has_free(count):
            return
        uses = self._count_uses(chain(live, self._kept.values()))
        needed = int(np.count_nonzero(uses)) + count
        size = self.size
        if 4 * needed > 3 * size:
            size = max(size, min(2 * needed, self.capacity))
        while self._kept and needed > size - size // _SPARE_SHARE:
            oldest = next(iter(self._kept.values()))
            self.forget(oldest)
            uses[oldest.pages] -= 1
            needed -= int(np.count_nonzero(uses[oldest.pages] == 0))
        if needed > size:
            size = needed + needed // _SPARE_SHARE
        added = (0, size - self.size)
        self.size, self._filled = size, np.pad(self._filled, added)
        self._free = np.flatnonzero(np.pad(uses, added) == 0).astype(np.int32)

    def extend(self, text: Text, ids: Ids) -> Text:
        """Return ``text`` with ``ids`` behind it, in reserved pages that it may write to."""
        width, pages = self.page_tokens, text.pages
        whole, rest = divmod(len(text.ids), width)
        if rest and self._filled[pages[-1]] != rest:
            self.copies.append((int(pages[-1]), int(self._free[0])))
            pages = pages[:-1]
        longer = np.concatenate([text.ids, ids])
        if count := -(-len(longer) // width) - len(pages):
            pages, self._free = np.concatenate([pages, self._free[:count]]), self._free[count:]
        if width > 1:
            self._filled[pages[whole:]] = 0
            self._filled[pages[-1]] = len(longer) % width
        return Text(longer, pages)

    def cut(self, text: Text, length: int) -> Text:
        """Return the text of the first ``length`` tokens."""
        return Text(text.ids[:length], text.pages[: -(-length // self.page_tokens)])

    def match(self, ids: Ids, *, whole: bool = False) -> Text:
        """Return the longest kept beginning of ``ids`` that leaves a token to read.

        With ``whole`` it is a kept text, and no part of one.
        """
        closest, most = EMPTY, 0
        # In sorted order, the key with the longest common beginning is a neighbour.
        index = bisect_left(self._sorted_keys, ids[:-1].tobytes())
        for key in self._sorted_keys[max(index - 1, 0) : index + 1]:
            text = self._kept[key]
            shared = shared_length(text.ids, ids[:-1])
            if shared > most and (shared == len(text.ids) or not whole):
                closest, most = text, shared
        return self.cut(closest, most)

    def keep(self, text: Text) -> None:
        """Keep a text for ``match``, in place of the one that it continues."""
        key = text.ids.tobytes()
        index = bisect_left(self._sorted_keys, key)
        for other in self._sorted_keys[max(index - 1, 0) : index + 1]:
            if key.startswith(other):
                self.forget(self._kept[other])
        self._sorted_keys.insert(bisect_left(self._sorted_keys, key), key)
        self._kept[key] = text

    def forget(self, text: Text) -> None:
        """Stop keeping ``text``, unless another has taken its place."""
        key = text.ids.tobytes()
        if self._kept.get(key) is text:
            del self._kept[key], self._sorted_keys[bisect_left(self._sorted_keys, key)]

    def clear(self) -> None:
        """Forget all texts."""
        self._kept.clear()
        self._sorted_keys.clear()
        self._free = np.arange(self.size, dtype=np.int32)

    def _count_uses(self, texts: Iterable[Text]) -> Ids:
        pages = np.concatenate([NO_IDS, *(text.pages for text in texts)])
        return np.bincount(pages, minlength=self.size).astype(np.int32)
