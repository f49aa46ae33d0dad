"""Texts as hashed n-grams: every distinct string is read once and then known by a number.

An observation or a command is the bag of its words and pairs of neighbouring words, each hashed by
crc32 into a fixed number of buckets. Nothing is pretrained and nothing is downloaded; two texts
with the same bag are the same to the model. A state's text should name its admissible commands:
without them, a quarter of the observations of a text game stand for more than one state.
An ``Encoder`` can read the states instead, and a caller may give a text features of its own.
"""

from __future__ import annotations

import itertools
import re
import zlib
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

BUCKETS = 16_384
_WORDS = re.compile(r"[a-z0-9']+|[^\sa-z0-9']")
_NOTHING = np.zeros(1, np.int64)

Vectors = NDArray[np.float32]


class Bags(NamedTuple):
    """Texts as ``torch.nn.EmbeddingBag`` takes them: flat bucket ids and where each text begins.

    With ``places`` [N], texts that have the same buckets share a bag, and this is each text's bag.
    """

    ids: torch.Tensor
    offsets: torch.Tensor
    places: torch.Tensor | None = None

    def to(self, device: torch.device) -> Bags:
        """Return the same bags on ``device``."""
        places = None if self.places is None else self.places.to(device)
        return Bags(self.ids.to(device), self.offsets.to(device), places)

    def spread(self, rows: torch.Tensor) -> torch.Tensor:
        """Return a row for each text, given one for each bag."""
        return rows if self.places is None else rows.index_select(0, self.places)


def features(text: str, buckets: int = BUCKETS) -> NDArray[np.int64]:
    """Return the bucket of every word and of every pair of neighbouring words: [N], N at least 1.

    Words are lower case; every other visible sign is a word of its own. A text without words is
    bucket 0.
    """
    words = _WORDS.findall(text.lower())
    if not words:
        return _NOTHING
    pairs = map(" ".join, itertools.pairwise(words))
    hashed = [zlib.crc32(gram.encode()) % buckets for gram in (*words, *pairs)]
    return np.array(hashed, np.int64)


@lru_cache(2**14)
def _hash_all(names: tuple[str, ...], buckets: int) -> tuple[int, ...]:
    return tuple(zlib.crc32(name.encode(errors="replace")) % buckets for name in names)


def make_bags(rows: Sequence[NDArray[np.int64]]) -> Bags:
    """Return the bags of texts, given the buckets of each."""
    sizes = np.fromiter(map(len, rows), np.int64, len(rows))
    ids = np.concatenate(rows) if rows else np.zeros(0, np.int64)
    return Bags(torch.from_numpy(ids), torch.from_numpy(np.cumsum(sizes) - sizes))


def state_text(observation: str, commands: Iterable[str]) -> str:
    """Return what the model reads of a state: the observation, then its admissible commands."""
    return f"{observation}\nCommands: {'; '.join(commands)}"


class PooledStates(NamedTuple):
    """A language model's hidden states in a state with A commands.

    prompt: [H] at the prompt's end. commands: [A, B, H], B pools of each command's tokens.
    confidence: [A, C] numbers that say how sure the model was of each.
    """

    prompt: Vectors
    commands: Vectors
    confidence: Vectors


class StateText(NamedTuple):
    """A state as an encoder gets it.

    text: the observation and the admissible commands, after any instruction, room and score.
    hashes: further features that tell states of equal text apart, as words without a meaning.
    with_hashes: both in one string, by which the state is numbered.
    hidden: with `reader=hidden`, what the language model has computed; None if it was not asked.
    progress: beside that, the turns and the repeated commands so far, as shares of `max_turns`.
    """

    text: str
    hashes: tuple[str, ...]
    with_hashes: str
    hidden: PooledStates | None = None
    progress: tuple[float, float] = (0.0, 0.0)


class Encoder:
    """Turns states and commands into fixed vectors of ``width`` numbers.

    To use your own, write a subclass, and name that as `reader=path/file.py:Name`.

    Attributes:
        reads_batches: a state is read when its vector is first needed, with all others that wait.
    """

    width: int
    reads_batches = False

    def read_ahead(self, states: Sequence[StateText], commands: Sequence[str]) -> None:
        """Prepare for the states and commands of a turn, which are asked for root by root."""

    def encode_states(self, states: Sequence[StateText]) -> Vectors:
        """Return the vectors [N, width] of N states."""
        raise NotImplementedError

    def encode_commands(self, state: StateText, commands: Sequence[str]) -> Vectors:
        """Return the vectors [A, width] of a state's commands, for the advantage head.

        By default each is read as a state. An encoder that reads them in the context of ``state``
        returns [A, B, any width], with B vectors for each.
        """
        return self.encode_states([StateText(command, (), command) for command in commands])


