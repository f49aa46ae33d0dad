"""Spells settings as users type them, and says where they differ from a run's."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from typing import Any


def spell_setting(name: str, value: Any) -> str:
    """Return ``name=value`` as ``--set`` takes it."""
    is_word = isinstance(value, str) and value and " " not in value
    return f"{name}={value if is_word else json.dumps(value, default=str)}"


def compare_settings(
    given: Mapping[str, Any], run: Mapping[str, Any], names: Iterable[str]
) -> list[str]:
    """Return a phrase such as ``max_turns=2 (the run: 3)`` for each of ``names`` that differs."""
    phrases = []
    for name in names:
        ours, theirs = given.get(name), run.get(name)
        if ours != theirs and not _is_same_file(ours, theirs):
            now = f"no {name}" if ours is None else spell_setting(name, ours)
            before = "not set" if theirs is None else json.dumps(theirs, default=str)
            phrases.append(f"{now} (the run: {before})")
    return phrases


def describe_other_play(policy: str, differences: Iterable[str]) -> str:
    """Return the line that names the phrases of ``compare_settings``."""
    return f"{policy} is played differently than in its run: {', '.join(differences)}"


def _is_same_file(first: Any, second: Any) -> bool:
    """Return whether both values are paths of one file, or of one object in a file."""
    if not (isinstance(first, str) and isinstance(second, str)):
        return False
    return os.path.abspath(os.path.expanduser(first)) == os.path.abspath(os.path.expanduser(second))
