"""Text to search terms as Lucene's English analyzer makes them.

Words follow UAX #29 (letters joined over an apostrophe or a colon, digits over a comma or a point,
Han and Hiragana one character a word, emoji and signs such as ® are words), then a possessive
``'s`` is dropped, the word lower-cased, 33 stop words removed and the rest stemmed by Porter's
algorithm. Thai, Lao, Khmer and Burmese runs stay whole. Words beyond 255 characters are cut.

The stemmer is that of M. F. Porter, "An algorithm for suffix stripping", Program 14(3), 1980, with
the two departures of his reference program: ``bli`` for ``abli`` and the added ``logi``.
"""

import functools
import re
import unicodedata
from collections.abc import Mapping

_STOP_TEXT = """
a an and are as at be but by for if in into is it no not of on or such that the their then
there these they this to was will with
"""
_STOP_WORDS = frozenset(_STOP_TEXT.split())

_LONGEST = 255
_POSSESSIVE = re.compile(r"['’＇][sS]\Z")

# Classes: A letter, N digit, K Katakana, J one-character word, E connector, M joins letters,
# U joins letters or digits, D joins digits, X attaches to what precedes, G pictograph, R regional
# indicator, S run of a script without spaces, Z joiner, o anything else.
_RUN = r"(?:AX*(?:[MU]X*(?=A))?|NX*(?:[DU]X*(?=N))?)+"
_CORE = rf"(?:{_RUN}|(?:KX*)+)"
_TOKEN = re.compile(
    rf"(?:EX*)*{_CORE}(?:(?:EX*)+{_CORE})*(?:EX*)*|(?:SX*)+|JX*|RX*RX*|GX*(?:ZX*GX*)*"
)

_PICTOGRAPH = re.compile(
    "[\u00a9\u00ae\u203c\u2049\u2122\u2139\u2194-\u2199\u21a9\u21aa\u231a\u231b\u2328\u2388\u23cf"
    "\u23e9-\u23f3\u23f8-\u23fa\u24c2\u25aa\u25ab\u25b6\u25c0\u25fb-\u25fe\u2600-\u2605"
    "\u2607-\u2612\u2614-\u2685\u2690-\u2705\u2708-\u2712\u2714\u2716\u271d\u2721\u2728\u2733"
    "\u2734\u2744\u2747\u274c\u274e\u2753-\u2755\u2757\u2763-\u2767\u2795-\u2797\u27a1\u27b0\u27bf"
    "\u2934\u2935\u2b05-\u2b07\u2b1b\u2b1c\u2b50\u2b55\u3030\u303d\u3297\u3299"
    "\U0001f000-\U0001f0ff\U0001f10d-\U0001f10f\U0001f12f\U0001f16c-\U0001f171\U0001f17e\U0001f17f"
    "\U0001f18e\U0001f191-\U0001f19a\U0001f201-\U0001f20f\U0001f21a\U0001f22f\U0001f232-\U0001f23a"
    "\U0001f23c-\U0001f23f\U0001f249-\U0001f3fa\U0001f400-\U0001f53d\U0001f546-\U0001f64f"
    "\U0001f680-\U0001f6ff\U0001f90c-\U0001f93a\U0001f93c-\U0001f945\U0001f947-\U0001faff]"
)
_UNSPACED = re.compile("[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u1950-\u19df\u1a20-\u1aaf]")
_JOINERS = {
    "M": ":···՟״︓﹕：",
    "U": ".'‘’․﹒＇．",
    "D": ",;;՚։،؍٬߸⁄︐︔﹐﹔，；",
}


def words(text: str) -> list[str]:
    """Return the words of ``text`` by UAX #29, as written."""
    if text.isascii() and text.isalnum() and len(text) <= _LONGEST:
        return [text]
    parts = []
    for match in _TOKEN.finditer(text.translate(_CLASSES)):
        start, end = match.span()
        parts += [text[at : min(at + _LONGEST, end)] for at in range(start, end, _LONGEST)]
    return parts


def terms(text: str) -> list[str]:
    """Return the search terms of ``text``, in order, with repetitions."""
    result: list[str] = []
    for chunk in text.split(" "):  # no word reaches over a space
        result += _cached_terms(chunk) if len(chunk) <= _LONGEST else _chunk_terms(chunk)
    return result


def _chunk_terms(chunk: str) -> tuple[str, ...]:
    return tuple(term for word in words(chunk) if (term := _term(word)))


_cached_terms = functools.lru_cache(maxsize=65_536)(_chunk_terms)


@functools.lru_cache(maxsize=65_536)
def _term(word: str) -> str:
    """Return the term of a word, empty for a stop word."""
    plain = _POSSESSIVE.sub("", word).lower()
    return "" if plain in _STOP_WORDS else stem(plain)


