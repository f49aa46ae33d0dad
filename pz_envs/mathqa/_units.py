"""Units and other words behind a number or a formula: ``12 m/s``, ``12 apples``, not ``12 x``."""

import re

from pz_envs.mathqa._words import is_word

MAX_UNIT = 120
"""Characters that a unit, or the words in its place, may have."""

VARIABLE = re.compile(r"(?<![\\A-Za-z])[A-Za-z]")
"""Finds a letter that is no part of a LaTeX command."""

_UNIT_LAYOUT = re.compile(r"\\(?:text|textrm|mathrm|mbox|rm|frac)(?![A-Za-z])")
_UNIT = re.compile(r"(?:[ /*()]|\\(?:cdot|times)(?![A-Za-z])|[A-Za-zΩÅµ]|\^ *(?:-?[0-9]|\\circ))*")
_SYMBOL = re.compile(
    "(?:da|[YZEPTGMkhdcmµunpf])?(?:m|g|s|A|K|mol|Hz|N|Pa|J|W|C|V|F|Ω|S|T|H|L|l|eV|bar|cal|pc)|"
    "h|hr|hrs|min|yr|yrs|ft|in|mi|mph|lb|lbs|oz|Å|cd|of|by|at|[kMG]?Wh|rpm|mpg|kph|sq|hp|"
    "[kKMGT](?:B|bps)|[bw]pm|fps|gp[hm]"
)
_NO_UNIT_TEXT = """
hundred thousand million billion trillion dozen score half third quarter pi sqrt squared cubed
plus minus times over or and to mod not percent base factorial is equals than
"""
_NO_UNIT = frozenset(_NO_UNIT_TEXT.split())
# Words of other scripts: counters such as 个, without the numerals and words that change a value.
_OTHER_SCRIPT = re.compile(r" ?(?:(?![\u0000-\u03ff\d])\w ?){1,12}")
OTHER_NO_UNIT = re.compile(
    "[〇零一二两兩三四五六七八九十百千万萬亿億兆半或不非多余几负成折]|以[上下内外]|左右|[平立]方$|"
    "[십백천만억]|이[상하]|тыс|мл[нр]|милли[оа]|\\b(?:или|не|и)\\b"
)
_START = re.compile(r" |\\(?:text|mathrm)(?![A-Za-z])")
_MAY_BE_NUMBER = re.compile(r"[0-9\\]")
_LENGTHS = frozenset({"mm", "cm", "km", "ft", "kg"})  # units even behind a formula with variables

# Spellings of one unit, in the singular; the first one stands for all.
_SPELLINGS = """
m meter metre, cm centimeter centimetre, mm millimeter millimetre, km kilometer kilometre,
nm nanometer nanometre, in inch inche, ft foot feet, yd yard, mi mile, g gram, kg kilogram kilo,
mg milligram, lb pound, oz ounce, l liter litre, ml milliliter millilitre, gal gallon,
s sec second, ms millisecond, min minute, h hr hour, yr year, degree deg, rad radian, c celsius,
f fahrenheit, k kelvin, j joule, kj kilojoule, n newton, w watt, kw kilowatt, v volt, a amp ampere,
hz hertz, pa pascal, mol mole, cal calorie, dollar usd, euro eur, people person
"""
_STANDARD = {name: group.split()[0] for group in _SPELLINGS.split(",") for name in group.split()}
_COMPOUNDS = {"mph": ("mi", "h"), "kph": ("km", "h"), "mpg": ("mi", "gal")}
_FILLERS = frozenset({"square", "sq", "cubic", "unit", "per", "of", "the"})


def read_unit(text: str, *, gold: bool = False) -> frozenset[str] | None:
    """Return the words of what stands behind a number, each in one standard spelling.

    Args:
        text: what follows the number, which may be nothing.
        gold: it is of a gold answer. There a single letter is a variable, and a word with a capital
            is a part of the answer (``12 March``).

    Returns:
        None if the text is no unit.
    """
    if not text:
        return frozenset()
    if len(text) > MAX_UNIT:
        return None
    if _OTHER_SCRIPT.fullmatch(text):
        return None if OTHER_NO_UNIT.search(text.lower()) else frozenset(text.lower().split())
    bare = re.sub(r"\} ?\{", "/", _UNIT_LAYOUT.sub(" ", text.replace("\\mu ", "µ")))
    bare = re.sub(r"(?<=[a-z]{3})!$", "", bare.replace("{", " ").replace("}", " "))
    words = re.findall(r"(?<!\\)\b[^\W\d_]+", bare)
    if not _UNIT.fullmatch(bare) or _NO_UNIT.intersection(word.lower() for word in words):
        return None
    marked = _UNIT_LAYOUT.search(text) is not None
    if not words or (gold and len("".join(words)) == 1 and not marked):
        return frozenset(map(_standard, words)) if "\\circ" in bare else None
    for word in words:
        # `85 MPH`. In a gold answer two capitals may be a code, as in `12 KM`.
        is_capitalized = bare[0] == " " and len(word) > (2 if gold else 1)
        if _SYMBOL.fullmatch(word) or (is_capitalized and _SYMBOL.fullmatch(word.lower())):
            continue
        is_name = gold and word[0].isupper() and not marked and _standard(word) not in _STANDARD
        if bare[0] != " " or len(word) < 3 or is_name or not (marked or is_word(word)):
            return None
    names = (name for word in words for name in _COMPOUNDS.get(word.lower(), (_standard(word),)))
    return frozenset(names) - _FILLERS


def without_unit(text: str, gold: str) -> str:
    """Return a formula without the unit behind it, unless ``gold`` ends with the same."""
    for match in _START.finditer(text, max(0, len(text) - MAX_UNIT)):
        formula, unit = text[: match.start()], text[match.start() :]
        if not _MAY_BE_NUMBER.search(formula) or read_unit(unit) is None:
            continue
        if VARIABLE.search(formula) and not _UNIT_LAYOUT.search(unit):
            first = re.findall("[A-Za-z]+", unit)[:1]
            if any(len(word) < 3 and word not in _LENGTHS for word in first):
                continue  # in `2 n m`, m is one more variable
        return text if gold.endswith(unit.strip()) else formula
    return text


def _standard(word: str) -> str:
    word = word.lower()
    if word not in _STANDARD and len(word) > 2:
        word = word.removesuffix("s")
    return _STANDARD.get(word, word)
