"""Goals and rewards: what an episode asks for, and what a purchase is worth.

Human goals come one an annotation, synthetic ones one a combination of a product's options. A
price bound is drawn for each, then all are shuffled with seed 233, so a goal's index is the same
everywhere and the published splits are ranges of it. The random draws use one ``random.Random`` in
the original's call order: first a purchase price for every product whose price is a range, then
the bounds. Goals are numbers on disk (16 bytes each); one is made when it is asked for.

The reward is that of Yao et al. 2022, section 3: (attribute hits + option hits + [price within
bound]) / (attributes + options + 1), times r_type in {0, 0.1, 0.5, 1}. The string comparison is
thefuzz 0.19's ``token_set_ratio`` over difflib, whose threshold decides; colours are normalised
first by the original's list, substring by substring (so titanium is tan). Its oddities are kept.
"""

import bisect
import functools
import math
import random
import re
import zlib
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from pathlib import Path
from typing import Any, Literal, get_args

import numpy as np
from numpy.typing import NDArray

from pz_envs._arguments import check_choice
from pz_envs.errors import ConfigError
from pz_envs.webshop.layout import Folder, FolderWriter, create_folder
from pz_envs.webshop.products import Product

GoalKind = Literal["human", "synthetic"]
Split = Literal[
    "train", "eval", "test", "all", "fork_train", "fork_test", "product_train", "product_test"
]

_NO_INSTRUCTION = -1  # the count of synthetic goals where there is no machine-made instruction
_SHUFFLE_SEED = 233
_LET_GO_EVERY = 64
_BOUNDS = tuple(10.0 * tens for tens in range(1, 100))
NO_BOUND = 1_000_000.0
"""The price bound, in dollars, of a goal that says nothing about the price."""

_OFFICIAL_TEST, _OFFICIAL_EVAL = 500, 1500
_FEWEST_FOR_OFFICIAL = 3000
_FORK_TRAIN, _FORK_TEST = 4096, 4196


@dataclass(frozen=True, slots=True)
class Goal:
    """What to buy: ``product``, or another one with its ``attributes`` and ``options``.

    ``options`` are values (human goals) or a mapping of names to values (synthetic ones).
    ``price_upper`` is in dollars. ``weight`` is for the original's draw.
    """

    product: Product
    instruction_text: str
    attributes: tuple[str, ...]
    price_upper: float
    options: tuple[str, ...] | Mapping[str, str]
    weight: float = 1.0


class Goals:
    """All goals of one kind in one shop, shuffled.

    Args:
        folder: where ``write_goals`` wrote them.
        kind: their kind.
        products: the shop's products by load order.
        weights: ``[N]`` weight of a product's synthetic goals.
    """

    def __init__(
        self,
        folder: Folder,
        kind: GoalKind,
        products: Callable[[int], Product],
        weights: NDArray[np.float64],
    ) -> None:
        self._folder = folder
        self._made = 0
        self._kind = kind
        self._products = products
        self._weights = weights
        self._owners = folder.array("owners")
        self._variants = folder.array("variants")
        self._bounds = folder.array("bounds")
        self.prices: NDArray[np.float64] = folder.array("prices")
        """``[N]`` purchase price of each product, in dollars."""

    def __len__(self) -> int:
        return len(self._owners)

    def __getitem__(self, index: int) -> Goal:
        self._made += 1
        if self._made % _LET_GO_EVERY == 0:
            self._folder.let_go()
        owner, variant = int(self._owners[index]), int(self._variants[index])
        product, bound = self._products(owner), float(self._bounds[index])
        if self._kind == "human":
            return _human_goal(product, variant, bound)
        return _synthetic_goal(product, variant, bound, float(self._weights[owner]))

    def in_split(self, split: Split) -> Sequence[int]:
        """Return the goal indices of a split, rising.

        ``product_test`` has one goal of each held-out product, and ``product_train`` every goal of
        the other products. A CRC-32 of a product's instruction that is divisible by 3 holds it out,
        so products that are asked for in the same words stay together. The other splits are those
        of ``split_range``.

        Raises:
            ConfigError: no such split, or no goals in it.
        """
        if split not in ("product_train", "product_test"):
            return split_range(split, len(self))
        numbers, first = np.unique(self._owners, return_index=True)
        held_out = np.array([self._is_held_out(number) for number in numbers.tolist()], dtype=bool)
        if split == "product_test":
            chosen = np.sort(first[held_out])
        else:
            chosen = np.flatnonzero(~np.isin(self._owners, numbers[held_out]))
        if not chosen.size:
            raise _no_goals(split, len(self))
        indices: list[int] = chosen.tolist()
        return indices

    def _is_held_out(self, number: int) -> bool:
        product = self._products(number)
        return zlib.crc32((product.instruction or product.asin).encode()) % 3 == 0

    def weights(self, chosen: Sequence[int]) -> NDArray[np.float64]:
        """Return the weights of the goals ``chosen``, for the original's draw."""
        if self._kind == "human":
            return np.ones(len(chosen))
        return np.asarray(self._weights[self._owners[np.asarray(chosen)]])


