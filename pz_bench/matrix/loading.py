"""Reads a matrix by name or file, and applies ``--set`` to it."""

import copy
import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.config import merge_settings, parse_settings
from pz_agents.config.files import SUFFIXES, read_settings_file, read_settings_value
from pz_agents.config.keys import allow_keys
from pz_bench.matrix.inclusion import include_matrix, remove_matrix
from pz_bench.matrix.paths import resolve_paths
from pz_bench.matrix.schema import Matrix, Row
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError, did_you_mean

BUILT_IN = Path(__file__).parents[1] / "matrices"
_SMALL_GRID = "small-grid"

_SHARED_OVERRIDE = re.compile(r"seeds=.*|episodes=\d+")
"""An override that applies to an included matrix too. Its endless games refuse `episodes=all`."""

_LOCAL_OVERRIDES = ("rows.", "adjust.", "name=", "title=", "question=", "answer=")
"""The overrides that cannot reach an included matrix."""

Overrides = Sequence[str | Mapping[str, Any]] | Mapping[str, Any]


def matrix_names() -> tuple[str, ...]:
    """Return the names of the built-in matrices."""
    return tuple(sorted(path.stem for path in BUILT_IN.glob("*.yaml")))


def find_published_store(name: str) -> Path | None:
    """Return the packed results of a built-in matrix, if they come with pz."""
    archive = BUILT_IN / f"{name}.tar.xz"
    return archive if name in matrix_names() and archive.is_file() else None


def load_matrix(source: str | Mapping[str, Any], overrides: Overrides = ()) -> Matrix:
    """Read a matrix by built-in name or file path, then apply ``--set`` overrides.

    Args:
        source: a name of ``matrix_names()`` or a ``.yaml``, ``.yml``, ``.toml`` or ``.json`` file,
            or the keys of such a file.
        overrides: ``path=value`` texts, or a dictionary of paths; see ``apply_override``.

    Raises:
        ConfigError: no such matrix, not readable, or a key or value in it is wrong.
    """
    if not isinstance(source, str):
        return parse_matrix({"name": "adhoc", **source}, overrides, "the matrix")
    path = _locate(source)
    values = read_settings_file(path)
    if path.parent != BUILT_IN:
        values = resolve_paths(values, path.parent)
        allow_keys(values)
    return parse_matrix({"name": path.stem} | values, overrides, source)


def parse_matrix(values: Mapping[str, Any], overrides: Overrides, source: str) -> Matrix:
    """Apply ``--set`` overrides to what was read from ``source`` and check it.

    Raises:
        ConfigError: a key or value is wrong; unknown keys come with the nearest right one.
    """
    if values.get("include", _SMALL_GRID) != _SMALL_GRID:
        raise ConfigError(
            f"{source}: `include` takes only `{_SMALL_GRID}`, not `{values['include']}`"
        )
    spelled = list(spell_overrides(overrides))
    shared = [override for override in spelled if not override.startswith(_LOCAL_OVERRIDES)]
    if not all(map(_SHARED_OVERRIDE.fullmatch, shared)):
        # Any other override is written for the matrix's own rows and tables.
        values = _drop_small_grid(values, source)
    own = {key: value for key, value in values.items() if key != "include"}
    for override in spelled:
        own = apply_override(own, override)
    matrix = parse_settings(Matrix, own, source)
    if "include" in values:
        return include_matrix(matrix, load_matrix(_SMALL_GRID, shared))
    return matrix


def _drop_small_grid(values: Mapping[str, Any], source: str) -> Mapping[str, Any]:
    """Return a matrix without `include`, or without what that has added to a loaded one."""
    marks = [row.get("included") for row in _entries(values, "rows")]
    if "include" in values:
        own = {key: value for key, value in values.items() if key != "include"}
    elif any(marks) and not all(marks):
        matrix = remove_matrix(parse_settings(Matrix, values, source), load_matrix(_SMALL_GRID))
        own = matrix.model_dump(mode="json", exclude_unset=True)
        if not matrix.tables:  # so that `tables.title=` makes one
            del own["tables"]
    else:
        return values
    warn_once(
        f"{source}: the rows of `{_SMALL_GRID}` are left out. Only their seeds and their number "
        "of episodes can be changed"
    )
    return own


def spell_overrides(overrides: Overrides, prefix: str = "") -> Iterator[str]:
    """Yield each override as ``path=value``; a nested dictionary gives one for each of its values.

    Raises:
        ConfigError: a value is none that a matrix file could hold.
    """
    if isinstance(overrides, str):
        yield overrides
    elif isinstance(overrides, Mapping):
        for key, value in overrides.items():
            if value and isinstance(value, Mapping) and not any("." in str(k) for k in value):
                yield from spell_overrides(value, f"{prefix}{key}.")
                continue
            try:
                yield f"{prefix}{key}={json.dumps(value, ensure_ascii=False, default=os.fspath)}"
            except TypeError:
                raise ConfigError(f"overrides: `{key}` is no plain value: {value!r:.80}") from None
    else:
        for override in overrides:
            yield from spell_overrides(override)


