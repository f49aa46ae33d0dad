"""Keeps the hash of a script's object that holds one of pz's own families."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pz_envs.families import Family

_WITH_NEW_FIELDS = ("countdown", "jericho", "math", "textworld")
"""The families of release 0.6.0 that set a field which it lacked."""


def drop_new_fields(value: Any) -> Any:
    """Return such a family as release 0.6.0 had it, and any other value as it is."""
    if type(value) is Family and value.name in _WITH_NEW_FIELDS:
        return replace(value, has_rooms=False, stop_command=None, lists_commands=True)
    return value