class Texts:
    """Numbers strings in the order in which they come, and keeps their features.

    Ids change only in ``keep_only``, so segments and caches can hold them in place of strings.

    Args:
        encoder: reads each distinct state once, in place of its n-grams.
        distinct: each n-gram of a text counts once.
    """

    def __init__(
        self,
        buckets: int = BUCKETS,
        encoder: Encoder | None = None,
        *,
        distinct: bool = False,
    ) -> None:
        self._buckets, self.encoder, self._distinct = buckets, encoder, distinct
        self._vectors: dict[int, torch.Tensor] = {}
        self._unread: dict[int, StateText] = {}
        self._ids: dict[tuple[str, tuple[int, ...]], int] = {}
        self._strings: list[str] = []
        self._features: list[NDArray[np.int64]] = []
        # Of each text, the first that was given the same buckets.
        self._alike: list[int] = []
        self._first_with: dict[tuple[int, ...], int] = {}

    def __len__(self) -> int:
        """Return how many distinct strings there are."""
        return len(self._strings)

    def blank(self) -> Texts:
        """Return texts that are read in the same way, with none numbered yet."""
        return type(self)(self._buckets, self.encoder, distinct=self._distinct)

    def intern(self, text: str, buckets: tuple[int, ...] = ()) -> int:
        """Return the string's number, a new one if it was never seen.

        With ``buckets`` the model reads these in place of the n-grams, and the same string has
        another number for other buckets.
        """
        known = self._ids.get((text, buckets))
        if known is None:
            known = self._ids[text, buckets] = len(self._strings)
            self._strings.append(text)
            first = self._first_with.setdefault(buckets, known) if buckets else known
            self._alike.append(first)
            if first != known:
                self._features.append(self._features[first])
            elif buckets:
                self._features.append(np.array(buckets, np.int64))
            else:
                grams = features(text, self._buckets)
                self._features.append(np.unique(grams) if self._distinct else grams)
        return known

    def intern_state(self, state: StateText) -> int:
        """Return a state's number; the encoder reads a new one."""
        number = self.intern(state.with_hashes)
        self._encode(number, state)
        return number

    @property
    def vectors(self) -> dict[int, torch.Tensor]:
        """The encoder's vectors of all interned states, by number."""
        if self.encoder is not None and (unread := self._unread.copy()):  # a thread may add more
            vectors = self.encoder.encode_states(list(unread.values()))
            for number, vector in zip(unread, vectors, strict=True):
                self._vectors[number] = torch.tensor(vector, dtype=torch.float32)
                self._unread.pop(number, None)
        return self._vectors

    def _encode(self, number: int, state: StateText) -> None:
        if self.encoder is None or number in self._vectors:
            return
        if self.encoder.reads_batches:
            self._unread.setdefault(number, state)
        else:
            [vector] = self.encoder.encode_states([state])
            self._vectors[number] = torch.tensor(vector, dtype=torch.float32)

    def hash(self, names: tuple[str, ...]) -> tuple[int, ...]:
        """Return the bucket of each named feature."""
        return _hash_all(names, self._buckets)

    def given_buckets(self, count: int) -> dict[str, torch.Tensor]:
        """Return the buckets that the first ``count`` texts were interned with, as flat tensors."""
        given = [buckets for _, buckets in itertools.islice(self._ids, count)]
        ids = np.fromiter(itertools.chain.from_iterable(given), np.int32)
        sizes = np.fromiter(map(len, given), np.int32)
        return {"ids": torch.from_numpy(ids), "sizes": torch.from_numpy(sizes)}

    def restore(self, strings: Sequence[str], given: Mapping[str, torch.Tensor] | None) -> None:
        """Intern stored strings in order, with what ``given_buckets`` returned if they had any."""
        ids = iter(given["ids"].tolist() if given else ())
        sizes = given["sizes"].tolist() if given else [0] * len(strings)
        for text, size in zip(strings, sizes, strict=True):
            self.intern(text, tuple(itertools.islice(ids, size)))

    def keep_only(self, numbers: Iterable[int]) -> dict[int, int]:
        """Forget all other texts, and return the new number of each. None may have ``buckets``."""
        assert not self._first_with
        renumbered = {old: new for new, old in enumerate(sorted(set(numbers)))}
        self._strings = [self._strings[old] for old in renumbered]
        self._features = [self._features[old] for old in renumbered]
        self._ids = {(text, ()): number for number, text in enumerate(self._strings)}
        self._alike = list(renumbered.values())
        vectors = self.vectors
        self._vectors = {new: vectors[old] for old, new in renumbered.items() if old in vectors}
        return renumbered

    def string(self, number: int) -> str:
        """Return the string of that number."""
        return self._strings[number]

    def buckets(self, number: int) -> NDArray[np.int64]:
        """Return the buckets by which the model reads the text of that number."""
        return self._features[number]

    def strings(self) -> tuple[str, ...]:
        """Return all strings in order of their numbers, as ``restore`` takes them."""
        return tuple(self._strings)

    def states(self, numbers: Sequence[int]) -> Bags | torch.Tensor:
        """Return what the model reads of states: bags, or the frozen encoder's vectors [N, W]."""
        if self.encoder is None:
            return self.bags(numbers)
        for number in numbers:
            if number not in self._vectors:
                text = self._strings[number]
                self._encode(number, StateText(text, (), text))
        vectors = self.vectors
        return torch.stack([vectors[number] for number in numbers])

    def bags(self, numbers: Sequence[int] | NDArray[np.int64]) -> Bags:
        """Return the features of texts, one after another."""
        if not self._first_with:
            return make_bags([self._features[number] for number in numbers])
        alike = np.fromiter(map(self._alike.__getitem__, numbers), np.int64, len(numbers))
        distinct, places = np.unique(alike, return_inverse=True)
        bags = make_bags([self._features[number] for number in distinct.tolist()])
        return bags._replace(places=torch.from_numpy(places))