def _human_goal(product: Product, variant: int, bound: float) -> Goal:
    annotation = [note for note in product.annotations if note.attributes][variant]
    text = annotation.instruction.strip(".") + _price_clause(bound)
    return Goal(product, text, annotation.attributes, bound, annotation.options)


def _synthetic_goal(product: Product, variant: int, bound: float, weight: float) -> Goal:
    """Return the goal of the combination ``variant``; the last option's value changes fastest."""
    values = []
    names = sorted(product.options)
    for name in reversed(names):
        variant, index = divmod(variant, len(product.options[name]))
        values.append(product.options[name][index])
    options = dict(zip(names, reversed(values), strict=True))
    wish = ", and ".join(f"{name}: {value}" for name, value in options.items())
    text = f"{product.instruction}{' with ' + wish if wish else ''}{_price_clause(bound)}"
    return Goal(product, text, product.instruction_attributes, bound, options, weight)


def _price_clause(bound: float) -> str:
    return "" if bound == NO_BOUND else f", and price lower than {bound:.2f} dollars"


class GoalFacts:
    """Collects what goals need of every product of a shop: prices, how many goals, their weight.

    ``pricing`` ``[N, 2]`` in dollars, the second NaN where there is one price; ``human`` and
    ``synthetic`` ``[N]`` count goals; ``weights`` ``[N]`` is that of a synthetic goal.
    """

    def __init__(self) -> None:
        self._pricing = array("d")
        self._human = array("q")
        self._synthetic = array("q")
        self._attributes: list[tuple[int, ...]] = []
        self._numbers: dict[str, int] = {}
        self._counts: Counter[int] = Counter()

    def add(self, product: Product) -> None:
        """Take up the next product."""
        self._pricing.extend((*product.pricing, math.nan)[:2])
        self._human.append(sum(bool(note.attributes) for note in product.annotations))
        combinations = _NO_INSTRUCTION
        wanted: tuple[int, ...] = ()
        if product.instruction is not None and product.instruction_attributes:
            combinations = math.prod(len(values) for values in product.options.values())
            wanted = tuple(
                self._numbers.setdefault(attribute, len(self._numbers))
                for attribute in product.instruction_attributes
            )
            for attribute in wanted:
                self._counts[attribute] += combinations
        self._synthetic.append(combinations)
        self._attributes.append(wanted)

    def finish(self, writer: FolderWriter) -> None:
        """Write the files."""
        shares = {attribute: 1.0 / count for attribute, count in self._counts.items() if count}
        weights = [
            sum(shares[attribute] for attribute in wanted) / len(wanted) if goals > 0 else 0.0
            for wanted, goals in zip(self._attributes, self._synthetic, strict=True)
        ]
        writer.save("pricing", np.array(self._pricing, dtype=np.float64))
        writer.save("human", np.array(self._human, dtype=np.int64))
        writer.save("synthetic", np.array(self._synthetic, dtype=np.int64))
        writer.save("weights", np.array(weights, dtype=np.float64))