class _Classes(dict[int, str]):
    """Code point to class, worked out when first met (the form ``str.translate`` wants)."""

    def __missing__(self, code: int) -> str:
        self[code] = letter = _class_of(chr(code))
        return letter


_CLASSES = _Classes()


def _class_of(char: str) -> str:
    category = unicodedata.category(char)
    name = unicodedata.name(char, "")
    for letter, members in _JOINERS.items():
        if char in members:
            return letter
    if char == "\u200d":
        return "Z"
    if "\U0001f1e6" <= char <= "\U0001f1ff":
        return "R"
    if _PICTOGRAPH.match(char):
        return "G"
    if category in ("Mn", "Me", "Mc", "Cf") or "\U0001f3fb" <= char <= "\U0001f3ff":
        return "o" if char == "\u200b" else "X"
    if category == "Pc" or char == "\u202f":
        return "E"
    if "KATAKANA" in name and category[0] == "L":
        return "K"
    if name.startswith(("CJK UNIFIED", "CJK COMPAT", "HIRAGANA")) or char in "々〆〇":
        return "J"
    if _UNSPACED.match(char) and category in ("Lo", "Lm"):
        return "S"
    if category == "Nd":
        return "N"
    return "A" if category[0] == "L" or category == "Nl" or "Ⓐ" <= char <= "ⓩ" else "o"


def _endings(text: str) -> Mapping[str, str]:
    """Return the endings of a step, the longest first, each with what replaces it."""
    pairs = [pair.split(">") for pair in text.split()]
    return {ending: new for ending, new in sorted(pairs, key=lambda pair: -len(pair[0]))}


_STEP_2 = _endings("""
ational>ate tional>tion enci>ence anci>ance izer>ize bli>ble alli>al entli>ent eli>e ousli>ous
ization>ize ation>ate ator>ate alism>al iveness>ive fulness>ful ousness>ous aliti>al iviti>ive
biliti>ble logi>log
""")
_STEP_3 = _endings("icate>ic ative> alize>al iciti>ic ical>ic ful> ness>")
_STEP_4 = _endings("""
al> ance> ence> er> ic> able> ible> ant> ement> ment> ent> ion> ou> ism> ate> iti> ous> ive> ize>
""")


def stem(word: str) -> str:
    """Return the stem of a lower-case word."""
    if len(word) <= 2:
        return word
    word = _without_past(_without_plural(word))
    if word.endswith("y") and _has_vowel(word[:-1]):
        word = word[:-1] + "i"
    word = _replace_ending(word, _STEP_2, 0)
    word = _replace_ending(word, _STEP_3, 0)
    if not word.endswith("ion") or word.endswith(("sion", "tion")):
        word = _replace_ending(word, _STEP_4, 1)
    if word.endswith("e"):
        size = _measure(word[:-1])
        if size > 1 or (size == 1 and not _ends_cvc(word[:-1])):
            word = word[:-1]
    return word[:-1] if word.endswith("ll") and _measure(word) > 1 else word


def _without_plural(word: str) -> str:
    if word.endswith(("sses", "ies")):
        return word[:-2]
    return word[:-1] if word.endswith("s") and not word.endswith("ss") else word


def _without_past(word: str) -> str:
    if word.endswith("eed"):
        return word[:-1] if _measure(word[:-3]) > 0 else word
    base = word.removesuffix("ed") if word.endswith("ed") else word.removesuffix("ing")
    if base == word or not _has_vowel(base):
        return word
    if base.endswith(("at", "bl", "iz")):
        return base + "e"
    if len(base) > 1 and base[-1] == base[-2] and _shape(base)[-1] == "c" and base[-1] not in "lsz":
        return base[:-1]
    return base + "e" if _measure(base) == 1 and _ends_cvc(base) else base


def _replace_ending(word: str, endings: Mapping[str, str], least: int) -> str:
    """Replace the longest matching ending, if what precedes it has a measure above ``least``."""
    if not word.endswith(tuple(endings)):  # most words, in one call
        return word
    ending = next(filter(word.endswith, endings))
    base = word.removesuffix(ending)
    return base + endings[ending] if _measure(base) > least else word


def _shape(word: str) -> str:
    """Return ``v`` and ``c`` for each letter; ``y`` is a vowel after a consonant."""
    shape = ""
    for letter in word:
        vowel = letter in "aeiou" or (letter == "y" and shape.endswith("c"))
        shape += "v" if vowel else "c"
    return shape


def _measure(word: str) -> int:
    return _shape(word).count("vc")


def _has_vowel(word: str) -> bool:
    return "v" in _shape(word)


def _ends_cvc(word: str) -> bool:
    return _shape(word)[-3:] == "cvc" and word[-1] not in "wxy"
