"""Writes and reads the files of a run with their format version.

Files that hold only names and numbers have no version of their own: ``metrics.jsonl``,
``timings.jsonl``, plain weights, and a policy's ``commands.json``. Theirs is that of the
``config.json`` or ``manifest.json`` beside them.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.policy_records.runs import upgrade_config
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.errors import DataError
from pz_envs.files import write_atomic


def write_json(path: Path, values: Mapping[str, Any], **layout: Any) -> None:
    """Write ``values`` and the format version; ``layout`` are arguments of ``json.dumps``."""
    write_atomic(path, json.dumps({FORMAT_KEY: FORMAT_VERSION, **values}, **layout))


def read_json(path: Path) -> dict[str, Any]:
    """Return the values in a JSON file of a run.

    Raises:
        NewerFormatError: a later release wrote it.
        DataError: it cannot be read.
    """
    return {key: value for key, value in read_versioned_json(path).items() if key != FORMAT_KEY}


def read_versioned_json(path: Path) -> dict[str, Any]:
    """Return what ``read_json`` does, with the format version, which migrations need."""
    try:
        values = json.loads(path.read_bytes())
    except (OSError, ValueError, RecursionError) as error:
        raise DataError(f"{path} cannot be read: {error}") from None
    version = values.get(FORMAT_KEY) if isinstance(values, dict) else None
    return {**_without_version(values, path), FORMAT_KEY: version}


def read_config_json(path: Path) -> dict[str, Any]:
    """Return the settings in a run's ``config.json`` of any release, in today's format.

    Raises:
        NewerFormatError: a later release wrote it.
        DataError: it cannot be read.
    """
    return upgrade_config(read_versioned_json(path), path.parent)


def check_json_format(path: Path) -> None:
    """Refuse a JSON file of a later release. A missing or damaged file passes."""
    try:
        version = json.loads(path.read_bytes()).get(FORMAT_KEY)
    except OSError, ValueError, RecursionError, AttributeError:
        return
    check_format(version, path)


def write_tensors(path: Path, state: Mapping[str, Any]) -> None:
    """Write tensors and plain values with ``torch.save``, and the format version."""
    import torch

    torch.save({**state, FORMAT_KEY: FORMAT_VERSION}, path)


def read_tensors(path: Path) -> dict[str, Any]:
    """Return what ``write_tensors`` wrote, on the CPU.

    Raises:
        NewerFormatError: a later release wrote it.
    """
    import torch

    return _without_version(torch.load(path, weights_only=True, map_location="cpu"), path)


def _without_version(values: Any, path: Path) -> dict[str, Any]:
    if not isinstance(values, dict):
        raise DataError(f"{path} cannot be read: it holds a {type(values).__name__}")
    check_format(values.pop(FORMAT_KEY, None), path)
    return values
