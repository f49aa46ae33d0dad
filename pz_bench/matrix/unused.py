"""Finds what a user named, in a matrix or on the command line, that reaches no cell.

Each finding is a line for ``plan`` and ``run`` to print. None of them stops a command.
"""

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from pz_agents.algorithms import is_algorithm
from pz_agents.config.files import read_settings_value
from pz_agents.sdk.loading import complete_name
from pz_bench.cell import CellSettings, CellSpec, is_guided, is_trained, uses_model
from pz_bench.matrix.expansion import locate_agent
from pz_bench.matrix.names import covers, covers_row, is_glob, match_environments
from pz_bench.matrix.schema import Exclude, Matrix
from pz_envs import catalog
from pz_envs.errors import did_you_mean
from pz_envs.families import short_name

_FOR_TRAINED = ("train", "sft", "tests", "players", "best")
_ABSENT = object()


def list_unmatched_entries(matrix: Matrix, cells: Sequence[CellSpec]) -> Iterator[str]:
    """Yield a line for each entry of `adjust` and `exclude` that covers no cell.

    ``cells`` are those of the matrix and the added ones. Cells that are left out count too.
    """
    played = {(spec.algorithm, spec.source.env, spec.model) for spec in cells}
    tested = {(spec.algorithm, spec.env, spec.model) for spec in cells}
    for row in matrix.rows:
        tests = [test for part in (row, *matrix.adjust) for test in part.tests]
        envs = match_environments(row.environments, matrix.name)
        further = match_environments([e for test in tests for e in test.environments], matrix.name)
        for algorithm, model in itertools.product(
            map(complete_name, row.algorithms), row.models or (None,)
        ):
            own = model if uses_model(algorithm) or is_guided(algorithm) else None
            played |= {(algorithm, env, own) for env in envs}
            tested |= {(algorithm, env, own) for env in (*envs, *further)}
    sections: tuple[tuple[str, Sequence[Exclude], Any], ...] = (
        ("adjust", matrix.adjust, played),
        ("exclude", matrix.exclude, tested),
    )
    for section, entries, places in sections:
        for number, entry in enumerate(entries):
            if any(covers(entry, *place) for place in places):
                continue
            globs = [(key, getattr(entry, key)) for key in ("algorithm", "env", "model")]
            named = ", ".join(f"{key}: {glob}" for key, glob in globs if glob != "*")
            hints = (
                did_you_mean(glob, {short_name(place[index] or "") for place in places})
                for index, (key, glob) in enumerate(globs)
                if not any(covers(Exclude(**{key: glob}), *place) for place in places)
            )
            yield f"`{section}.{number}` ({named}) matches no cell.{''.join(hints)}"


def list_unmatched_labels(matrix: Matrix) -> Iterator[str]:
    """Yield a line for each entry of `exclude` whose `row_label` no row has."""
    for number, entry in enumerate(matrix.exclude):
        if not any(covers_row(entry, row) for row in matrix.rows):
            hint = did_you_mean(entry.row_label, {row.label for row in matrix.rows})
            yield f"`exclude.{number}` (row_label: {entry.row_label}) matches no row.{hint}"


def list_unused_keys(matrix: Matrix, overrides: Sequence[str]) -> Iterator[str]:
    """Yield a line for each key of a row that none of the row's algorithms takes."""
    in_all_rows = {_path(override)[0] for override in overrides}
    for number, row in enumerate(matrix.rows):
        names = [complete_name(name) for name in row.algorithms]
        unused: dict[str, str] = {}
        if not any(is_trained(name) or is_algorithm(name) for name in names):
            unused = dict.fromkeys(_FOR_TRAINED, "training")
        if not any(uses_model(name) or is_guided(name) for name in names):
            unused["models"] = "a language model"
        for key, need in unused.items():
            if getattr(row, key) and key not in in_all_rows:
                given = f" ({', '.join(row.models)})" if key == "models" else ""
                yield (
                    f"`rows.{number}.{key}`{given} has no effect: it is for algorithms with "
                    f"{need}, and the row has {', '.join(row.algorithms)}"
                )


def list_unused_overrides(overrides: Sequence[str], cells: Sequence[CellSpec]) -> Iterator[str]:
    """Yield a line for each ``--set`` of a cell's setting that none of ``cells`` has."""
    for override in overrides:
        path = _path(override)
        keys = path[1:] if path[0] == "defaults" else path
        value = read_settings_value(override.partition("=")[2], "--set")
        if not keys or not value:
            continue
        if keys[0] == "models":
            is_used = any(spec._named_model for spec in cells)
        elif keys[0] in ("tests", "players", "best"):
            is_used = any(spec.is_trained for spec in cells)
        elif keys[0] in CellSettings.model_fields:
            held = [_look_up(spec, keys) for spec in cells]
            # Texts may have become full paths or counts, and mappings are merged.
            is_exact = path[0] == "defaults" and isinstance(value, int | float)
            is_used = value in held if is_exact else any(item is not _ABSENT for item in held)
        else:
            continue
        if not is_used:
            cause = "rows replace it, or " if path[0] == "defaults" else ""
            yield f"--set {override} has no effect: {cause}no selected cell takes it"


def list_missing_pairs(
    algorithms: Sequence[str], environments: Sequence[str], cells: Sequence[CellSpec]
) -> Iterator[str]:
    """Yield a line for each name of ``-a`` and ``-e``, or pair of them, that has no cell."""
    pairs = {(spec.algorithm, env) for spec in cells for env in (spec.env, spec.source.env)}
    players = [locate_agent(name) for name in algorithms if not is_glob(name)]
    envs = [catalog.find(name).id for name in environments if not is_glob(name)]
    for player, env in itertools.product(players or [""], envs or [""]):
        if not any(player in ("", name) and env in ("", played) for name, played in pairs):
            named = " on ".join(short_name(name) for name in (player, env) if name)
            yield (
                f"left out: {named}. The matrix excludes it, has the environment only as a test "
                "or without its data, or has it with other models than those selected"
            )


def _path(override: str) -> list[str]:
    return override.partition("=")[0].strip().split(".")


def _look_up(spec: CellSpec, keys: Sequence[str]) -> Any:
    """Return the cell's setting at ``keys``; ``_ABSENT`` if it has none."""
    first = "train" if keys[0] == "sft" and spec.algorithm == "sft" else keys[0]
    value = getattr(spec, first)
    if value is None or value == {}:
        return _ABSENT
    for key in keys[1:]:
        if isinstance(value, Mapping):
            value = value.get(key, _ABSENT)
    return value
