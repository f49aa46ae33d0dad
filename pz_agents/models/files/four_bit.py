"""Says whether a model is loaded in 4 bits, from its name and its JSON files.

``MODEL?load_in_4bit=true`` asks for it. A checkpoint that bitsandbytes has quantized needs no such
argument, and neither does an adapter that pz has trained on 4-bit weights: its folder has a mark.
``weights/quantized.py`` does the loading.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.errors import WrongModelError
from pz_agents.models.files.folders import read_config
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format

ARGUMENT = "load_in_4bit"
"""The argument after a model's name. It is not passed to the chat template."""

MARK_FILE = "pz_4bit.json"
"""Marks an adapter whose base is loaded in 4 bits; holds a format version."""


def asks_for_4bit(arguments: Mapping[str, Any]) -> bool:
    """Return whether the arguments after a model's name ask for 4 bits.

    Raises:
        WrongModelError: the argument is neither true nor false.
    """
    value = arguments.get(ARGUMENT, False)
    if not isinstance(value, bool):
        raise WrongModelError(f"{ARGUMENT}={value} must be true or false")
    return value


def add_4bit_argument(spec: str) -> str:
    """Return the name of the local model ``spec`` in 4 bits."""
    return f"{spec}{'&' if '?' in spec else '?'}{ARGUMENT}=true"


def is_4bit_config(config: Mapping[str, Any]) -> bool:
    """Return whether a ``config.json`` is that of a 4-bit checkpoint of bitsandbytes."""
    return bool((config.get("quantization_config") or {}).get(ARGUMENT))


def has_4bit_mark(adapter: Path) -> bool:
    """Return whether an adapter was trained on 4-bit weights.

    Raises:
        DataError: a later release wrote it.
    """
    if not (adapter / MARK_FILE).is_file():
        return False
    check_format(read_config(adapter / MARK_FILE).get(FORMAT_KEY), adapter)
    return True


def write_4bit_mark(adapter: Path) -> None:
    """Record that an adapter was trained on 4-bit weights."""
    (adapter / MARK_FILE).write_text(json.dumps({FORMAT_KEY: FORMAT_VERSION}) + "\n", "utf-8")
