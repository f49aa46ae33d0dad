"""Reads the things that ScienceWorld's description of a room or of the inventory names.

Each indented line is a series of phrases. A phrase names a thing, or gives the state of the thing
before it: ``a stove, which is turned off. On the stove is: a metal pot (containing soap).``
Names are shortened to a form that the engine's parser accepts.
"""

import functools
import re
from dataclasses import dataclass, replace
from typing import Any

_CONTENTS = "(containing "
_SEPARATOR = re.compile(r"(\(containing |\))|[,.:]")
_ASIDE = re.compile(
    r"\((?!containing )[^()]*\)"
    r"|its [\w ]+ is connected to:[^.]*"
    r"|A drain, which is \w+"
    r"| titled [^,)]*"
)
_IGNORED = re.compile(
    r"(which|that|with|currently|on fire|nothing|[Tt]he|On the|A door|a substance called air)\b"
)
_ARTICLE = re.compile(r"^(?:[Aa]n? )?(?:substance called )?")
_NOT_IN_NAME = re.compile(
    r"^.* (?=(?:pillow|flower)$)|^red (?=apple$)"  # colours that the parser does not know
    r"|(?<= stage) with .*"  # a plant's traits
    r"| (?:approximately|at the) .*"  # a position on an inclined plane
)
_SUBSTANCE = re.compile(r"substance called |liquid | (?:paint|juice)$")
_STATES: tuple[tuple[str, dict[str, Any]], ...] = (
    (r"which is (turned off|deactivated)", {"is_on": False}),
    (r"which is (turned on|activated)", {"is_on": True}),
    (r"The .+ door is closed", {"is_furniture": True, "is_closed": True}),
    (r"(In|On) the .+ is", {"is_furniture": True}),
)


@dataclass(frozen=True, slots=True)
class Thing:
    """A thing that the player sees.

    vessel: the name of the vessel that it is in, if any.
    is_vessel: it shows its contents in brackets, as cups, pots and boxes do.
    is_furniture: it has a door, or shows its contents in a sentence, as tables and sinks do.
    is_on: the state of its switch; None if it has none.
    """

    name: str
    vessel: str | None = None
    is_substance: bool = False
    is_vessel: bool = False
    is_furniture: bool = False
    is_closed: bool = False
    is_on: bool | None = None


def read_things(description: str) -> list[Thing]:
    """Return the things of a description, also those in or on others, in its order."""
    lines = (line for line in description.splitlines() if line.startswith("\t"))
    return [thing for line in lines for thing in _read_line(line)]


@functools.lru_cache(maxsize=4096)
def _read_line(line: str) -> tuple[Thing, ...]:
    things: list[Thing] = []
    vessels: list[str] = []
    for part in filter(None, _SEPARATOR.split(_ASIDE.sub("", line))):
        phrase = " ".join(part.split())
        state = next((state for form, state in _STATES if re.fullmatch(form, phrase)), None)
        if part == ")":
            del vessels[-1:]
        elif part == _CONTENTS:
            if things:
                things[-1] = replace(things[-1], is_vessel=True)
                vessels.append(things[-1].name)
        elif state:
            if things:
                things[-1] = replace(things[-1], **state)
        elif phrase and not _IGNORED.match(phrase):
            thing = Thing(
                name=_NOT_IN_NAME.sub("", _ARTICLE.sub("", phrase)),
                vessel=vessels[-1] if vessels else None,
                is_substance=bool(_SUBSTANCE.search(phrase)),
            )
            things.append(thing)
    return tuple(things)
