"""A shop on disk: products, search and what goals need, memory-mapped and shared by all processes.

``build_shop`` writes a shop folder from a stream of products as they come, each a zlib blob with a
common dictionary made of the first few; memory holds the vocabulary, the ASINs and a few numbers a
product. ``Shop`` reads it: a process holds a few thousand products and queries at most, the rest
stays on disk, in the kernel's cache.
"""

import bisect
import functools
import hashlib
import itertools
import os
import shlex
import zlib
from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import get_args

import numpy as np
from numpy.typing import NDArray

from pz_envs._arguments import check_choice
from pz_envs._caching import build_once
from pz_envs.datasets import cache_dir
from pz_envs.errors import DataError
from pz_envs.webshop.goals import GoalFacts, GoalKind, Goals, write_goals
from pz_envs.webshop.layout import Folder, create_folder, is_folder, open_folder
from pz_envs.webshop.products import Product, pack_product, unpack_product
from pz_envs.webshop.search import IndexBuilder, SearchIndex

_DICTIONARY_PRODUCTS = 64
_DICTIONARY_BYTES = 32_768
_LEVEL = 1
_REPORT_EVERY = 500
_CACHED_QUERIES = 1024
_CACHED_PRODUCTS = 1024
_LONGEST_CACHED = 500


def build_shop(
    products: Iterable[Product],
    target: Path,
    *,
    name: str,
    nouns: str,
    searched: Callable[[int], Iterable[Product]] = lambda size: (),
    on_progress: Callable[[int], None] = lambda done: None,
) -> None:
    """Write the shop folder ``target``; an error or an interrupt leaves nothing behind.

    Args:
        products: in load order, no ASIN twice.
        target: the folder to make.
        name: the shop's name in task ids.
        nouns: where the nouns of titles came from: ``"given"`` or ``"lexicon"``.
        searched: called with the number of products; gives more that are in the search index and
            not in the shop. They are never shown, and take places among the results.
        on_progress: called with the number of products done, now and then and at the end.

    Raises:
        DataError: there are no products.
        InfraError: ``target`` cannot be written.
    """
    stream = iter(products)
    with create_folder(target) as writer:
        first = list(itertools.islice(stream, _DICTIONARY_PRODUCTS))
        if not first:
            raise DataError(f"the shop `{name}` holds no products")
        dictionary = b"".join(map(pack_product, first))[-_DICTIONARY_BYTES:]
        writer.save("dictionary", np.frombuffer(dictionary, dtype=np.uint8))
        # Copying a compressor that has its dictionary costs half of giving it to a new one.
        primed = zlib.compressobj(_LEVEL, zdict=dictionary)
        offsets = array("q", [0])
        asins: list[bytes] = []
        digest = hashlib.blake2b(digest_size=8)
        index, goals = IndexBuilder(writer), GoalFacts()
        with open(writer.add("products", np.uint8), "wb") as file:
            for product in itertools.chain(first, stream):
                data = pack_product(product)
                digest.update(data)
                packer = primed.copy()
                blob = packer.compress(data) + packer.flush()
                file.write(blob)
                offsets.append(offsets[-1] + len(blob))
                asins.append(_encode(product.asin))
                goals.add(product)
                index.add(product.indexed_text())
                if len(asins) % _REPORT_EVERY == 0:
                    on_progress(len(asins))
        others = []
        for product in searched(len(asins)):
            others.append(_encode(product.asin))
            index.add(product.indexed_text())
        shown, indexed = np.array(asins), np.array(asins + others)
        ranks = np.empty(len(indexed), dtype=np.uint32)
        ranks[np.argsort(indexed, kind="stable")] = np.arange(len(indexed), dtype=np.uint32)
        writer.save("product_offsets", np.array(offsets, dtype=np.int64))
        writer.save("asins", shown)
        writer.save("asin_order", np.argsort(shown, kind="stable").astype(np.uint32))
        writer.save("asin_ranks", ranks)
        goals.finish(writer)
        writer.finish(
            {
                "name": name,
                "nouns": nouns,
                "products": len(asins),
                "filled": index.finish(),
                "fingerprint": digest.hexdigest(),
            }
        )
        on_progress(len(asins))


