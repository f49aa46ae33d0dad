"""From a matrix to its cells, and from names and globs to some of these cells."""

import fnmatch
import functools
import itertools
import json
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pz_agents.algorithms import ALGORITHMS, is_algorithm, load_algorithm
from pz_agents.config import merge_settings, parse_settings
from pz_agents.methods import LEARN, has_prior
from pz_agents.models import KINDS
from pz_agents.policy_records.play import drop_task_draw
from pz_agents.sdk.loading import complete_name, is_run, load_object
from pz_bench.cell import (
    CellSettings,
    CellSpec,
    Tasks,
    canonical,
    check_algorithm,
    is_guided,
    is_trained,
    located,
    training_settings,
    uses_model,
)
from pz_bench.cell.contents import full_path, locate
from pz_bench.cell.outputs import note_import_writes
from pz_bench.cell.spec import CHOSEN, Filled
from pz_bench.cell.training import resolve_once
from pz_bench.matrix.following import Games, find_runs, follow_runs, list_games, train_in_column
from pz_bench.matrix.labels import Labels, fill_label, settle_labels
from pz_bench.matrix.names import covers, covers_row, excludes_env, match_environments
from pz_bench.matrix.presets import write_out_presets
from pz_bench.matrix.schema import (
    Adjust,
    FurtherPlayer,
    FurtherTests,
    Matrix,
    Row,
    SeededSettings,
)
from pz_bench.matrix.trained_runs import has_no_language_model, run_values
from pz_bench.protocol.schema import TEMPLATED, Protocol
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_bench.runner.node import model_of
from pz_envs import catalog, datasets
from pz_envs._arguments import read_signature
from pz_envs._fetching import missing_for
from pz_envs._inspection import find_turn_limit
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError, did_you_mean

_MAX_CELLS = 100_000
"""The most cells of one matrix, counted before `exclude` takes any away."""

_LIMITS = ("episodes", *(name for name in CellSettings.model_fields if name.startswith("max_")))
_PROBING_RULES = ("this_machine", "reply_format", "reply_limit", "run_size", "learning_rate")


@dataclass(frozen=True)
class _Entry:
    """One algorithm, environment and model of a row.

    Attributes:
        given: its settings; ``written`` are these without the row's presets.
        game: its key in ``Games``; empty if the row keeps its game as written.
    """

    matrix: Matrix
    row: Row
    where: str
    algorithm: str
    env: str
    model: str | None
    given: Mapping[str, Any]
    written: Mapping[str, Any]
    files: Mapping[str, str]
    game: str

    @functools.cached_property
    def is_trained(self) -> bool:
        """Whether its cells train, by an algorithm of pz or the user's."""
        return is_trained(self.algorithm) or is_algorithm(self.algorithm)


@note_import_writes()
def expand(matrix: Matrix, built_in: str = "") -> list[CellSpec]:
    """Return the matrix's cells in reading order, each once.

    ``built_in`` names the matrix of pz whose trainings these are.

    Raises:
        ConfigError: an algorithm, environment or model is wrong, nothing is left, or the matrix has
            too many cells.
    """
    cells = {spec.model_dump_json(): spec for spec, _ in _labelled_cells(matrix, built_in)}
    if not cells and (absent := _absent_environments(matrix)):
        raise ConfigError(f"{matrix.name}: no cell can be run. {next(iter(absent.values()))}")
    for row in () if cells else matrix.rows:
        if find_files(row) is None:
            names = ", ".join(row.files.values())
            raise ConfigError(f"{matrix.name}: no cell can be run. The data folder lacks {names}")
    if not cells:
        raise ConfigError(f"{matrix.name}: every cell is excluded; drop some of `exclude`")
    return list(cells.values())


