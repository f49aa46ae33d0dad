"""Search: BM25 over memory-mapped arrays, ranked as Lucene 8 with Anserini's settings does.

score = sum over query terms of ln(1 + (N - df + .5) / (df + .5)) · tf / (tf + k1 (1 - b +
b · dl / avgdl)), with k1 0.9 and b 0.4, in 32-bit floats a term; dl passes through Lucene's
one-byte length code, a repeated query term counts as often as it stands there, and equal scores
are ordered by ASIN.

``IndexBuilder`` needs bounded memory but for the vocabulary: texts become (term, document, code)
triples, a run of them at a time is sorted and put aside, and the runs are merged by ranges of
terms. A code stands for a pair of term frequency and length class, so that a posting's share of the
score is one look-up in a small table, exact to the bit.

``SearchIndex`` takes terms by the most they can add (MaxScore, Turtle and Flood 1995): once no new
document can reach the best ``TOP``, only those already found are scored further. What is skipped
cannot be in the result, so the ranking is that of scoring every document.
"""

import bisect
import functools
import math
import mmap
import os
import threading
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from pz_envs.webshop.layout import Folder, FolderWriter
from pz_envs.webshop.terms import terms

TOP = 50
"""Products that a search returns at most."""

SMALL = 50_000
"""Documents up to which scoring them all is quicker than choosing."""

_CACHED_TERMS = 8192
# Mapped pages count as this process's memory until they are let go; the kernel keeps its copy.
_LET_GO_AFTER = 4 << 20
_PER_SEARCH = 1 << 18  # of the small arrays: ASINs, ranks, offsets, four records or more
_BLOCK = 1 << 16
# Doubles add 24-bit floats without rounding while their exponents lie this close together.
_EXACT_EXPONENTS = 29
_SLACK = 1e-5

_K1 = np.float32(0.9)
_B = np.float32(0.4)
_RUN_TOKENS = 2_000_000
_MERGE_POSTINGS = 4_000_000
_WORD = 4
_CHUNKS_KEPT = 500_000


class _Numbers(dict[object, int]):
    """Gives every new key the next number."""

    def __missing__(self, key: object) -> int:
        number = self[key] = len(self)
        return number


class _Chunks(dict[str, tuple[int, ...]]):
    """The term numbers of every piece of text between spaces, worked out when first met.

    No word reaches over a space, so a text's terms are those of its pieces.
    """

    def __init__(self, numbers: _Numbers) -> None:
        super().__init__()
        self._numbers = numbers

    def __missing__(self, chunk: str) -> tuple[int, ...]:
        if len(self) >= _CHUNKS_KEPT:
            self.clear()
        self[chunk] = numbers = tuple(self._numbers[term] for term in terms(chunk))
        return numbers


