"""The built-in catalogue: made-up products in the original's three file layouts, by one fixed seed.

Products come in families of near-duplicates: the same kind and nearly the same attributes under
other brands, differing in one attribute, in options and in price. An instruction says most
attributes and options in other words, so that searching for it and buying the first hit falls far
short of what reading the pages achieves. The first n products of a larger catalogue are the
catalogue of size n. Attributes and option values come with paraphrases that share no word with
them, so that matching words alone does not solve an instruction.
"""

import itertools
import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed
from pz_envs.webshop.products import Row

DEFAULT_SIZE = 10_000
"""Products of the catalogue unless another number is asked for."""

LARGEST = 1_000_000
"""Products that may be asked for."""

EDITION = 2
"""Raised whenever the same size would give other products, so that old copies are not read."""

_PARAPHRASED = 0.8
_FAMILY = (3, 7)
_NO_PRICE = 0.04
_PRICE_RANGE = 0.3
_ALPHABET = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ"
_SYLLABLE_TEXT = "ba bel cor dan fi gra hol jun ka lum mar nor ori pel quo ral sen tor ulm ves"
_SYLLABLES = _SYLLABLE_TEXT.split()


@dataclass(frozen=True, slots=True)
class _Kind:
    """A kind of product; ``axes`` are the names of its options, prices in dollars."""

    category: str
    name: str
    other_name: str
    shelf: str
    axes: tuple[str, ...]
    low: float
    high: float


_KIND_TABLES: Mapping[str, str] = {
    "garden": """
table lamp      | bedside light            | Lighting › Lamps      | color style    | 14 | 120
storage bench   | seat with a chest        | Furniture › Benches   | color          | 45 | 400
area rug        | floor carpet             | Decor › Rugs          | color extent   | 25 | 450
window curtains | drapes                   | Decor › Drapery       | color extent   | 15 | 140
bath towels     | cotton cloths for drying | Bath › Linen          | color count    |  9 |  70
""",
    "beauty": """
shampoo         | hair wash                | Hair Care › Cleansing | scent volume   |  6 |  45
hand cream      | lotion for dry palms     | Skin Care › Hands     | scent volume   |  5 |  35
lip balm        | chapped-mouth stick      | Skin Care › Lips      | scent count    |  3 |  20
face serum      | facial drops             | Skin Care › Face      | volume         |  8 |  90
bath salts      | crystals for the tub     | Bath › Soaks          | scent volume   |  7 |  40
""",
    "fashion": """
rain jacket     | wet-weather coat         | Outerwear › Coats     | color size fit | 30 | 200
running shoes   | jogging trainers         | Footwear › Sport      | color shoe     | 35 | 180
wool socks      | warm footwear liners     | Hosiery › Winter      | color count    |  8 |  40
cargo pants     | many-pocket trousers     | Bottoms › Casual      | color size fit | 20 |  95
summer dress    | light frock              | Dresses › Casual      | color size     | 18 | 120
""",
    "electronics": """
headphones      | over-the-ears audio set  | Audio › Personal      | color style    | 20 | 380
phone case      | mobile cover             | Mobile › Covers       | color          |  6 |  45
charging cable  | cord for power           | Mobile › Cords        | length count   |  5 |  30
desk speaker    | small loud box for music | Audio › Home          | color          | 18 | 240
power bank      | pocket battery           | Mobile › Batteries    | color count    | 14 |  90
""",
    "grocery": """
green tea       | unfermented leaf brew    | Drinks › Leaf         | flavor count   |  4 |  35
granola bars    | oat snacks               | Snacks › Cereal       | flavor count   |  4 |  38
ground coffee   | milled espresso beans    | Drinks › Roast        | flavor weight  |  6 |  50
trail mix       | hiking nuts and fruit    | Snacks › Nuts         | flavor weight  |  5 |  42
hot sauce       | spicy condiment          | Pantry › Condiments   | flavor count   |  4 |  28
""",
}
"""Category to its kinds: name, another name, shelf, option names, lowest and highest price ($)."""


def _read_kinds() -> Iterator[_Kind]:
    for category, table in _KIND_TABLES.items():
        for line in table.strip().splitlines():
            name, other, shelf, axes, low, high = map(str.strip, line.split("|"))
            yield _Kind(category, name, other, shelf, tuple(axes.split()), float(low), float(high))


_KINDS = tuple(_read_kinds())

_DEPARTMENTS: Mapping[str, str] = {
    "garden": "Home & Kitchen",
    "beauty": "Beauty & Personal Care",
    "fashion": "Clothing, Shoes & Jewelry",
    "electronics": "Electronics",
    "grocery": "Grocery & Gourmet Food",
}