def label_cells(matrix: Matrix) -> dict[str, Labels]:
    """Return the labels of the matrix's cells, by each cell's JSON text; empty without labels.

    Raises:
        ConfigError: a label would put two cells in one place of the table, or as ``expand``.
    """
    parts = (*matrix.rows, *matrix.adjust)
    labels = [label for part in parts for label in (part.label, part.column_label)]
    labels += [test.label for part in parts for test in part.tests]
    labels += [player.label for part in parts for player in part.players]
    if any(labels):
        return settle_labels(_labelled_cells(matrix), matrix.name)
    return {}


def _labelled_cells(matrix: Matrix, built_in: str = "") -> Iterator[tuple[CellSpec, Labels]]:
    """Yield the cells that are not excluded, with full paths, so that any folder resumes them."""
    _check_size(matrix)
    with resolve_once():
        cells, labels = _expand_rows(matrix, built_in, {})
        runs = find_runs(cells)
        if games := list_games(runs):
            cells, labels = _expand_rows(matrix, built_in, games)
            runs = find_runs(cells)
        cells = follow_runs(cells, runs)
    for spec, label in zip(cells, labels, strict=True):
        if spec.sft:
            yield spec.start, Labels()
        yield spec, label


def _expand_rows(
    matrix: Matrix, built_in: str, games: Games
) -> tuple[list[CellSpec], list[Labels]]:
    """Return the rows' cells and their labels, with the arguments that runs add to ``games``."""
    cells, labels = [], []
    for number, row in enumerate(matrix.rows):
        where = f"{matrix.name}: rows.{number}"
        origin = built_in and f"{built_in}.{_name_row(row)}"
        excludes = [entry for entry in matrix.exclude if covers_row(entry, row)]
        for spec, label in _expand_row(matrix, row, where, origin, games):
            pairs = itertools.product(excludes, {spec.env, spec.source.env})
            model = spec.model or _find_guide(spec, row)
            if not any(covers(exclude, spec.algorithm, env, model) for exclude, env in pairs):
                cells.append(located(spec))
                labels.append(label)
    return cells, labels


def _find_guide(spec: CellSpec, row: Row) -> str | None:
    """Return the model of ``row`` that ``_guide`` has put into a cell's training, if any."""
    if not (row.models and is_guided(spec.algorithm)):
        return None
    return str(spec.train.get("language", spec.train)["model"])


def _name_row(row: Row) -> str:
    """Return a name for a row of a built-in matrix that stays when other rows come or go."""
    return row.label or ",".join([str(row.train.get("preset", "")), *sorted(row.train)])


def _check_size(matrix: Matrix) -> None:
    """Raise ConfigError if the matrix may have more than ``_MAX_CELLS``; no cell is built."""

    def count_evaluations(part: SeededSettings) -> int:
        tests = sum(len(match_environments(test.environments, matrix.name)) for test in part.tests)
        return (1 + tests) * (1 + part.best + len(part.players))

    adjusted_seeds = max((len(part.seeds or ()) for part in matrix.adjust), default=0)
    adjusted_evaluations = max(map(count_evaluations, matrix.adjust), default=1)
    total = 0
    for number, row in enumerate(matrix.rows):
        where = f"{matrix.name}: rows.{number}"
        factors = {
            "algorithms": len(row.algorithms),
            "environments": len(match_environments(row.environments, where)),
            "models": len(row.models),
            "seeds": max(len(row.seeds or matrix.seeds), adjusted_seeds),
            "evaluations": max(count_evaluations(row), adjusted_evaluations),
        }
        total += math.prod(filter(None, factors.values()))
        if total > _MAX_CELLS:
            product = " x ".join(f"{n:,} {name}" for name, n in factors.items() if n > 1)
            raise ConfigError(
                f"{where} ({product or 'one cell'}) brings the matrix to {total:,} cells, and the "
                f"limit is {_MAX_CELLS:,}. Use shorter lists, or split it into several matrices."
            )


