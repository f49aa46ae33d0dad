"""Tells a proposed command from a remark behind it, as in ``open safe (it is shut)``.

A colon or a bracket may also be part of an answer, so the form that the model wrote always stays.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

_BRACKETED_PROSE = re.compile(r" \([^()]*[^\W\d]{2} [^\W\d]{2}[^()]*\)$")
_POSSIBLE_REMARK = re.compile(
    r"(?:[:,;.] | [(\[#]| (?:-+|[-=]>|\u2192|//|because|since) ).*[^\W\d]{2}.*"
)

_BARE_SHARE = 0.75
"""Of the weight of a proposal that ends with prose in brackets, what goes to its bare form."""


def drop_remark(command: str) -> str:
    """Return a command without the end that may be a remark."""
    return _POSSIBLE_REMARK.sub("", command) or command


def with_bare_forms(
    proposals: Iterable[tuple[str, float]], listed: Sequence[str]
) -> Iterator[tuple[str, float]]:
    """Yield weighted proposals; one that ends with prose in brackets also without it.

    This cannot wait for a refusal, since a wrong answer may end the episode.
    """
    known = {command.casefold() for command in listed}
    for command, weight in proposals:
        bare = _BRACKETED_PROSE.sub("", command)
        if bare == command or command.casefold() in known:
            yield command, weight
        else:
            yield bare, _BARE_SHARE * weight
            yield command, (1 - _BARE_SHARE) * weight