class IndexBuilder:
    """Collects texts, then writes the index files.

    Documents are numbered in the order of ``add``. The files: ``terms`` (sorted, joined),
    ``term_offsets`` into it, ``term_numbers`` (sorted place to number), ``posting_offsets`` by
    number, ``documents`` and ``codes`` of all postings, ``shares`` by code, ``peaks`` (the
    largest share of each term, by number).
    """

    def __init__(self, writer: FolderWriter) -> None:
        self._writer = writer
        self._file = writer.open_scratch()  # goes with this object
        self._runs: list[tuple[int, int]] = []
        self._terms = _Numbers()
        self._chunks = _Chunks(self._terms)
        self._codes = _Numbers()
        self._tokens = array("I")
        self._lengths = array("I")
        self._documents = 0
        self._filled = 0
        self._total = 0

    def add(self, text: str) -> None:
        """Take up the next document."""
        numbers_of = self._chunks
        numbers = [number for chunk in text.split(" ") for number in numbers_of[chunk]]
        self._tokens.extend(numbers)
        self._lengths.append(len(numbers))
        self._filled += bool(numbers)
        self._total += len(numbers)
        if len(self._tokens) >= _RUN_TOKENS:
            self._flush()

    def finish(self) -> int:
        """Merge the runs and write the files; return the number of documents with any term."""
        self._flush()
        average = np.float32(self._total / max(1, self._filled))
        pairs = np.array(list(self._codes), dtype=np.int64).reshape(-1, 2)
        shares = _shares(pairs, average)
        self._write_terms()
        self._write_postings(shares)
        self._writer.save("shares", shares)
        return self._filled

    def _flush(self) -> None:
        """Sort the collected tokens by term and document, count them, put the run aside."""
        if not self._lengths:
            return
        lengths = np.frombuffer(self._lengths, dtype=np.uint32).astype(np.int64)
        keys = np.frombuffer(self._tokens, dtype=np.uint32).astype(np.uint64) << np.uint64(32)
        keys |= np.repeat(np.arange(len(lengths), dtype=np.uint64), lengths)
        keys, counts = np.unique(keys, return_counts=True)
        local = (keys & np.uint64(0xFFFFFFFF)).astype(np.int64)
        coded = np.array([decoded_length(length) for length in lengths.tolist()], dtype=np.int64)
        pairs, inverse = np.unique((counts << 32) | coded[local], return_inverse=True)
        numbered = [self._codes[(pair >> 32, pair & 0xFFFFFFFF)] for pair in pairs.tolist()]
        codes = np.array(numbered, dtype=np.uint32)[inverse]
        self._runs.append((self._file.tell(), len(keys)))
        for part in ((keys >> np.uint64(32)), local + self._documents, codes):
            self._file.write(part.astype(np.uint32).tobytes())
        self._documents += len(lengths)
        self._tokens = array("I")
        self._lengths = array("I")

    def _write_terms(self) -> None:
        encoded = [str(term).encode("utf-8", "surrogatepass") for term in self._terms]
        order = sorted(range(len(encoded)), key=encoded.__getitem__)
        with open(self._writer.add("terms", np.uint8), "wb") as file:
            file.writelines(encoded[number] for number in order)
        sizes = [len(encoded[number]) for number in order]
        self._writer.save("term_offsets", np.cumsum([0, *sizes], dtype=np.int64))
        self._writer.save("term_numbers", np.array(order, dtype=np.uint32))

    def _write_postings(self, shares: NDArray[np.float32]) -> None:
        self._file.flush()
        frequencies = np.zeros(len(self._terms), dtype=np.int64)
        for start, count in self._runs:
            frequencies += np.bincount(self._read(start, count), minlength=len(frequencies))
        offsets = np.concatenate(([0], np.cumsum(frequencies)))
        self._writer.save("posting_offsets", offsets.astype(np.int64))
        wide = len(shares) > np.iinfo(np.uint16).max
        code_type = np.uint32 if wide else np.uint16
        peaks = np.zeros(len(frequencies), dtype=np.float32)
        with (
            open(self._writer.add("documents", np.uint32), "wb") as documents_file,
            open(self._writer.add("codes", code_type), "wb") as codes_file,
        ):
            for first, last in _term_ranges(offsets):
                documents, codes = self._merge_runs(first, last)
                documents_file.write(documents.tobytes())
                codes_file.write(codes.astype(code_type).tobytes())
                starts = offsets[first:last] - offsets[first]
                peaks[first:last] = np.maximum.reduceat(shares[codes], starts)
        self._writer.save("peaks", peaks)

    def _merge_runs(self, first: int, last: int) -> tuple[NDArray[np.uint32], NDArray[np.uint32]]:
        """Return the documents and codes of the terms ``first`` to ``last``, in order."""
        parts = []
        for start, count in self._runs:
            low, high = (self._bisect(start, count, term) for term in (first, last))
            columns = [
                self._read(start + column * count * _WORD + low * _WORD, high - low)
                for column in range(3)
            ]
            parts.append(np.stack(columns))
        joined = np.concatenate(parts, axis=1)
        # Runs hold ascending documents, so a stable sort by term keeps each term's in order.
        order = np.argsort(joined[0], kind="stable")
        return joined[1][order], joined[2][order]

    def _bisect(self, start: int, count: int, term: int) -> int:
        """Return how many postings of a run stand before those of ``term``."""
        return bisect.bisect_left(
            range(count), term, key=lambda index: self._read(start + index * _WORD, 1)[0]
        )

    def _read(self, start: int, count: int) -> NDArray[np.uint32]:
        data = os.pread(self._file.fileno(), count * _WORD, start)
        return np.frombuffer(data, dtype=np.uint32)


@dataclass(frozen=True, slots=True)
class _Term:
    """A query term's postings ``[start, end)``, its factor, and the most it adds to a score."""

    start: int
    end: int
    factor: np.float32
    most: float