def _needed_environments(matrix: Matrix) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the id and arguments of each environment that the rows and their tests name."""
    _check_size(matrix)
    for number, row in enumerate(matrix.rows):
        named = [(row.environments, {**matrix._defaults_of(row).env_kwargs, **row.env_kwargs})]
        named += [(test.environments, dict(test.env_kwargs)) for test in row.tests]
        for patterns, kwargs in named:
            for env in match_environments(patterns, f"{matrix.name}: rows.{number}"):
                if not excludes_env(matrix, row, env):
                    yield env, kwargs


def _absent_environments(matrix: Matrix) -> dict[str, str]:
    """Return id -> what it lacks, for each environment that an optional row leaves out."""
    return {
        env: lack
        for row in matrix.rows
        if row.optional
        for env in match_environments(row.environments, matrix.name)
        if (lack := missing_for(catalog.find(env), row.env_kwargs))
    }


def rows_on(matrix: Matrix, *env_ids: str) -> list[Row]:
    """Return the rows that play one of these environments."""
    return [
        row
        for row in matrix.rows
        if match_environments(row.environments, matrix.name).keys() & env_ids
    ]


def has_models(matrix: Matrix, patterns: Sequence[str], environments: Sequence[str] = ()) -> bool:
    """Return whether each of ``patterns`` is a glob, or a model of the rows on ``environments``.

    Where no row is on them, the models of all rows count.
    """
    rows = rows_on(matrix, *match_environments(environments, "--environments"))
    models = {model for row in rows or matrix.rows for model in row.models}
    return all(pattern in models or "*" in pattern for pattern in patterns)


def select(
    cells: Sequence[CellSpec],
    algorithms: Sequence[str] = (),
    environments: Sequence[str] = (),
    models: Sequence[str] = (),
) -> tuple[list[CellSpec], list[CellSpec]]:
    """Return the cells that the names and globs choose, and the others; no name chooses all.

    Agents without a model stay whatever ``models`` says. A trained cell brings its further
    evaluations along, and every cell those whose weights it needs. A cell that trains by a protocol
    also brings its untrained model, which is step 0 of its curve.

    Raises:
        ConfigError: a name chooses no cell, or all of them together choose none.
    """
    played = [
        model_of(spec, training_settings(spec) if spec.is_trained else None) for spec in cells
    ]
    players = _match("--algorithms", algorithms, {spec.algorithm for spec in cells})
    envs = _match("--environments", environments, {spec.env for spec in cells})
    named = _match("--models", models, set(filter(None, played)))
    wanted = [
        spec
        for spec, model in zip(cells, played, strict=True)
        if spec.algorithm in players and {spec.env, spec.source.env} & envs
        if model is None or model in named
    ]
    starts = {(spec.model, spec.env) for spec in wanted if spec._trains_with_prompt}
    wanted += [s for s in cells if s.algorithm == TEMPLATED and (s.model, s.env) in starts]
    chosen = {need.model_dump_json() for spec in wanted for need in (spec, spec.source, spec.start)}
    if not chosen:
        given = ", ".join((*algorithms, *environments, *models))
        raise ConfigError(f"no cell of the matrix has all of {given}. Its cells: pz-bench plan")
    others = [spec for spec in cells if spec.model_dump_json() not in chosen]
    return [spec for spec in cells if spec.model_dump_json() in chosen], others


def locate_agent(name: str) -> str:
    """Return an agent's name as cells have it: with the whole path of its file or run."""
    return str(run_values(name).get("algorithm") or locate(complete_name(name)))


def match_names(
    patterns: Sequence[str], known: set[str], *, environments: bool = False
) -> set[str]:
    """Return the ``known`` names that ``patterns`` match; all of them without any pattern."""
    matched = set() if patterns else set(known)
    for pattern in patterns:
        name = pattern if "*" in pattern or environments else complete_name(pattern)
        matched |= {
            *fnmatch.filter(known, name),
            *(known & {name, locate(name), run_values(name).get("algorithm")}),
        }
        if environments:
            matched |= known & match_environments([pattern], "--environments").keys()
    return matched


