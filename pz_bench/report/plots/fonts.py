"""Fonts for the letters that matplotlib's own font lacks, such as Chinese ones.

Plots without such letters use no font of this machine, so they are the same everywhere.
"""

import functools
from typing import NamedTuple

from matplotlib import font_manager

FAMILY = "DejaVu Sans"

_UPRIGHT_WEIGHT = 400


class Fonts(NamedTuple):
    """The font families that a text needs, and its letters that none on this machine has."""

    families: tuple[str, ...]
    missing: str


@functools.lru_cache(maxsize=8)
def choose_fonts(text: str) -> Fonts:
    """Return matplotlib's own font, then as many of this machine's as the text needs."""
    families = [FAMILY]
    letters = "".join(dict.fromkeys(c for c in text if c.isprintable() and not c.isascii()))
    missing = letters and _lacking(font_manager.findfont(FAMILY), letters)
    for entry in _installed_fonts() if missing else ():
        if (rest := _lacking(entry.fname, missing)) != missing:
            families.append(entry.name)
            if not (missing := rest):
                break
    return Fonts(tuple(families), missing)


def _installed_fonts() -> list[font_manager.FontEntry]:
    """Return this machine's fonts, plain sans-serif ones first; matplotlib's list may be old."""
    manager = font_manager.fontManager
    known = {entry.fname for entry in manager.ttflist}
    for path in sorted(set(font_manager.findSystemFonts()) - known):
        try:
            manager.addfont(path)
        except OSError, RuntimeError, ValueError:  # FreeType cannot read every font file
            continue
    # "Last Resort" has a box for every letter.
    upright = (e for e in manager.ttflist if e.style == "normal" and "Last Resort" not in e.name)
    return sorted(
        upright, key=lambda e: ("Sans" not in e.name, e.weight != _UPRIGHT_WEIGHT, e.name)
    )


def _lacking(path: str, letters: str) -> str:
    try:
        font = font_manager.get_font(path)
    except OSError, RuntimeError:  # it was removed, or has only bitmaps
        return letters
    return "".join(letter for letter in letters if not font.get_char_index(ord(letter)))