class SearchIndex:
    """A search over the index files of a shop folder.

    Args:
        folder: the shop.
        ranks: ``[N]`` place of each document's ASIN in ASIN order, for equal scores.
    """

    def __init__(self, folder: Folder, ranks: NDArray[np.uint32]) -> None:
        self._ranks = ranks
        self._filled = int(folder.facts["filled"])
        self._folder = folder
        self._terms = folder.view("terms")
        self._term_offsets = folder.array("term_offsets")
        self._numbers = folder.array("term_numbers")
        self._offsets = folder.array("posting_offsets")
        self._peaks = folder.array("peaks")
        self._shares = np.frombuffer(folder.bytes("shares"), dtype=np.float32)
        self._documents = folder.array("documents")
        self._codes = folder.array("codes")
        self._read = 0
        self._scores = np.zeros(len(ranks), dtype=np.float64)
        self._lock = threading.Lock()
        self._number = functools.lru_cache(maxsize=_CACHED_TERMS)(self._find)

    def search(self, query: str) -> NDArray[np.int64]:
        """Return the best documents' numbers, best first; none when no word is known."""
        counts = Counter(terms(query)).items()
        numbers = [(self._number(term), count) for term, count in counts]
        wanted = [self._term(number, count) for number, count in numbers if number is not None]
        if not wanted:
            return np.empty(0, dtype=np.int64)
        with self._lock:
            self._count_read(_PER_SEARCH)
            documents = self._candidates(wanted)
            best = self._best(documents) if len(documents) > TOP else documents
            single = self._scores[best].astype(np.float32)
            self._clear(documents, [])
        order = np.lexsort((self._ranks[best], -single))
        return best[order].astype(np.int64)

    def _best(self, documents: NDArray[np.uint32]) -> NDArray[np.uint32]:
        """Return the best ``TOP`` documents in any order; of equal ones those of lowest rank."""
        least = np.float32(self._least(documents))
        above, equal = [], []
        for block in _blocks(documents):
            single = self._scores[block].astype(np.float32)
            above.append(block[single > least])
            equal.append(block[single == least])
        better, tied = np.concatenate(above), np.concatenate(equal)
        places = TOP - len(better)
        if len(tied) > places:
            tied = tied[np.argpartition(self._ranks[tied], places - 1)[:places]]
        return np.concatenate((better, tied))

    def _candidates(self, wanted: list[_Term]) -> NDArray[np.uint32]:
        """Score documents into ``_scores``; return those that can be among the best ``TOP``.

        Every other score is 0 again.
        """
        if len(self._scores) <= SMALL:
            for term in wanted:
                added = self._shares[self._codes[term.start : term.end]] * term.factor
                self._scores[self._documents[term.start : term.end]] += added
            return np.flatnonzero(self._scores).astype(np.uint32)
        prunable = self._sums_are_exact(wanted)
        if prunable:
            wanted = sorted(wanted, key=lambda term: -term.most)
        rest = total = sum(term.most for term in wanted)
        documents = np.empty(0, dtype=np.uint32)
        least = 0.0
        for term in wanted:
            if prunable and not len(documents):
                least = self._least_of(term)
            elif prunable and rest < total - rest and len(documents) >= TOP:
                # No score is above what the terms so far add at most, so mostly it needs no look.
                least = max(least, self._least(documents))
            enough = least * (1 - _SLACK)
            if rest < enough:
                documents = self._drop_below(documents, enough - rest)
                self._add_to(documents, term)
            else:
                documents = self._add_all(documents, term, enough - (rest - term.most))
            rest -= term.most
        return documents

    def _add_all(
        self, documents: NDArray[np.uint32], term: _Term, floor: float
    ) -> NDArray[np.uint32]:
        """Add a term to all its documents, but to new ones only where it adds ``floor`` or more.

        Returns the documents found before and the new ones.
        """
        parts = [documents]
        for start, end in self._pieces(term):
            holders = self._documents[start:end]
            added = self._shares[self._codes[start:end]] * term.factor
            if not len(documents) and floor > 0:
                holders, added = holders[added >= floor], added[added >= floor]
            indices = holders.astype(np.intp)
            before = self._scores[indices]
            fresh = before == 0.0
            if len(documents) and floor > 0:
                added[fresh & (added < floor)] = 0.0
                fresh &= added > 0.0
            self._scores[indices] = before + added
            parts.append(holders[fresh])
        return np.concatenate(parts)

    def _pieces(self, term: _Term) -> Iterator[tuple[int, int]]:
        for start in range(term.start, term.end, _BLOCK):
            end = min(start + _BLOCK, term.end)
            yield start, end
            self._count_read((end - start) * 6)

    def _least_of(self, term: _Term) -> float:
        """Return the ``TOP``-th most that a term adds, 0 where it has fewer documents."""
        pieces = (
            self._shares[self._codes[start:end]] * term.factor for start, end in self._pieces(term)
        )
        return _top(pieces)

    def _add_to(self, documents: NDArray[np.uint32], term: _Term) -> None:
        """Add a term to those of ``documents`` that hold it."""
        holders = self._documents[term.start : term.end]
        for block in _blocks(documents):
            indices = np.searchsorted(holders, block)
            indices[indices == len(holders)] = 0
            held = holders[indices] == block
            codes = self._codes[term.start + indices[held]]
            self._scores[block[held]] += self._shares[codes] * term.factor
            self._count_read(min(holders.nbytes, len(block) * mmap.PAGESIZE))

    def _least(self, documents: NDArray[np.uint32]) -> float:
        """Return the ``TOP``-th best score so far."""
        return _top(self._scores[block] for block in _blocks(documents))

    def _drop_below(self, documents: NDArray[np.uint32], least: float) -> NDArray[np.uint32]:
        """Drop documents, and their scores, below ``least``."""
        kept = [block[self._scores[block] >= least] for block in _blocks(documents)]
        self._clear(documents, kept)
        return np.concatenate(kept)

    def _clear(self, documents: NDArray[np.uint32], kept: list[NDArray[np.uint32]]) -> None:
        """Set the scores of ``documents`` to 0, but for those ``kept``."""
        saved = [self._scores[block] for block in kept]
        if len(documents) > len(self._scores) // 8:
            self._scores.fill(0.0)
        else:
            self._scores[documents] = 0.0
        for block, scores in zip(kept, saved, strict=True):
            self._scores[block] = scores

    def _sums_are_exact(self, wanted: list[_Term]) -> bool:
        """Return whether a score is the same in whichever order its terms are added."""
        largest = max(term.most for term in wanted)
        smallest = min(float(self._shares.min() * term.factor) for term in wanted)
        spread = math.frexp(largest)[1] - math.frexp(smallest)[1]
        return smallest > 0 and spread + len(wanted).bit_length() <= _EXACT_EXPONENTS

    def _term(self, number: int, count: int) -> _Term:
        """Return a term that stands ``count`` times in the query."""
        start, end = int(self._offsets[number]), int(self._offsets[number + 1])
        frequency = end - start
        weight = np.float32(np.log(1 + (self._filled - frequency + 0.5) / (frequency + 0.5)))
        factor = weight * np.float32(count)
        return _Term(start, end, factor, float(self._peaks[number] * factor))

    def _find(self, term: str) -> int | None:
        """Return a term's number by bisection of the sorted terms."""
        wanted = term.encode("utf-8", "surrogatepass")
        text, offsets = self._terms, self._term_offsets

        def term_at(index: int) -> bytes:
            return text[offsets[index] : offsets[index + 1]]

        index = bisect.bisect_left(range(len(self._numbers)), wanted, key=term_at)
        if index < len(self._numbers) and term_at(index) == wanted:
            return int(self._numbers[index])
        return None

    def _count_read(self, size: int) -> None:
        self._read += size
        if self._read >= _LET_GO_AFTER:
            self._read = 0
            self._folder.let_go()


