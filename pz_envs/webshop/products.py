"""Products as the shop shows them, cleaned by the original's rules.

The rules, from Yao et al. 2022: an ASIN appears once and has at most ten characters, option names
and values are lower-cased, a missing price is $100, and a product without mined attributes gets a
dummy one.

For the reward, the original asks spaCy for the nouns and proper nouns of a title, where nearly
every word of a title written in capitals is a proper noun. Where a data folder brings that list
(``title_nouns.json``) it is used; elsewhere every word that is no function word counts, split where
spaCy splits: "Men's Slip-on" is men, slip, on. That is exact in outcome when the goal's own product
is bought; for another product of the same query the type factor of the reward differs from the
original's in about one case in thirty.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from pz_envs.errors import DataError

_NOT_A_NUMBER = re.compile(r"[^\d.]")
_DEFAULT_PRICE = 100.0
_WORD = re.compile(r"[^\W_]+")
_FUNCTION_TEXT = """
a an the this that these those each every all any both some no such own same other another
i you he she it we they me him her us them my your his its our their mine yours who whom whose
which what and or but nor so yet if than then because while as of in on at by for from to with
without within into onto over under above below between among through during before after
since until against about around across along near off out up down per via not only just
also too very more most less least much many few is are was were be been being am do does did
has have had can could will would shall should may might must one two three four five six seven
eight nine ten make made includes included including designed based use
"""
_FUNCTION_WORDS = frozenset(_FUNCTION_TEXT.split())

Row = tuple[Mapping[str, Any], Mapping[str, Any], Iterable[Mapping[str, Any]]]
"""A record, its mined attributes, its annotations."""


@dataclass(frozen=True, slots=True)
class Annotation:
    """One instruction that a person wrote for a product."""

    instruction: str
    attributes: tuple[str, ...]
    options: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Product:
    """One product.

    ``pricing`` is one price or a low and a high one, in dollars. ``options`` maps a name to its
    values in page order. ``nouns`` are those of the title, with repetitions, for the reward.
    ``instruction`` is the machine-made one, None where there is none.
    """

    asin: str
    title: str
    description: str
    bullets: tuple[str, ...]
    pricing: tuple[float, ...]
    price_text: str
    options: Mapping[str, tuple[str, ...]]
    attributes: tuple[str, ...]
    category: str
    query: str
    product_category: str
    nouns: tuple[str, ...]
    instruction: str | None = None
    instruction_attributes: tuple[str, ...] = ()
    annotations: tuple[Annotation, ...] = ()

    def indexed_text(self) -> str:
        """Return what search sees: title, description, first bullet and options, lower-cased."""
        options = ", and ".join(
            f"{name}: {', '.join(values)}" for name, values in self.options.items()
        )
        first = self.bullets[0] if self.bullets else ""
        return " ".join((self.title, self.description, first, options)).lower()


_FIELDS = tuple(field.name for field in fields(Product))
_OPTIONS = _FIELDS.index("options")


def pack_product(product: Product) -> bytes:
    """Return a product as bytes: a JSON list of its fields in order."""
    values = [getattr(product, name) for name in _FIELDS]
    values[-1] = [[note.instruction, note.attributes, note.options] for note in product.annotations]
    return json.dumps(values, separators=(",", ":")).encode()


def unpack_product(data: bytes) -> Product:
    """Return the product that ``pack_product`` made ``data`` of.

    Raises:
        ValueError: ``data`` are other bytes.
    """
    values = json.loads(data)
    content: list[Any] = [tuple(value) if isinstance(value, list) else value for value in values]
    content[_OPTIONS] = {name: tuple(choices) for name, choices in values[_OPTIONS].items()}
    content[-1] = tuple(Annotation(text, tuple(a), tuple(b)) for text, a, b in values[-1])
    return Product(*content)


def clean_products(
    rows: Iterable[Row], nouns: Callable[[str], Sequence[str] | None] = lambda title: None
) -> Iterator[Product]:
    """Yield the shop's products in file order.

    Args:
        rows: a scraped record, its mined attributes ``{"attributes": [...], "instruction": ...}``
            and its human annotations.
        nouns: title to its nouns; None for a title has them found by ``title_nouns``.

    Raises:
        DataError: a record lacks a field or has one of another type; the message names the ASIN.
    """
    seen = set()
    for number, (record, mined, people) in enumerate(rows):
        try:
            asin = str(record["asin"])
            if asin == "nan" or len(asin) > 10 or asin in seen:
                continue
            seen.add(asin)
            product = _product(record, mined, people, nouns)
        except (KeyError, TypeError, ValueError, AttributeError, IndexError) as error:
            name = record.get("asin") if isinstance(record, Mapping) else record
            raise DataError(
                f"product record {number} (asin {name!r:.40}) is not in WebShop's layout: {error!r}"
            ) from error
        yield product


def _product(
    record: Mapping[str, Any],
    mined: Mapping[str, Any],
    annotations: Iterable[Mapping[str, Any]],
    nouns: Callable[[str], Sequence[str] | None],
) -> Product:
    title = record["name"]
    description = record["full_description"]
    if not isinstance(description, str):
        raise TypeError(f"full_description is {type(description).__name__}, not a string")
    bullets = record["small_description"]
    pricing = parse_pricing(record.get("pricing"))
    title_words = nouns(title)
    return Product(
        asin=str(record["asin"]),
        title=title,
        description=description,
        bullets=tuple(bullets if isinstance(bullets, list) else [bullets]),
        pricing=pricing,
        price_text=" to ".join(f"${price}" for price in pricing),
        options=parse_options(record.get("customization_options")),
        attributes=tuple(mined.get("attributes", ("DUMMY_ATTR",))),
        category=record["category"],
        query=record["query"].lower().strip(),
        product_category=record["product_category"],
        nouns=title_nouns(title) if title_words is None else tuple(title_words),
        instruction=mined.get("instruction"),
        instruction_attributes=tuple(mined.get("instruction_attributes") or ()),
        annotations=tuple(
            Annotation(
                note["instruction"],
                tuple(note["instruction_attributes"]),
                tuple(note["instruction_options"]),
            )
            for note in annotations
        ),
    )


def parse_pricing(text: str | None) -> tuple[float, ...]:
    """Return one price, or the low and high end of a range; $100 when there is none."""
    if not text or not text.strip():
        return (_DEFAULT_PRICE,)
    prices = tuple(float(_NOT_A_NUMBER.sub("", part)) for part in text.split("$")[1:])
    return prices[:2] or (_DEFAULT_PRICE,)


def parse_options(customization: Mapping[str, Any] | None) -> dict[str, tuple[str, ...]]:
    """Return option name to values: lower-cased, stripped, ``/`` as `` | ``; null lists dropped."""
    options = {}
    for name, contents in (customization or {}).items():
        if contents is not None:
            options[name.lower()] = tuple(
                choice["value"].strip().replace("/", " | ").lower() for choice in contents
            )
    return options


def title_nouns(title: str) -> tuple[str, ...]:
    """Return the lower-cased words of ``title`` that are no function words, in order.

    Numbers are left out, and single letters but the T of a shirt.
    """
    return tuple(
        word
        for word in _WORD.findall(title.lower())
        if word not in _FUNCTION_WORDS and not word.isdecimal() and (len(word) > 1 or word == "t")
    )