_ATTRIBUTES: Mapping[str, Mapping[str, str]] = {
    "garden": {
        "machine washable": "can go into the laundry drum",
        "easy assembly": "goes together without a struggle",
        "solid wood": "is made of massive timber",
        "fade resistant": "keeps its tint for years",
        "space saving": "fits a tiny flat",
        "water proof": "shrugs off spills",
        "non slip": "stays put underfoot",
        "heavy duty": "takes rough handling",
        "hand woven": "was made on a loom by a person",
    },
    "beauty": {
        "cruelty free": "was never tried on animals",
        "paraben free": "leaves out those doubtful preservatives",
        "sulfate free": "has no harsh foaming agents",
        "tea tree": "holds oil of melaleuca",
        "long lasting": "still works at the end of the day",
        "sensitive skin": "does not irritate delicate faces",
        "hyaluronic acid": "binds moisture like a sponge",
        "travel size": "passes airport control",
        "vitamin e": "contains tocopherol",
    },
    "fashion": {
        "quick drying": "loses moisture in no time",
        "elastic waist": "stretches around the middle",
        "rubber sole": "has a grippy bottom",
        "arch support": "holds up the instep",
        "moisture wicking": "moves sweat away",
        "wide width": "suits broad feet and hips",
        "hand wash": "wants a basin, never a drum",
        "polyester lining": "is synthetic on the inside",
        "button closure": "is fastened without a zip",
    },
    "electronics": {
        "fast charging": "is full again within the hour",
        "noise cancelling": "shuts out the outside world",
        "water resistant": "survives a shower",
        "wireless bluetooth": "needs no wires",
        "shock absorbent": "forgives a fall",
        "aluminum alloy": "has a light metal body",
        "usb port": "takes the usual flat plug",
        "high definition": "is crisp to the last detail",
        "plug play": "works at once without drivers",
    },
    "grocery": {
        "gluten free": "is fine for coeliacs",
        "non gmo": "comes from unmodified crops",
        "usda organic": "was grown without pesticides and certified",
        "low sugar": "is barely sweet",
        "dairy free": "holds nothing from cows",
        "kosher certified": "has a rabbi's approval",
        "resealable bag": "can be closed again",
        "caffeine free": "lets me sleep at night",
        "artificial colors": "may be brightly dyed",
    },
}
"""Category to attribute to a paraphrase that follows ``that``."""

_OPTIONS: Mapping[str, Mapping[str, str]] = {
    "color": {
        "navy": "the deepest sea blue",
        "ivory": "off-white like old piano keys",
        "charcoal": "almost black, a bit lighter",
        "burgundy": "the shade of a French wine",
        "teal": "between blue and green",
        "mustard": "a warm yellow like a condiment",
        "lavender": "pale purple",
        "olive": "a muted army green",
        "coral": "pinkish orange as a reef",
    },
    "style": {
        "modern": "contemporary looks",
        "farmhouse": "countryside looks",
        "vintage": "a grandparents' era look",
        "minimal": "nothing superfluous",
    },
    "extent": {
        "4 ft x 6 ft": "four feet on the short side",
        "5 ft x 8 ft": "five feet on the short side",
        "8 ft x 10 ft": "eight feet on the short side",
        "3 ft x 5 ft": "three feet on the short side",
    },
    "count": {
        "pack of 1": "a single one",
        "pack of 2": "a pair",
        "pack of 4": "four at once",
        "pack of 6": "half a dozen",
        "pack of 12": "a dozen",
    },
    "scent": {
        "eucalyptus": "smelling of koala leaves",
        "vanilla": "smelling of the orchid pod bakers use",
        "unscented": "without any smell",
        "citrus": "smelling of oranges and their kin",
        "cedar": "smelling of pencil timber",
    },
    "volume": {
        "2 fl oz": "about 60 ml",
        "4 fl oz": "about 120 ml",
        "8 fl oz": "about a quarter of a litre",
        "16 fl oz": "about half a litre",
    },
    "size": {
        "x-small": "the tiniest cut",
        "small": "one step under medium",
        "medium": "the middle cut",
        "large": "one step over medium",
        "x-large": "two steps over medium",
    },
    "fit": {
        "slim": "close to the body",
        "regular": "the usual cut",
        "relaxed": "loose and comfortable",
    },
    "shoe": {
        "8": "one under nine",
        "9": "one over eight",
        "10": "two over eight",
        "11": "three over eight",
    },
    "length": {
        "3 feet": "roughly one metre",
        "6 feet": "roughly two metres",
        "10 feet": "roughly three metres",
    },
    "flavor": {
        "honey": "the taste that bees make",
        "dark chocolate": "the taste of bitter cacao",
        "jasmine": "the taste of a white night flower",
        "sea salt": "the taste of the ocean",
        "maple": "the taste of Canadian syrup",
        "smoked": "the taste of a campfire",
    },
    "weight": {
        "8 ounce": "half a pound",
        "12 ounce": "three quarters of a pound",
        "16 ounce": "one pound",
        "32 ounce": "two pounds",
    },
}
"""Option name to value to a paraphrase."""

_OPENINGS = (
    "i am looking for {thing}",
    "i need {thing}",
    "please find me {thing}",
    "can you get {thing}",
    "i would like to buy {thing}",
    "my friend wants {thing}",
)

_USES = (
    *("every day", "a gift", "the guest room", "the office", "a weekend away", "small households"),
    *("busy mornings", "the whole family", "cold evenings", "long journeys"),
)


