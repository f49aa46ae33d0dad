"""Writes the rules of a grammar in llguidance's dialect of Lark.

llguidance matches text and special tokens separately, and its lexer is greedy. So neighbouring
parts become one terminal, and free text excludes what ends it. In *folded* text each special token
is one character of Unicode's private use, so that no slice of it splits a token.
"""

import json
import re
from collections.abc import Mapping
from itertools import groupby

from llguidance import regex_to_lark

from pz_agents.models.grammar import Free, OneOf, Part, Regex, Schema

ANY_TEXT = Free(0)
"""Free text of any length, which may be empty."""

_FIRST_FOLDED = 0xF0000
_TAG = re.compile(r"\s*[<\[][ -;=?-Z^-~]+[>\]]")
_JSON_STYLE = {"whitespace_flexible": False, "item_separator": ", ", "key_separator": ": "}
"""As ``json.dumps`` writes. With free whitespace, small models write it until they are cut."""


class SpecialTokens:
    """Folds the special tokens of one tokenizer, which are given with their ids.

    Attributes:
        ids: of each folded token.
    """

    def __init__(self, ids: Mapping[str, int]) -> None:
        self._folded = {word: chr(_FIRST_FOLDED + number) for number, word in enumerate(ids)}
        self.ids = {self._folded[word]: token for word, token in ids.items()}
        longest_first = sorted(ids, key=len, reverse=True)
        self._words = re.compile("|".join(map(re.escape, longest_first)) or "(?!)")

    def fold(self, text: str) -> str:
        """Return ``text`` with one character for each special token."""
        return self._words.sub(lambda word: self._folded[word[0]], text)


class Rules:
    """The rules of one grammar. Methods add rules, and return expressions that use them."""

    def __init__(self, tokens: SpecialTokens) -> None:
        self.fold, self._ids = tokens.fold, tokens.ids
        self._names: dict[tuple[str, str, str], str] = {}

    def write(self, start: str) -> str:
        """Return the whole grammar, which matches the expression ``start``."""
        lines = [f"{name}{options}: {body}" for (_, options, body), name in self._names.items()]
        return "\n".join(["%llguidance {}", f"start: {start}", *lines, ""])

    def either(self, *expressions: str) -> str:
        """Return the expression for one of ``expressions``."""
        return self._define("rule", " | ".join(expressions))

    def json(self, schema: Schema) -> str:
        """Return the expression for a JSON value of ``schema``, which is normalized."""
        styled = {**schema, "x-guidance": _JSON_STYLE}
        return self._define("rule", f"%json {json.dumps(styled)}")

    def sequence(self, *parts: Part) -> str:
        """Return the expression for ``parts`` in order. Strings may hold special tokens."""
        waiting = [piece for part in parts for piece in self._split(part)]
        expressions = []
        while waiting:
            regular = []
            while waiting and isinstance(waiting[0], str | OneOf | Regex):
                regular.append(_write_regular(waiting[0]))
                del waiting[0]
            if regular:
                expressions.append(self._define("TEXT", " ".join(regular)))
            elif isinstance(piece := waiting.pop(0), Free):
                following = waiting[0] if waiting and isinstance(waiting[0], str) else ""
                expression, suffix = self._free(piece, following)
                expressions.append(expression)
                if suffix:
                    waiting[:1] = self._split(following.removeprefix(suffix))
            else:
                expressions.append(f"<[{piece}]>")
        return " ".join(expressions)

    def _split(self, part: Part) -> list[Part | int]:
        """Return a string as plain texts and the ids of special tokens; other parts stay."""
        if not isinstance(part, str):
            return [part]
        pieces: list[Part | int] = []
        for is_special, run in groupby(self.fold(part), self._ids.__contains__):
            text = "".join(run)
            pieces += [self._ids[token] for token in text] if is_special else [text]
        return pieces

    def _free(self, free: Free, following: str) -> tuple[str, str]:
        """Return the expression for ``free``, and the start of ``following`` that it includes."""
        # At `max_tokens` llguidance would leave a suffix out, so only unlimited text can have one.
        if free == ANY_TEXT and (tag := _TAG.match(following)):
            return self._define("rule", "/(?s:.*)/", f"[suffix={_quote(tag[0])}]"), tag[0]
        ends = following[:1] + "\r\n" * free.one_line
        banned = "".join(f"\\x{{{ord(character):x}}}" for character in ends)
        if following.startswith(("'", '"')):
            banned += r"\x5c\x00-\x1f"  # a quoted string without escapes
        character = f"[^{banned}]" if banned else "(?s:.)"
        if free == ANY_TEXT:
            return self._define("TEXT", f"/{character}+/") + "?", ""
        return self._define("rule", f"/{character}+/", f"[max_tokens={free.max_tokens}]"), ""

    def _define(self, kind: str, body: str, options: str = "") -> str:
        return self._names.setdefault((kind, options, body), f"{kind}_{len(self._names)}")


def _write_regular(part: str | OneOf | Regex) -> str:
    if isinstance(part, Regex):
        return f"/{regex_to_lark(part.pattern, 'd')}/"
    return _quote(part) if isinstance(part, str) else f"({' | '.join(map(_quote, part.texts))})"


def _quote(text: str) -> str:
    return json.dumps(text)
