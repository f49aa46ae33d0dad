"""Reads ``anchors.json``, the published figures that come with pz.

A source's ``turns`` is its turn limit, or one for each environment. ``other_measure`` has globs
over ``SYSTEM @ ENVIRONMENT`` for figures that are not the mean final score of a column's episodes.
"""

import fnmatch
import functools
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any


@functools.cache
def load_sources() -> tuple[Mapping[str, Any], ...]:
    """Return every source: key, source, protocol, how it was checked, and its figures."""
    return tuple(json.loads(Path(__file__).with_suffix(".json").read_bytes()))


def find_sources(pattern: str) -> list[Mapping[str, Any]]:
    """Return the sources in percent whose key matches a glob."""
    in_percent = (source for source in load_sources() if source["unit"] == "percent")
    return [source for source in in_percent if fnmatch.fnmatchcase(source["key"], pattern)]