class Products(Mapping[str, Product]):
    """The products of a shop by ASIN, in load order, read when asked for."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._dictionary = folder.bytes("dictionary")
        self._offsets = folder.array("product_offsets")
        self._asins = folder.array("asins")
        self._order = folder.array("asin_order")
        self._file = open(folder.path / "products", "rb")  # noqa: SIM115  (lives as long as this)
        self.at = functools.lru_cache(maxsize=_CACHED_PRODUCTS)(self._read)
        """The product of a number in load order."""
        self.number = functools.lru_cache(maxsize=_CACHED_PRODUCTS)(self._find)
        """The number of an ASIN; KeyError where there is none."""

    def __len__(self) -> int:
        return len(self._asins)

    def __iter__(self) -> Iterator[str]:
        return iter(self.asins(slice(None)))

    def __getitem__(self, asin: str) -> Product:
        return self.at(self.number(asin))

    def asins(self, numbers: NDArray[np.int64] | slice) -> tuple[str, ...]:
        """Return the ASINs of numbers in load order."""
        return tuple(
            asin.decode("utf-8", "surrogatepass") for asin in self._asins[numbers].tolist()
        )

    def _find(self, asin: str) -> int:
        wanted = _encode(asin)
        index = bisect.bisect_left(self._order, wanted, key=self._asins.__getitem__)
        if index < len(self) and self._asins[self._order[index]] == wanted:
            return int(self._order[index])
        raise KeyError(asin)

    def _read(self, number: int) -> Product:
        start, end = int(self._offsets[number]), int(self._offsets[number + 1])
        try:
            blob = os.pread(self._file.fileno(), end - start, start)
            return unpack_product(zlib.decompressobj(zdict=self._dictionary).decompress(blob))
        except (zlib.error, ValueError, TypeError) as error:
            raise self._folder.damaged("products", f"product {number}: {error}") from error


class Shop:
    """Products and the search over them.

    ``nouns`` says where the nouns of titles came from: ``"given"`` by the data or the
    ``"lexicon"`` of closed word classes. ``fingerprint`` is a hash of all products.
    """

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self.name = str(folder.facts["name"])
        self.nouns = str(folder.facts["nouns"])
        self.fingerprint = str(folder.facts["fingerprint"])
        self.products = Products(folder)
        self.goals = functools.cache(self._open_goals)
        """The shuffled goals of a kind and a price seed; drawn once, then read from disk."""
        self._index = SearchIndex(folder, folder.array("asin_ranks"))
        self._cached_search = functools.lru_cache(maxsize=_CACHED_QUERIES)(self._search)

    def search(self, query: str) -> tuple[str, ...]:
        """Return at most 50 ASINs, best first; queries of usual length are remembered."""
        if len(query) > _LONGEST_CACHED:
            return self._search(query)
        return self._cached_search(query)

    def _open_goals(self, kind: GoalKind, price_seed: int) -> Goals:
        check_choice("goals", kind, get_args(GoalKind))
        path = shop_cache() / "goals" / f"{self.fingerprint}-{kind}-{price_seed}"
        build_once(path, is_folder, functools.partial(write_goals, self._folder, kind, price_seed))
        folder = open_folder(path, deletion_advice(path))
        return Goals(folder, kind, self.products.at, self._folder.array("weights"))

    def _search(self, query: str) -> tuple[str, ...]:
        numbers = self._index.search(query)
        return self.products.asins(numbers[numbers < len(self.products)])


def shop_cache() -> Path:
    """Return the folder of the shops and goals that pz makes itself."""
    return cache_dir() / "webshop"


def deletion_advice(path: Path) -> str:
    """Return what to do with a damaged folder in the cache, a sentence."""
    return f"It is remade when it is gone: rm -r {shlex.quote(str(path))}"


def _encode(asin: str) -> bytes:
    return asin.encode("utf-8", "surrogatepass")