def _match(option: str, patterns: Sequence[str], known: set[str]) -> set[str]:
    """Return what ``match_names`` does; raises ConfigError for a pattern that matches nothing."""
    environments = option == "--environments"
    for pattern in patterns:
        if not match_names([pattern], known, environments=environments):
            raise ConfigError(
                f"{option} {pattern}: the matrix has no such cell.{did_you_mean(pattern, known)} "
                f"It has: {', '.join(sorted(known)) or 'none'}"
            )
    return match_names(patterns, known, environments=environments)


def _expand_row(
    matrix: Matrix, row: Row, where: str, built_in: str, games: Games
) -> Iterator[tuple[CellSpec, Labels]]:
    if (files := find_files(row)) is None:
        return
    environments = [
        env
        for env in match_environments(row.environments, where)
        if not (row.optional and missing_for(catalog.find(env), row.env_kwargs))
    ]
    for algorithm in map(complete_name, row.algorithms):
        check_algorithm(algorithm)
        for env, model in itertools.product(environments, _models(algorithm, row.models, where)):
            levels = list_levels(matrix, row, algorithm, env, model)
            given = _merge_levels(algorithm, *levels)
            written = _merge_levels(algorithm, *levels[1:]) if row.presets else given
            game = "" if row.exact_game else canonical([env, given.get("env_kwargs", {}), files])
            entry = _Entry(matrix, row, where, algorithm, env, model, given, written, files, game)
            for added in games.get(game, [{}]):
                yield from _expand_entry(entry, added, built_in)


def _expand_entry(
    entry: _Entry, added: Mapping[str, Any], built_in: str
) -> Iterator[tuple[CellSpec, Labels]]:
    """Yield the cells of all seeds, in the game with the arguments that runs have ``added``."""
    given, where = entry.given, entry.where
    if added and given.get("episodes") == "all":
        added = drop_task_draw(entry.env, added)
    values = _collect_values(entry, added)
    further = {key: values.pop(key) for key in ("tests", "players", "best") if key in values}
    label, column = values.pop("label", ""), values.pop("column_label", "")
    has_seeds = "seeds" in {*given, *entry.matrix.model_fields_set}
    for seed in values.pop("seeds"):
        spec = parse_settings(CellSpec, values | {"seed": seed}, where)
        if entry.model and not uses_model(entry.algorithm):
            spec = _guide(spec, entry.model, where)
        if entry.is_trained:
            spec = _complete_training(spec, entry)
        presets, has_model = entry.row.presets, bool(entry.model)
        spec = _note_filled(spec, entry.written, presets, built_in, has_model=has_model)
        spec = spec._with_filled(replace(spec._filled, seed=not has_seeds, game=entry.game))
        labels = Labels(label and fill_label(label, spec), column)
        yield spec, labels
        if entry.is_trained:
            training_settings(spec)  # what is wrong in them is found before anything runs
            has_limit = "max_turns" in given
            yield from _evaluations(located(spec), labels, where, has_limit, added, **further)