def write_goals(shop: Folder, kind: GoalKind, price_seed: int, target: Path) -> None:
    """Draw all prices and bounds, shuffle the goals, and write them to the folder ``target``.

    Files: ``prices`` by product; ``owners`` (product), ``variants`` (which of its annotations or
    combinations of options) and ``bounds`` (dollars) by goal.
    """
    rng = random.Random(price_seed)
    pricing = shop.array("pricing").reshape(-1, 2)
    prices = np.array(pricing[:, 0])
    for number in np.flatnonzero(~np.isnan(pricing[:, 1])).tolist():
        prices[number] = rng.uniform(*pricing[number].tolist())
    counts = shop.array(kind)
    # A human goal has a bound of its own, the synthetic goals of a product share one.
    draws = counts if kind == "human" else (counts != _NO_INSTRUCTION).astype(np.int64)
    drawn = (price_bound(price, rng) for price in np.repeat(prices, draws).tolist())
    bounds = np.fromiter(drawn, dtype=np.float64)
    if kind == "synthetic":
        bounds = np.repeat(bounds, counts[draws > 0])
    counts = np.maximum(counts, 0)
    owners = np.repeat(np.arange(len(counts), dtype=np.uint32), counts)
    starts = np.cumsum(counts) - counts
    variants = np.arange(len(owners), dtype=np.int64) - np.repeat(starts, counts)
    order = array("I", range(len(owners)))
    random.Random(_SHUFFLE_SEED).shuffle(order)
    shuffled = np.frombuffer(order, dtype=np.uint32)
    with create_folder(target) as writer:
        writer.save("prices", prices)
        writer.save("owners", owners[shuffled])
        writer.save("variants", variants[shuffled].astype(np.uint32))
        writer.save("bounds", bounds[shuffled])
        writer.finish({"kind": kind, "price_seed": price_seed})


def price_bound(price: float, rng: random.Random) -> float:
    """Return the most that a goal's product may cost, in dollars; ``NO_BOUND`` for no limit."""
    candidates = [bound for bound in _BOUNDS if bound > price][:4]
    return max(rng.sample(candidates, 2)) if len(candidates) > 1 else NO_BOUND