def apply_override(values: Mapping[str, Any], override: str) -> dict[str, Any]:
    """Return ``values`` with one ``path=value`` set.

    A path that begins with a key of the matrix (``seeds``, ``defaults.episodes``,
    ``rows.0.models``) is set there; any other (``episodes``, ``train.steps``) is set in every row,
    and in every entry of ``adjust`` that would replace it. ``seeds`` replaces those of rows and of
    ``adjust`` too. The value is read as YAML.

    Raises:
        ConfigError: no ``=``, or the path leads nowhere.
    """
    path, equals, text = override.partition("=")
    keys = path.strip().split(".")
    if not equals or not all(keys):
        raise ConfigError(f"--set {override}: write it as path=value, e.g. --set episodes=8")
    value = read_settings_value(text, f"--set {override}")
    result = copy.deepcopy(dict(values))
    for key in ("rows", "adjust"):
        if isinstance(result.get(key), dict):  # one entry stands for a list of one
            result[key] = [result[key]]
    if keys[0] in Matrix.model_fields:
        _put(result, keys, value, override)
        if keys == ["seeds"]:
            for part in (*_entries(result, "rows"), *_entries(result, "adjust")):
                part.pop("seeds", None)
        return result
    if keys[0] not in Row.model_fields:
        known = (*Matrix.model_fields, *Row.model_fields)
        hint = did_you_mean(keys[0], known)
        raise ConfigError(
            f"--set {override}: unknown key `{keys[0]}`.{hint} Known: {', '.join(known)}"
        )
    for row in _entries(result, "rows"):
        if not (keys == ["models"] and _is_scripted_control(row, result)):
            _put(row, keys, value, override)
    for entry in _entries(result, "adjust"):
        held = entry.get(keys[0])
        if isinstance(held, dict) and len(keys) == 1 and isinstance(value, dict):
            held.update(merge_settings(held, value))
        elif held is not None and (len(keys) == 1 or (isinstance(held, dict) and keys[1] in held)):
            _put(entry, keys, value, override)
    return result


def _is_scripted_control(row: Mapping[str, Any], matrix: Mapping[str, Any]) -> bool:
    """Return whether a row is a control whose model is a script, which no other model replaces."""
    models = row.get("models") or [""]
    scripts = all(
        str(model).startswith("scripted:")
        for model in ([models] if isinstance(models, str) else models)
    )
    return scripts and row.get("label", "") in (matrix.get("controls") or ())


def _entries(values: Mapping[str, Any], key: str) -> list[dict[str, Any]]:
    """Return the mappings in the list at ``key``; validation reports anything else there."""
    items = values.get(key)
    if not isinstance(items, list | tuple):
        return []
    return [item for item in items if isinstance(item, dict)]


def _locate(source: str) -> Path:
    is_file = Path(source).suffix.lower() in SUFFIXES
    path = Path(source) if is_file else BUILT_IN / f"{source}.yaml"
    if path.is_file():
        return path
    kind, hint = ("file ", "") if is_file else ("", did_you_mean(source, matrix_names()))
    raise ConfigError(
        f"No matrix {kind}`{source}`.{hint} Built in: {', '.join(matrix_names())}, e.g. "
        "pz-bench plan --matrix core; or give a .yaml, .toml or .json file."
    )


def _put(values: Any, keys: Sequence[str], value: Any, override: str) -> None:
    """Set ``value`` in nested mappings and lists, making mappings on the way."""
    key: str | int = keys[0]
    if isinstance(values, list):
        if not keys[0].isdigit() or int(keys[0]) >= len(values):
            raise ConfigError(f"--set {override}: `{key}` is no index below {len(values)}")
        key = int(keys[0])
    elif not isinstance(values, dict):
        path = override.partition("=")[0].strip().removesuffix(f".{'.'.join(keys)}")
        raise ConfigError(f"--set {override}: `{path}` holds no keys")
    elif len(keys) > 1 and values.get(key) is None:
        values[key] = {}
    if len(keys) > 1:
        _put(values[key], keys[1:], value, override)
    elif value and isinstance(value, dict) and isinstance(values, dict) and _merges(override):
        values.update(merge_settings(values, {keys[0]: value}))
    else:
        values[key] = value


def _merges(override: str) -> bool:
    """Return whether an override is of training settings, where a mapping adds to the one there."""
    return not {"train", "sft"}.isdisjoint(override.partition("=")[0].strip().split("."))