def _collect_values(entry: _Entry, added: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that the cells of all seeds share."""
    algorithm, env, model, given = entry.algorithm, entry.env, entry.model, entry.given
    values: dict[str, Any] = {"seeds": entry.matrix.seeds, **given}
    if added:
        values["env_kwargs"] = {**added, **given.get("env_kwargs", {})}
    if "max_turns" not in given:
        values["max_turns"] = find_turn_limit(env, values.get("env_kwargs"))
    is_own = entry.is_trained and not is_trained(algorithm)
    values |= {"algorithm": algorithm, "env": env, "own_algorithm": is_own}
    if uses_model(algorithm):
        values["model"] = model
    values |= run_values(algorithm)
    peer = values.pop("plays_like", "")
    if not entry.is_trained:
        if peer and model and not is_run(algorithm) and model.partition(":")[0] not in KINDS:
            values["agent_kwargs"] = _play_like(peer, entry.matrix, entry.row, values, entry.where)
        values.pop("train", None)
    trains_model = entry.is_trained and uses_model(algorithm)
    if not trains_model:
        values.pop("sft", None)
    elif algorithm == "sft" and values.get("sft"):
        values["train"] = values.pop("sft")
    if entry.files:
        values["env_kwargs"] = {**values.get("env_kwargs", {}), **entry.files}
    if protocol := values.get("protocol"):
        has_prompt = algorithm == TEMPLATED or bool(trains_model and protocol.get("training"))
        values["protocol"] = _settle_prompt(protocol, has_prompt, entry.where)
    return values | count_episodes(env, values)


def _complete_training(spec: CellSpec, entry: _Entry) -> CellSpec:
    """Return ``spec`` with the training settings that follow from its row and this machine."""
    if "max_turns" in entry.given:
        spec = _train_with_turn_limit(spec)
    if entry.row.exact_game and not spec.protocol:
        spec = train_in_column(spec)
    if entry.given.get("best") or spec.train.get("early_stopping"):
        spec = _spare_test_tasks(spec)
    return _write_out_choices(spec)


def list_levels(
    matrix: Matrix, row: Row, algorithm: str, env: str, model: str | None
) -> list[CellSettings]:
    """Return what sets a cell's settings, lowest first: presets, defaults, its row and `adjust`."""
    parts = () if row.skip_adjust else matrix.adjust
    adjust = (
        part for part in parts if covers_row(part, row) and covers(part, algorithm, env, model)
    )
    presets = write_out_presets(row.presets, algorithm, env)
    return [presets, matrix._defaults_of(row), row, *map(_place_label, adjust)]


def _play_like(
    peer: str, matrix: Matrix, row: Row, values: Mapping[str, Any], where: str
) -> dict[str, Any]:
    """Return an agent's arguments, over those with which the algorithm ``peer`` plays its cell."""
    if not is_algorithm(peer):
        raise ConfigError(
            f"{where}: `plays_like` is `{peer}`, which trains no language model."
            f"{did_you_mean(peer, ALGORITHMS)}"
        )
    cell = {"algorithms": (peer,), "environments": (values["env"],), "models": (values["model"],)}
    trained, _ = next(_expand_row(matrix, row.model_copy(update=cell), where, "", {}))
    takes = read_signature(load_object(values["algorithm"])).parameters
    played = {name: value for name, value in agent_kwargs_of(trained).items() if name in takes}
    return {**played, **values.get("agent_kwargs", {})}


def _note_filled(
    spec: CellSpec, written: Mapping[str, Any], presets: str, built_in: str, *, has_model: bool
) -> CellSpec:
    """Return ``spec`` with a note of what is not among the settings ``written`` in the matrix."""
    limits = {name: getattr(spec, name) for name in _LIMITS if name not in written}
    if not spec.is_trained:
        return spec._with_filled(Filled(limits, presets=presets))
    given = set(() if built_in else written.get("train", ()))
    if has_model:  # where `_guide` puts the row's model
        given.add("model" if spec.algorithm == LEARN else "language")
    if spec.algorithm == "sft":
        given.update(written.get("sft") or ())
    train = {name: value for name, value in spec.train.items() if name not in given}
    return spec._with_filled(Filled(limits, train, presets, built_in))


def find_files(row: Row) -> dict[str, str] | None:
    """Return the path of each of a row's `files`; None if one is not here."""
    paths = {}
    for argument, pattern in row.files.items():
        if (path := datasets._find_first(pattern)) is None:
            return None
        paths[argument] = full_path(str(path))
    return paths


def count_episodes(env: str, values: Mapping[str, Any]) -> dict[str, int]:
    """Return the setting `episodes` where it follows from the number of tasks."""
    if values.get("tasks") and values.get("episodes", "all") == "all":
        return {"episodes": len(values["tasks"])}
    if values.get("episodes") == "all":
        return {"episodes": _count_tasks(env, canonical(values.get("env_kwargs")))}
    return {}


def _settle_prompt(protocol: Mapping[str, Any], has_prompt: bool, where: str) -> dict[str, Any]:
    """Return a protocol with the prompt that a cell gets on this machine, if any, for its id."""
    parsed = parse_settings(Protocol, protocol, f"{where}: protocol")
    if not has_prompt:
        return {key: protocol[key] for key in protocol if key != "prompt"} or {"name": parsed.name}
    sources = parsed.prompt.sources
    absent = {name: None for name, s in sources.items() if s and s.optional and not s.is_present()}
    return merge_settings(protocol, {"prompt": {"sources": absent}} if absent else {})


def _place_label(entry: Adjust) -> Adjust:
    """Return ``entry`` with its label as the column's, if it names an environment alone."""
    if not entry.label or entry.env == "*" or (entry.algorithm, entry.model) != ("*", "*"):
        return entry
    values = {name: getattr(entry, name) for name in entry.model_fields_set - {"label"}}
    return Adjust(**{"column_label": entry.label, **values})


def _evaluations(
    spec: CellSpec,
    labels: Labels,
    where: str,
    has_limit: bool,
    added: Mapping[str, Any],
    tests: Sequence[FurtherTests] = (),
    players: Sequence[FurtherPlayer] = (),
    best: bool = False,
) -> Iterator[tuple[CellSpec, Labels]]:
    """Yield the further evaluations of what ``spec`` trains.

    Unless the matrix ``has_limit`` for its turns, a test has the turn limit of its own game. A test
    in the training's game keeps the arguments that runs have ``added`` to it.
    """
    tasks = Tasks(env=spec.env, env_kwargs=spec.env_kwargs, episodes=spec.episodes)
    columns: list[tuple[dict[str, Any], Mapping[str, Any], str]] = [({}, {}, labels.column)]
    if tests and spec.tasks:
        warn_once(f"{where}: its `tests` are left out, since `tasks` would hold for them too")
        tests = ()
    for test in tests:
        for env in match_environments(test.environments, f"{where}: tests"):
            episodes, kwargs = test.episodes, test.env_kwargs
            if env == spec.env:
                kwargs = {**(drop_task_draw(env, added) if episodes == "all" else added), **kwargs}
            if episodes == "all":
                episodes = _count_tasks(env, canonical(kwargs))
            if test.agent_kwargs or (env, kwargs) != (spec.env, spec.env_kwargs):
                change = {"env": env, "env_kwargs": kwargs, "episodes": episodes}
                columns.append((change, test.agent_kwargs, test.label))
    rows: list[tuple[dict[str, Any], str]] = [({}, labels.row)]
    rows += [({"best": True}, labels.row)] if best else []
    source = tasks.model_copy(update={"agent_kwargs": spec.agent_kwargs})
    for player in players:
        if (kwargs := {**spec.agent_kwargs, **player.agent_kwargs}) != spec.agent_kwargs:
            change = {"agent_kwargs": kwargs, "trained_on": source}
            rows.append((change, fill_label(player.label, spec)))
    for (player_change, row), (task_change, arguments, column) in itertools.product(rows, columns):
        if player_change or task_change:
            values = {**dict(spec), "trained_on": tasks, **player_change, **task_change}
            if arguments:
                values["agent_kwargs"] = {**values["agent_kwargs"], **arguments}
                values["trained_on"] = source
            further = parse_settings(CellSpec, values, where)._with_filled(spec._filled)
            if task_change and not has_limit:
                turns = find_turn_limit(further.env, further.env_kwargs)
                further = further._with_default_turns(turns)._with_source_turns(spec.max_turns)
            yield further, Labels(row, column)


def _merge_levels(algorithm: str, *levels: CellSettings) -> dict[str, Any]:
    """Return what all levels set for the cells of ``algorithm``, later ones over earlier.

    Mappings merge key by key at every depth. An empty one inside another clears it.
    """
    merged: dict[str, Any] = {}
    for level in levels:
        for key in SeededSettings.model_fields.keys() & level.model_fields_set:
            value = getattr(level, key)
            if isinstance(value, Mapping):
                under = merged.get(key, {})
                if key == "train" and "options" in value:
                    under = _drop_foreign_options(under, algorithm)
                cleared = {name: item for name, item in value.items() if item == {}}
                value = merge_settings(under, value) | cleared
            merged[key] = value
    return merged


def _drop_foreign_options(train: Mapping[str, Any], algorithm: str) -> Mapping[str, Any]:
    """Return ``train`` without the shared options that only other built-in algorithms have."""
    options = train.get("options")
    if not isinstance(options, Mapping) or not is_algorithm(algorithm):
        return train
    others = {key for name in ALGORITHMS for key in dict(load_algorithm(name).defaults)}
    others -= dict(load_algorithm(algorithm).defaults).keys()
    return {**train, "options": {key: options[key] for key in options if key not in others}}


def _train_with_turn_limit(spec: CellSpec) -> CellSpec:
    """Return ``spec`` trained with the cell's turn limit, unless its training has its own."""
    for key in ("sft", "train") if spec.sft else ("train",):
        given = getattr(spec, key)
        spec = spec.model_copy(update={key: {"max_turns": spec.max_turns, **given}})
    return spec


def _spare_test_tasks(spec: CellSpec) -> CellSpec:
    """Return ``spec`` with a training whose evaluations do not play the table's tasks."""
    if spec.algorithm == LEARN or not training_settings(spec).eval_episodes:
        return spec
    return spec.model_copy(update={"train": {"eval_tasks": "set_aside", **spec.train}})


def _write_out_choices(spec: CellSpec) -> CellSpec:
    """Return ``spec`` with the choices that depend on this machine, so that all machines agree."""
    for key in ("sft", "train") if spec.sft else ("train",):
        settings = training_settings(spec.start if key == "sft" else spec)
        origins = {name: settings.origin_of(name) for name in type(settings).model_fields}
        names = [
            name
            for name, origin in origins.items()
            if origin.kind == "rule" and (origin.name in _PROBING_RULES or name == "text_encoder")
        ]
        if names:
            chosen = {**settings.model_dump(mode="json", include=set(names)), CHOSEN: names}
            spec = spec.model_copy(update={key: {**getattr(spec, key), **chosen}})
    return spec


@functools.cache
def _count_tasks(env_id: str, env_kwargs: str) -> int:
    """Return the number of tasks; 1 where the environment cannot be made here and is not run."""
    kwargs = json.loads(env_kwargs) or {}
    if missing_for(catalog.find(env_id), kwargs) is not None:
        return 1
    return catalog.count_tasks(env_id, **kwargs)


def _models(algorithm: str, models: Sequence[str], where: str) -> Sequence[str | None]:
    if not uses_model(algorithm):
        return (models if is_guided(algorithm) else ()) or (None,)
    if not models:
        raise ConfigError(
            f"{where}: `{algorithm}` needs a model; add e.g. models: [tiny] (or --model tiny)"
        )
    for model in filter(has_no_language_model, models):
        raise ConfigError(
            f"{where}: the run {model} has trained no language model. To let it play, name its "
            "folder among the `algorithms`"
        )
    return models


def _guide(spec: CellSpec, model: str, where: str) -> CellSpec:
    """Return ``spec`` with ``model`` in its training settings, as the guide of the search.

    Raises:
        ConfigError: by these settings no language model guides it.
    """
    if spec.algorithm == LEARN:
        return spec.model_copy(update={"train": {**spec.train, "model": model}})
    if not has_prior({**spec._selection, "model": model}):
        raise ConfigError(
            f"{where}: `{spec.algorithm}` has no language model by its training settings, and the "
            f"model {model} is given; leave one of them out"
        )
    train = merge_settings(spec.train, {"language": {"model": model}})
    return spec.model_copy(update={"train": train})