def split_range(split: Split, count: int) -> range:
    """Return the goal indices of a split that is a range, over ``count`` goals.

    The official ranges are test 0–499, eval 500–1499, train the rest. A shop with fewer than 3,000
    goals has the first tenth as test, the second as eval. ``fork_train`` (0–4095) and
    ``fork_test`` (4096–4195) are those of the published R3L runs.

    Raises:
        ConfigError: no such split, or no goals in it.
    """
    check_choice("split", split, get_args(Split))
    test, dev = _OFFICIAL_TEST, _OFFICIAL_EVAL
    if count < _FEWEST_FOR_OFFICIAL:
        test, dev = -(-count // 10), -(-count // 5)
    chosen = {
        "all": range(count),
        "test": range(test),
        "eval": range(test, dev),
        "train": range(dev, count),
        "fork_train": range(min(_FORK_TRAIN, count)),
        "fork_test": range(_FORK_TRAIN, min(_FORK_TEST, count)),
    }[split]
    if not chosen:
        raise _no_goals(split, count)
    return chosen


def _no_goals(split: Split, count: int) -> ConfigError:
    return ConfigError(
        f"split={split!r} is empty: this shop has {count} goals of that kind. "
        "Use split='all', other goals, or more products"
    )


def draw_like_original(sums: Sequence[float] | NDArray[np.float64], rng: random.Random) -> int:
    """Return an index as the original draws it: goal i with the weight of goal i - 1.

    Args:
        sums: running totals of the weights, the first that of goal 0. The original puts a 0 before
            them, which shifts every weight by one, so that goal 0 never comes.
        rng: where the draw comes from.
    """
    drawn = rng.uniform(0, float(sums[-1]))
    return min(bisect.bisect(sums, drawn) + 1, len(sums) - 1)


_COLOR_TEXT = """
alabaster apricot aqua ash asphalt azure banana beige black blue blush bordeaux bronze brown
burgundy camel camo caramel champagne charcoal cheetah chestnut chocolate christmas coffee
cognac copper coral cranberry cream crystal dark denim eggplant elephant espresso fuchsia gold
granite grape graphite grass gray green grey heather indigo ivory ivy khaki lavender lemon
leopard light lilac lime magenta maroon mauve merlot midnight mint mocha multicolor mushroom
mustard natural navy nude olive orange peach pewter pink plum purple rainbow red rose royal
rust sand sapphire seashell silver skull slate steel stone stonewash sunflower tan taupe teal
tiger turquoise violet walnut wheat white wine yellow
"""
_COLORS = _COLOR_TEXT.split()  # in the order in which they are looked for

MATCH_ABOVE = 85
"""A ``token_set_ratio`` above this is a match."""

_NOT_A_WORD = re.compile(r"\W")
_LATIN_1 = dict.fromkeys(range(128, 256))


@dataclass(frozen=True, slots=True)
class Verdict:
    """A purchase's reward in [0, 1] and the parts that the original reports."""

    reward: float
    parts: Mapping[str, Any]


def score_purchase(
    product: Product, goal: Goal, price: float, options: Mapping[str, str]
) -> Verdict:
    """Return the reward for buying ``product`` at ``price`` dollars with the chosen ``options``."""
    factor, matches = type_factor(product, goal.product)
    within = price <= goal.price_upper
    attribute_hits = count_attribute_hits(product, goal.attributes)
    wanted: Iterable[str | tuple[str, str]] = (
        goal.options.items() if isinstance(goal.options, Mapping) else goal.options
    )
    option_hits = count_option_hits(options.values(), wanted)
    total = len(goal.attributes) + len(goal.options) + 1
    parts = {
        "r_type": factor,
        "r_att": attribute_hits / len(goal.attributes),
        "w_att": len(goal.attributes) / total,
        **matches,
    }
    if goal.options:
        parts["r_option"] = option_hits / len(goal.options)
        parts["w_option"] = len(goal.options) / total
    parts["r_price"] = within
    parts["w_price"] = 1 / total
    return Verdict((attribute_hits + option_hits + within) / total * factor, parts)


def type_factor(product: Product, wanted: Product) -> tuple[float, dict[str, Any]]:
    """Return ``r_type`` and what it rests on: query, category path and nouns of the title."""
    query_match = product.query == wanted.query
    shared = _segments(product.product_category) & _segments(wanted.product_category)
    category_match = len(shared) >= 2
    common = set(product.nouns) & set(wanted.nouns)
    title_score = len(common) / len(wanted.nouns) if wanted.nouns else 0.2
    factor = 1.0 if query_match or category_match or title_score > 0.2 else 0.5
    if title_score < 0.1:
        factor = 0.1
    if title_score == 0.0:
        factor = 0.0
    matches = {"query_match": query_match, "category_match": category_match}
    return factor, {**matches, "title_score": title_score}


@functools.lru_cache(maxsize=4096)
def _segments(path: str) -> frozenset[str]:
    return frozenset(part.strip() for part in path.split("›"))


def count_attribute_hits(product: Product, wanted: Iterable[str]) -> int:
    """Return how many wanted attributes the product has, by its attributes or by its texts."""
    texts: tuple[str, ...] = ()
    hits = 0
    for attribute in wanted:
        if any(token_set_ratio(other, attribute) > MATCH_ABOVE for other in product.attributes):
            hits += 1
            continue
        if not texts:
            joined = " ".join(product.bullets)
            texts = (product.title.lower(), joined.lower(), product.description.lower())
        hits += any(attribute in text for text in texts)
    return hits


def count_option_hits(chosen: Iterable[str], wanted: Iterable[str | tuple[str, str]]) -> int:
    """Return how many wanted options some chosen one matches.

    A wanted option of a synthetic goal is a pair of name and value and is compared as the
    original compares it: by the pair's own text, unless one side of it is exactly a colour.
    """
    plain = [normalize_color(option) for option in chosen]
    return sum(
        any(token_set_ratio(option, str(wish)) > MATCH_ABOVE for option in plain)
        for wish in map(normalize_color, wanted)
    )


@functools.lru_cache(maxsize=4096)
def normalize_color(option: str | tuple[str, str]) -> str | tuple[str, str]:
    """Return the first colour that ``option`` contains, else ``option``."""
    return next((color for color in _COLORS if color in option), option)


@functools.lru_cache(maxsize=65_536)
def token_set_ratio(left: str, right: str) -> int:
    """Return thefuzz's similarity of two sets of words, 0 to 100."""
    first, second = set(_words(left)), set(_words(right))
    if not first or not second:
        return 0
    shared = " ".join(sorted(first & second))
    one = f"{shared} {' '.join(sorted(first - second))}".strip()
    other = f"{shared} {' '.join(sorted(second - first))}".strip()
    return max(_ratio(shared, one), _ratio(shared, other), _ratio(one, other))


def _words(text: str) -> list[str]:
    return _NOT_A_WORD.sub(" ", text.translate(_LATIN_1)).lower().split()


def _ratio(left: str, right: str) -> int:
    return 100 if left == right else round(100 * SequenceMatcher(None, left, right).ratio())
