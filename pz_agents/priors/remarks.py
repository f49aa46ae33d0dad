"""Tells a proposed command from its marks and remarks, as in ``'open safe' (it is shut)``.

Quotes, a colon or a bracket may be part of an answer, so the form that the model wrote stays.
"""

import re
from collections.abc import Iterable, Iterator, Sequence

_MARKS = {
    **{mark: mark for mark in ("**", "*", "__", "_", "```", "``", "`", "'", '"')},
    "\u2018": "\u2019",
    "\u201c": "\u201d",
    "\u00ab": "\u00bb",
    "\u300c": "\u300d",
}
"""The marks that open a quotation or emphasis, with those that close it."""

_MARKED = re.compile(
    "|".join(
        rf"(?<!\S){re.escape(opening)}(\S.*?){re.escape(closing)}(?![\w{closing[0]}])"
        for opening, closing in _MARKS.items()
    )
)
_PROSE = re.compile(r"[^\W\d]{2} [^\W\d]{2}")
_BRACKETED_PROSE = re.compile(rf" [*_]*\([^()]*{_PROSE.pattern}[^()]*\)[*_]*$")
_POSSIBLE_REMARK = re.compile(
    r"(?:[:,;.] |[\uff08\uff0c\uff1a]| [(\[#]"
    r"| (?:-+|[-=]>|[\u2013\u2014\u2192]|//|because|since) ).*[^\W\d]{2}.*"
)

_BARE_SHARE = 0.75
"""Of the weight of a proposal with marks or with prose in brackets, what goes to its bare form."""


def drop_marks(command: str) -> str:
    """Return what the quotes or emphasis at the start enclose, if at most a remark follows."""
    while marked := _MARKED.match(command):
        rest = command[marked.end() :]
        if rest.strip(".,:;! ") and not (_POSSIBLE_REMARK.match(rest) or _PROSE.search(rest)):
            break
        command = _enclosed(marked)
    return command


def drop_remark(command: str) -> str:
    """Return a command without all that may be a mark or a remark."""
    bare = command
    while marked := _MARKED.match(bare):
        bare = _enclosed(marked)
    # Quotes inside a command may be the game's syntax, so they go only where no remark does.
    if _POSSIBLE_REMARK.search(bare) is None:
        bare = _MARKED.sub(_enclosed, bare)
    return _POSSIBLE_REMARK.sub("", bare).rstrip(":,") or command


def _enclosed(marked: re.Match[str]) -> str:
    text = "".join(marked.groups(""))
    return text.rstrip(":,. ") or text


def with_bare_forms(
    proposals: Iterable[tuple[str, float]], listed: Sequence[str]
) -> Iterator[tuple[str, float]]:
    """Yield weighted proposals; one in marks, or with prose in brackets, also without them.

    This cannot wait for a refusal, since a wrong answer may end the episode.
    """
    known = {command.casefold() for command in listed}
    for command, weight in proposals:
        bare = _BRACKETED_PROSE.sub("", drop_marks(command))
        if bare == command or command.casefold() in known:
            yield command, weight
        else:
            yield bare, _BARE_SHARE * weight
            yield command, (1 - _BARE_SHARE) * weight
