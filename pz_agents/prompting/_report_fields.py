r"""Reads named fields out of a reply that should be JSON, but may be broken JSON.

It takes linear time in the reply. A backslash that begins a LaTeX command stays a backslash: read
as JSON escapes, ``\frac`` and ``\boxed`` would begin with control characters.
"""

import json
import re
from collections import deque
from collections.abc import Sequence
from typing import Any

MOST_OBJECTS = 32
"""How many of a reply's last JSON objects are tried; after that it is read by its keys."""

_QUOTES = "\"'`“”‘’「」『』"
_OBJECT = re.compile(r'\{\s*"')
_ITEM_BREAK = re.compile(rf"[{_QUOTES}]\s*[,，、;；]\s*[{_QUOTES}]")
_SEPARATORS = re.compile(r"[\s,，;；{}]*")
_LATEX = (
    r"(?:[bf][a-z]{2,}|bf|bm|big[A-Za-z]*|times|text[a-z]*|theta|tanh?|tau|top?|tfrac|tbinom|tilde"
    r"|tag|triangle[a-z]*|therefore|neq|neg|nabla|not|notin|nu|nmid|n[lg]eq|ne(?= )|newline"
    r"|right[a-z]*|rho|rangle|rfloor|rceil|rbrace|r[vV]ert|rm)(?![A-Za-z])"
)
"""Commands that begin like the JSON escape of a control character."""

_BACKSLASH = re.compile(rf'\\(?:(?!{_LATEX})(?P<escape>["\\/bfnrt]|u[0-9a-fA-F]{{4}}))?')
_ESCAPES = {"\\\\": "\\", '\\"': '"', "\\n": "\n"}
_ESCAPE = re.compile("|".join(map(re.escape, _ESCAPES)))


def read_fields(text: str, names: Sequence[str], needed: Sequence[str]) -> dict[str, Any]:
    """Return the fields in ``text``.

    These are those of the last JSON object that has all ``needed`` names. Without such an object,
    each of ``names`` has the text after it, up to the next name.
    """
    text = _BACKSLASH.sub(lambda match: match[0] if match["escape"] else "\\\\", text)
    return _read_json(text, needed) or _read_by_keys(text, names)


def _read_json(text: str, needed: Sequence[str]) -> dict[str, Any] | None:
    decoder = json.JSONDecoder(strict=False)
    for match in reversed(deque(_OBJECT.finditer(text), MOST_OBJECTS)):
        try:
            value: dict[str, Any] = decoder.raw_decode(text, match.start())[0]
        except ValueError, RecursionError:
            continue
        if all(name in value for name in needed):
            return value
    return None


def _read_by_keys(text: str, names: Sequence[str]) -> dict[str, Any]:
    quotes = rf"[{_QUOTES}*]{{0,8}}"
    key = rf"{quotes}(?<![A-Za-z_])({'|'.join(names)})(?![A-Za-z_]){quotes}\s*[:：=]\s*"
    matches = list(re.finditer(key, text))
    ends = [*(match.start() for match in matches), len(text)][1:]
    fields: dict[str, Any] = {}
    for match, end in zip(matches, ends, strict=True):
        value = text[match.end() : end]
        closing = value.rfind("}")
        if end == len(text) and closing >= 0:
            value = value[:closing]
        elif end == len(text):
            value = value.split("```")[0].split("\n\n")[0]
        fields[match[1]] = _strip_value(value)
    return fields


def _strip_value(value: str) -> str:
    """Return a value without its quotes, brackets and separators; items are joined."""
    trailing = _SEPARATORS.match(value[::-1])
    value = value[: len(value) - (trailing.end() if trailing else 0)].strip()
    if value[:1] in ("[", "【") and value[-1:] in ("]", "】"):
        value = "; ".join(_ITEM_BREAK.split(value[1:-1].strip()))
    return _ESCAPE.sub(lambda match: _ESCAPES[match[0]], value.strip(_QUOTES + " \n\t"))
