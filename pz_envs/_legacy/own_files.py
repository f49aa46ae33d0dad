"""Up to 0.7.0 two math sets had no download, and users put their own files into ``PZ_DATA``."""

from __future__ import annotations

import os
from pathlib import Path

_SUPPLIED_BY_USERS = ("math/aime25.jsonl", "math/olympiadbench.jsonl")


def has_own_file(name: str) -> bool:
    """Return whether the user has supplied this file; a download must not replace or hide it."""
    root = os.environ.get("PZ_DATA")
    if not root or name not in _SUPPLIED_BY_USERS:
        return False
    path = Path(root, name).expanduser()
    return path.is_file() or path.with_suffix(".parquet").is_file()
