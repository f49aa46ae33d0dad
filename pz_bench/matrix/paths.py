"""Finds the files that a matrix names in its own folder, where the working folder lacks them.

Only code, players, models and data are looked for there. Any other path may be an output.
"""

import os
import re
import shlex
from pathlib import Path
from typing import Any

from pz_agents.sdk._external import command_prefix

_PROSE = ("name", "title", "question", "answer", "note", "label", "column_label", "display_names")
_INPUTS = ("algorithms", "algorithm", "models", "model", "path", "source", "datasets")
_CODE = re.compile(r"(.+\.py)(:[\w.]+)?")


def resolve_paths(values: Any, folder: Path, key: str = "") -> Any:
    """Return a matrix file's values of ``key``, with the paths that lead into ``folder``."""
    if key in _PROSE:
        return values
    if isinstance(values, dict):
        return {name: resolve_paths(value, folder, name) for name, value in values.items()}
    if isinstance(values, list):
        return [resolve_paths(value, folder, key) for value in values]
    if not isinstance(values, str):
        return values
    if prefix := command_prefix(values):
        words = values.removeprefix(prefix).split(" ")
        paths = ((word, _find_path(word, folder)) for word in words)
        return prefix + " ".join(
            word if path == word else shlex.quote(path) for word, path in paths
        )
    if code := _CODE.fullmatch(values):
        return _find_path(code[1], folder) + (code[2] or "")
    return _find_path(values, folder) if key in _INPUTS else values


def _find_path(text: str, folder: Path) -> str:
    """Return ``text`` within ``folder`` if only that exists. A bare word is a name of pz's."""
    is_path = re.search(r"[./]", text) and not os.path.exists(text)
    return os.path.abspath(folder / text) if is_path and os.path.exists(folder / text) else text
