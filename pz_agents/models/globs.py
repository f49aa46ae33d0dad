"""Chooses among the globs by which users give prices and roles to models."""

import fnmatch
import re
from collections.abc import Iterable

_WILDCARD = re.compile(r"[*?]|\[[^]]+\]")


def best_glob(name: str, globs: Iterable[str]) -> str | None:
    """Return the most specific of the globs that match ``name``; None if none does.

    That is the name itself, else the glob with the most literal characters, else the first.
    """
    matching = (glob for glob in globs if glob == name or fnmatch.fnmatchcase(name, glob))
    return max(
        matching, key=lambda glob: (glob == name, len(_WILDCARD.sub("", glob))), default=None
    )
