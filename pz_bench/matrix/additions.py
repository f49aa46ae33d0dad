"""Adds the cells that ``-a`` and ``-e`` name and a matrix lacks.

A new algorithm plays the matrix's tasks, with the models and settings of a row like it, so that
its scores are paired with the others. A new environment is played by the matrix's algorithms.
"""

import itertools
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any

import pydantic

from pz_agents.algorithms import TRAINERS, is_algorithm, load_algorithm, short_name
from pz_agents.config import merge_settings
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.loading import complete_name, load_object
from pz_bench.cell import CellSpec, check_algorithm, uses_model
from pz_bench.cell.contents import locate
from pz_bench.cell.outputs import note_import_writes
from pz_bench.matrix import Matrix, Row, expand, parse_matrix
from pz_bench.matrix.expansion import locate_agent, match_names, rows_on
from pz_bench.matrix.names import is_glob, match_environments
from pz_envs import catalog
from pz_envs._arguments import read_signature
from pz_envs._fetching import missing_for
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

_TASK_KEYS = ("env_kwargs", "episodes", "max_turns", "tests", "seeds", "optional", "presets")
_PROTOCOL_KEYS = ("tasks", "protocol", "files")
_PLAYER_KEYS = ("models", "agent_kwargs", "train", "sft", "best", "presets")


@note_import_writes()
def add_cells(
    matrix: Matrix,
    cells: Sequence[CellSpec],
    algorithms: Sequence[str],
    environments: Sequence[str],
    overrides: Sequence[str],
) -> list[CellSpec]:
    """Return the cells that the names ask for and that are not among ``cells``.

    Args:
        matrix: as its file and the overrides have it.
        cells: those of the matrix.
        algorithms: names and globs; only a name can add a cell. None: all of the matrix.
        environments: likewise.
        overrides: of ``--set``; those of rows hold for the new cells too.

    Raises:
        ConfigError: a name is no algorithm or environment.
    """
    known_players, known_envs = {spec.algorithm for spec in cells}, {spec.env for spec in cells}
    named = [locate_agent(name) for name in algorithms if not is_glob(name)]
    new_players = [name for name in named if name not in known_players]
    named_envs = [catalog.find(name).id for name in environments if not is_glob(name)]
    # An optional row's environment that is not here is the matrix's own.
    new_envs = [env for env in named_envs if not rows_on(matrix, env) and env not in known_envs]
    for name in new_players:
        check_algorithm(name)
    players = [*new_players, *sorted(match_names(algorithms, known_players))]
    envs = [*new_envs, *sorted(match_names(environments, known_envs, environments=True))]
    present = {(spec.algorithm, env) for spec in cells for env in (spec.env, spec.source.env)}
    is_empty = present.isdisjoint(itertools.product(players, envs))

    def is_asked_for(name: str, env: str) -> bool:
        """Return whether both are named, or one of them would else have no cell."""
        has_player = any((name, other) in present for other in envs)
        has_env = any((other, env) in present for other in players)
        if name in named and (env in named_envs or not has_player):
            return True
        return is_empty or (env in named_envs and not has_env)

    pairs = [
        pair
        for pair in itertools.product(players, envs)
        if pair not in present and is_asked_for(*pair)
    ]
    rows = [
        _make_row(part, name, env, cells)
        for name, env in pairs
        # A further test set is played by what was trained elsewhere.
        if rows_on(matrix, env) or env in new_envs
        if name in named or name not in TRAINERS or _lists_commands(env)
        for part in _split_by_game(matrix, env)
    ]
    if not rows:
        return []
    values = matrix.model_dump(exclude_unset=True, include={"name", "seeds", "adjust", "exclude"})
    in_rows = [
        text for text in overrides if text.split("=")[0].split(".")[0].strip() in Row.model_fields
    ]
    added = expand(parse_matrix(values | {"rows": rows}, in_rows, matrix.name))
    known = {spec.model_dump_json() for spec in cells}
    return [_drop_foreign_kwargs(spec) for spec in added if spec.model_dump_json() not in known]


def _split_by_game(matrix: Matrix, env: str) -> list[Matrix]:
    """Return a matrix for each row of a leaderboard on ``env``, since each may be another game."""
    rows = rows_on(matrix, env) if matrix.leaderboard else ()
    return [matrix.model_copy(update={"rows": (row,)}) for row in rows] or [matrix]


def _kind(algorithm: str) -> tuple[bool, bool]:
    """Return whether an algorithm is trained, and whether it has a language model."""
    return algorithm in TRAINERS or is_algorithm(algorithm), uses_model(algorithm)


