r"""Answers that name what they are the value of, and lists of solutions.

``x = 3``, ``f(x) = 2x``, ``x = 1 or x = 3`` and ``x \in \{1, 3\}`` become their values alone. Names
stay where they tell values apart, as in ``x = 1, y = 2``.
"""

import re

_GREEK = "alpha|beta|gamma|delta|theta|lambda|mu|rho|sigma|tau|phi|varphi|omega"
_NAME = re.compile(
    rf"(?:(?P<name>(?:[A-Za-z]|\\(?:{_GREEK}))(?: ?\( ?[a-z](?:, ?[a-z])? ?\))?)"
    r"(?: ?_ ?(?:[0-9a-z]|\{[0-9a-z, ]{1,9}\}))? ?)?(?:=|\\in(?![A-Za-z])) ?"
)
_WORD = r"(?:or|and)"
_JOINER = rf"\\(?:text|textrm|mathrm|mbox) ?\{{ ?{_WORD} ?\}}|(?<= ){_WORD}(?= )|\\(?:lor|vee)\b"
_TOKEN = re.compile(
    rf"(?P<separator>(?:, ?)?(?:{_JOINER})|;|(?<![0-9]),|,(?![0-9]{{3}}(?![0-9])))"
    r"|(?P<open>[({\[]|\\(?:langle|begin))|(?P<close>[)}\]]|\\(?:rangle|end))"
)
_INEQUALITY = re.compile(r"[<>]|\\[lgn]eq?(?:slant)?(?![A-Za-z])")
_WORDS = re.compile(r"(?<![\\A-Za-z])[A-Za-z]{3}")


def split_list(text: str) -> list[str]:
    """Split at commas, "or" and "and" outside of brackets; the comma of ``1,000`` is no split."""
    parts: list[str] = []
    depth = start = 0
    for token in _TOKEN.finditer(text):
        if token["separator"] is None:
            depth += 1 if token["open"] else -1
        elif depth == 0:
            parts.append(text[start : token.start()].strip())
            start = token.end()
    return [*parts, text[start:].strip()]


def without_names(text: str) -> tuple[str, str]:
    """Return the name that an answer gives its values (empty without one), and the values.

    Args:
        text: LaTeX without layout.
    """
    parts = [text] if _INEQUALITY.search(text) else split_list(text)
    names: set[str] = set()
    values: list[str] = []
    for part in parts:
        match = _NAME.match(part)
        if match is not None and match["name"]:
            names.add(match["name"])
        values.append(part if match is None else part[match.end() :])
    if len(names) > 1:
        return "", ", ".join(parts)
    if len(parts) > 1 and not names and _WORDS.search(" ".join(parts)):
        return "", text  # `salt and pepper` is no list of solutions
    return next(iter(names), ""), ", ".join(values)
