"""Up to release 0.4.0, a run on ``./game.py:Doors`` had that colon in its default folder's name."""

from __future__ import annotations

import os
import re

_OLD_NAME = re.compile(r"(--[\w-]+=)?((?:.*/)?runs/)([^/]*:[^/]*-s\d+)(/.*)?")


def follow_run_name(text: str) -> str:
    """Return a path or an option with today's name of a run's folder, if only that one exists."""
    if (match := _OLD_NAME.fullmatch(str(text))) is None:
        return text
    option, above, old, below = match.groups("")
    new = above + old.replace(".py:", "-").replace(":", "-")
    return option + new + below if os.path.isdir(new) and not os.path.exists(above + old) else text