def _make_row(
    matrix: Matrix, algorithm: str, env: str, cells: Sequence[CellSpec]
) -> dict[str, Any]:
    """Return a row with the tasks of a row on ``env``, and the settings of the nearest player."""

    def likeness(row: Row) -> tuple[bool, bool, bool]:
        names = [locate(complete_name(name)) for name in row.algorithms]
        kinds, kind = set(map(_kind, names)), _kind(algorithm)
        return algorithm in names, kind in kinds, kind[1] and bool(row.models)

    on_env = rows_on(matrix, env)
    player = max([*on_env, *matrix.rows], key=likeness)
    values = matrix.defaults.model_dump(exclude_unset=True)
    family = catalog.find(env).family
    played = (
        name for row in matrix.rows for name in match_environments(row.environments, matrix.name)
    )
    if all(catalog.find(name).family != family for name in played):
        values.pop("env_kwargs", None)
    parts: list[tuple[Row, Sequence[str]]] = [(player, _PLAYER_KEYS)]
    if on_env:
        peer = max(on_env, key=likeness)
        parts.append((peer, (*_TASK_KEYS, *_PROTOCOL_KEYS)))
        if peer is not player and uses_model(algorithm) and likeness(peer)[1]:
            # The column decides the model, the replies and the budget; options are an algorithm's.
            budget = {key: value for key, value in peer.train.items() if key != "options"}
            parts.append((peer.model_copy(update={"train": budget}), _PLAYER_KEYS))
    for row, keys in parts:
        for key, value in row.model_dump(exclude_unset=True, include=set(keys)).items():
            values = merge_settings(values, {key: value})
    if algorithm in TRAINERS and not likeness(player)[0]:  # each has settings of its own
        values = {key: value for key, value in values.items() if key not in _PLAYER_KEYS}
    elif not likeness(player)[1]:
        values["train"] = matrix.defaults.train
    if on_env and "split" in peer.env_kwargs and "env_kwargs" in peer.train:
        values["train"] = {"env_kwargs": peer.train["env_kwargs"], **values.get("train", {})}
    if on_env:
        values |= _find_column(values.get("env_kwargs", {}), env, cells)
    if is_algorithm(algorithm) and (options := values.get("train", {}).get("options")):
        values["train"] = {**values["train"], "options": _fit_options(algorithm, options)}
    return values | {"algorithms": [algorithm], "environments": [env]}


def _find_column(written: Mapping[str, Any], env: str, cells: Sequence[CellSpec]) -> dict[str, Any]:
    """Return the keys with which a row plays the matrix's game, with what its runs add."""
    columns = (spec.env_kwargs for spec in cells if spec.env == env and not spec.trained_on)
    wider = (kwargs for kwargs in columns if written.items() <= kwargs.items())
    narrowest = min(wider, key=len, default=written)
    return {"env_kwargs": dict(narrowest), "exact_game": True}


def _fit_options(algorithm: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of another row's options that ``algorithm`` takes, and warn of the others."""
    defaults, name = load_algorithm(algorithm).defaults, short_name(algorithm)

    def is_valid(given: Mapping[str, Any]) -> bool:
        try:
            type(defaults).model_validate({**defaults.model_dump(), **given})
        except pydantic.ValidationError, ConfigError:
            return False
        return True

    taken = dict(options)
    if not is_valid(options):
        taken = {key: value for key, value in options.items() if is_valid({key: value})}
    for key, value in options.items():
        if key not in taken:
            warn_once(f"{name} cannot take the matrix's option {key}={value}, and goes without it")
        elif key in defaults.model_fields_set and (own := getattr(defaults, key)) != value:
            warn_once(
                f"{name} has {key}={own}, and gets the matrix's {value}. To keep its own: "
                f"--set train.options.{key}={own}"
            )
    return taken


def _lists_commands(env_id: str) -> bool:
    """Return whether an environment has the lists of commands that a world model chooses from."""
    if missing_for(row := catalog.find(env_id)) is not None:
        return catalog.find_family(row.family).lists_commands
    with closing(catalog.make_env(env_id, admissible_commands=True)) as env:
        return env.reset(seed=0)[1]["admissible_commands"] is not None


def _drop_foreign_kwargs(spec: CellSpec) -> CellSpec:
    """Return ``spec`` without the agent arguments that the matrix means for other agents."""
    if (spec.is_trained or spec.run_method) and spec.model is not None:
        return spec
    target = None if spec.is_trained or spec.run_method else load_object(spec.algorithm)
    takes = {}
    if callable(target) and not isinstance(target, CallableAgent):
        takes = dict(read_signature(target).parameters)
    if any(item.kind is item.VAR_KEYWORD for item in takes.values()):
        return spec
    kept = {name: value for name, value in spec.agent_kwargs.items() if name in takes}
    return spec.model_copy(update={"agent_kwargs": kept})