def decoded_length(length: int) -> int:
    """Return ``length`` as Lucene's one-byte code keeps it: exact below 40, then 4 leading bits."""
    if length < 24:
        return length
    rest = length - 24
    bits = rest.bit_length()
    return 24 + (rest if bits < 4 else rest >> (bits - 4) << (bits - 4))


def _shares(pairs: NDArray[np.int64], average: np.float32) -> NDArray[np.float32]:
    """Return tf / (tf + k1 (1 - b + b · dl / avgdl)) for rows of tf and dl."""
    one = np.float32(1)
    coded = pairs[:, 1].astype(np.float32)
    norms = (_K1 * ((one - _B) + _B * coded / average)).astype(np.float32)
    frequency = pairs[:, 0].astype(np.float64)
    return np.asarray(frequency / (frequency + norms), dtype=np.float32)


def _term_ranges(offsets: NDArray[np.int64]) -> Iterator[tuple[int, int]]:
    """Yield ranges of terms with about ``_MERGE_POSTINGS`` postings each, at least one term."""
    first, terms_in_all = 0, len(offsets) - 1
    while first < terms_in_all:
        last = int(np.searchsorted(offsets, offsets[first] + _MERGE_POSTINGS, side="right")) - 1
        last = min(max(last, first + 1), terms_in_all)
        yield first, last
        first = last


def _blocks(documents: NDArray[np.uint32]) -> Iterator[NDArray[np.uint32]]:
    """Yield pieces small enough that what is computed of them stays small, too."""
    for start in range(0, max(1, len(documents)), _BLOCK):
        yield documents[start : start + _BLOCK]


def _top(pieces: Iterable[NDArray[Any]]) -> float:
    """Return the ``TOP``-th largest value of all pieces, 0 where there are fewer."""
    best = np.empty(0)
    least = 0.0
    for piece in pieces:
        better = piece[piece > least] if least else piece
        if len(better):
            best = np.concatenate((best, better))
        if len(best) > TOP:
            best = np.partition(best, len(best) - TOP)[len(best) - TOP :]
        if len(best) == TOP:
            least = float(best.min())
    return least