def generate(size: int) -> Iterator[Row]:
    """Return ``size`` product records, each with its attributes and its human-style annotations.

    The three have the layouts of members of ``items_shuffle.json``, ``items_ins_v2.json`` and
    ``items_human_ins.json``.

    Raises:
        ConfigError: ``size`` is not 1 to ``LARGEST``.
    """
    if not 1 <= size <= LARGEST:
        raise ConfigError(f"the built-in catalogue has 1 to {LARGEST} products, not {size}")
    return itertools.islice(_endless(), size)


def _endless() -> Iterator[Row]:
    rng = random.Random(derive_seed("webshop catalogue", 1))
    taken: set[str] = set()
    while True:
        kind = rng.choice(_KINDS)
        core = rng.sample(sorted(_ATTRIBUTES[kind.category]), 3)
        for _ in range(rng.randint(*_FAMILY)):
            asin = _new_asin(rng, taken)
            attributes = _vary(rng, kind, core)
            options = _choose_options(rng, kind)
            record = _record(rng, kind, asin, attributes, options)
            wanted = rng.sample(attributes, rng.randint(2, len(attributes)))
            mined = {
                "attributes": attributes,
                "instruction": f"Find me {', '.join(wanted)} {kind.name}",
                "instruction_attributes": wanted,
            }
            yield record, mined, [_annotation(rng, kind, asin, wanted, options)]


def _new_asin(rng: random.Random, taken: set[str]) -> str:
    while True:
        asin = "B0" + "".join(rng.choices(_ALPHABET, k=8))
        if asin not in taken:
            taken.add(asin)
            return asin


def _vary(rng: random.Random, kind: _Kind, core: list[str]) -> list[str]:
    """Return the family's attributes with one exchanged, sometimes with one more."""
    others = [name for name in _ATTRIBUTES[kind.category] if name not in core]
    attributes = list(core)
    attributes[rng.randrange(len(attributes))] = rng.choice(others)
    if rng.random() < 0.5:
        attributes.append(rng.choice([name for name in others if name not in attributes]))
    return attributes


def _choose_options(rng: random.Random, kind: _Kind) -> dict[str, list[str]]:
    chosen = {}
    for axis in kind.axes:
        values = list(_OPTIONS[axis])
        count = rng.randint(2, len(values))
        picked = set(rng.sample(values, count))
        chosen[axis] = [value for value in values if value in picked]
    return chosen


def _record(
    rng: random.Random, kind: _Kind, asin: str, attributes: list[str], options: dict[str, list[str]]
) -> dict[str, Any]:
    brand = "".join(rng.sample(_SYLLABLES, 2)).title()
    shown = rng.sample(attributes, min(2, len(attributes)))
    use = rng.choice(_USES)
    title = f"{brand} {kind.name.title()}, {', '.join(shown).title()}, for {use.title()}"
    phrases = _ATTRIBUTES[kind.category]
    bullets = [f"This {kind.name} {phrases[name]}." for name in attributes]
    rng.shuffle(bullets)
    description = (
        f"{brand} makes {kind.name} with care. {', '.join(attributes).capitalize()}. "
        f"Chosen by people who want it for {use}."
    )
    return {
        "asin": asin,
        "name": title,
        "category": kind.category,
        "query": kind.name,
        "product_category": f"{_DEPARTMENTS[kind.category]} › {kind.shelf} › {kind.name.title()}",
        "pricing": _pricing(rng, kind),
        "small_description": [f"A {kind.other_name} for {use}.", *bullets],
        "full_description": description,
        "customization_options": {
            axis: [{"value": value} for value in values] for axis, values in options.items()
        },
    }


def _pricing(rng: random.Random, kind: _Kind) -> str:
    price = kind.low * (kind.high / kind.low) ** rng.random()
    draw = rng.random()
    if draw < _NO_PRICE:
        return ""
    if draw < _NO_PRICE + _PRICE_RANGE:
        return f"${price:.2f} - ${price * rng.uniform(1.1, 1.6):.2f}"
    return f"${price:.2f}"


def _annotation(
    rng: random.Random, kind: _Kind, asin: str, wanted: list[str], options: dict[str, list[str]]
) -> dict[str, Any]:
    """Return one annotation: attributes and option values wanted, mostly in other words."""
    thing = kind.other_name if rng.random() < _PARAPHRASED / 2 else kind.name
    plain = [name for name in wanted if rng.random() >= _PARAPHRASED]
    other = [_ATTRIBUTES[kind.category][name] for name in wanted if name not in plain]
    picked = {axis: rng.choice(values) for axis, values in options.items()}
    wishes = [
        _OPTIONS[axis][value] if rng.random() < _PARAPHRASED else value
        for axis, value in picked.items()
    ]
    parts = [f"{', '.join(plain)} {thing}".strip()]
    if other:
        parts.append(f"that {' and '.join(other)}")
    text = rng.choice(_OPENINGS).format(thing=" ".join(parts))
    return {
        "asin": asin,
        "instruction": f"{text}. as for the choice: {', '.join(wishes)}.",
        "instruction_attributes": wanted,
        "instruction_options": list(picked.values()),
    }
