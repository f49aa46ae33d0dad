"""What a matrix with a protocol needs before it runs: its prompts, its data, its list of games."""

import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from pz_agents.config import parse_settings
from pz_bench import store
from pz_bench.anchors import find_sources
from pz_bench.cell import CellSettings, CellSpec, located
from pz_bench.matrix.expansion import _merge_levels, count_episodes, find_files, list_levels
from pz_bench.matrix.names import excludes_env, match_environments
from pz_bench.matrix.schema import Matrix
from pz_bench.protocol.schema import OVERALL, TEMPLATED, Game, Protocol, Reference
from pz_bench.runner import Job
from pz_envs import catalog, datasets
from pz_envs._editions import describe, edition_of
from pz_envs._fetching import missing_for
from pz_envs._inspection import find_turn_limit
from pz_envs.errors import ConfigError, DataError, did_you_mean


def fetch_prompts(matrix: Matrix) -> Iterator[str]:
    """Download the files that the prompts quote; yield a warning for each that stays missing.

    Raises:
        DataError: one that is not optional cannot be downloaded.
    """
    protocols = []
    for row, extra in itertools.product(matrix.rows, ((), *zip(matrix.adjust))):
        given = _merge_levels(TEMPLATED, matrix._defaults_of(row), row, *extra).get("protocol")
        if given and (TEMPLATED in row.algorithms or given.get("training")):
            protocols.append(parse_settings(Protocol, given, f"{matrix.name}: protocol"))
    for source in dict.fromkeys(s for p in protocols for s in p.prompt.sources.values() if s):
        try:
            source.fetch()
        except DataError as error:
            if not source.optional:
                raise
            yield f"{error}. Without it the matrix's own wording is used, and the page says so"


def check_same_prompts(runs: Path, jobs: Sequence[Job], listed: Sequence[store.SuiteCell]) -> None:
    """Raise ConfigError if a cell would be paid for again because a prompt's file came or went."""
    stored = {cell.spec.slot: cell for cell in listed if cell.spec.protocol}
    for job in jobs if stored else ():
        old = stored.get(job.spec.slot)
        if job.state != "owed" or job.fresh or old is None:
            continue
        before, now = _absent_sources(old.spec), _absent_sources(job.spec)
        if before == now or not store.cell_folder(runs, old.id).exists():
            continue
        flags = " ".join(f"--set protocol.prompt.sources.{name}=null" for name in sorted(before))
        began, remedy = "the matrix's own wording", f"add {flags}"
        if now - before:
            began, remedy = "a downloaded prompt that is now missing", "get that file again"
        raise ConfigError(
            f"{job.title} was begun with {began}. To go on that way, {remedy}. To measure all "
            "cells again, add --fresh all"
        )


def _absent_sources(spec: CellSpec) -> set[str]:
    sources = spec.protocol.get("prompt", {}).get("sources", {})
    return {name for name, source in sources.items() if source is None}


def fetch_datasets(matrix: Matrix, env_ids: Sequence[str]) -> None:
    """Download the leaderboard's data sets that these environments lack, if possible."""
    for name in matrix.leaderboard.datasets if matrix.leaderboard else ():
        folder = datasets.dataset_for(name)[0].folder
        rows = (row for row in map(catalog.find, env_ids) if row.dataset == folder)
        if any(missing_for(row) or edition_of(row.id) for row in rows):
            with contextlib.suppress(DataError):  # its cells are then listed as not run
                datasets.get(name)


def list_missing_files(matrix: Matrix, is_selected: Callable[[str], bool]) -> Iterator[str]:
    """Yield a line on the rows that are left out because their `files` are not here."""
    selected = (row for row in matrix.rows if any(map(is_selected, row.environments)))
    if rows := [row for row in selected if find_files(row) is None]:
        names = ", ".join(row.column_label or row.environments[0] for row in rows)
        example = datasets.download_root() / next(iter(rows[0].files.values()))
        yield f"left out: {names}: files are missing, such as {example}"


def refuse_stand_ins(matrix: Matrix, jobs: Sequence[Job]) -> None:
    """Keep pending cells from playing a stand-in, for which no published figure holds."""
    if matrix.leaderboard is None or matrix.leaderboard.stand_ins:
        return
    supplied = {path for row in matrix.rows for path in (find_files(row) or {}).values()}
    for job in jobs:
        kwargs = {k: v for k, v in job.spec.env_kwargs.items() if str(v) not in supplied}
        edition = edition_of(job.spec.env, kwargs, job.parts["data"])
        if edition and job.state == "owed":
            job.state = "not_run"
            job.reason = (
                f"Only a stand-in is here (see `leaderboard.stand_ins`). {describe(edition)}"
            )


def describe_leaderboard(matrix: Matrix) -> Reference | None:
    """Return the matrix's leaderboard with all its games; None if it has none.

    Raises:
        ConfigError: two games have one name, or a published figure belongs to no game or group.
    """
    if matrix.leaderboard is None:
        return None
    games: dict[str, Game] = {}
    for game in _list_games(matrix):
        first = games.setdefault(game.name, game)
        differs = any(
            first.settings.get(k) != game.settings.get(k) for k in ("env_kwargs", "tasks")
        )
        if differs or first.env != game.env:
            raise ConfigError(
                f"{matrix.name}: two games are called `{game.name}`; give each a `column_label`"
            )
    known = {OVERALL, *(name for g in games.values() for name in (g.name, g.group, g.env))}
    known.update(subset.heading for table in matrix.tables for subset in table.subsets)
    for row in matrix.published:
        for name in sorted(row.scores.keys() - known):
            raise ConfigError(
                f"{matrix.name}: `published` has a figure for `{name}`, which is not a game, a "
                f"group or `{OVERALL}`.{did_you_mean(name, known)}"
            )
    if (pattern := matrix.leaderboard.anchors) and not find_sources(pattern):
        raise ConfigError(f"{matrix.name}: `leaderboard.anchors`: no source matches `{pattern}`")
    return Reference(**dict(matrix.leaderboard), games=tuple(games.values()))


def _list_games(matrix: Matrix) -> Iterator[Game]:
    for row in sorted(matrix.rows, key=lambda row: TEMPLATED not in row.algorithms):
        algorithm = TEMPLATED if TEMPLATED in row.algorithms else row.algorithms[0]
        for env in match_environments(row.environments, matrix.name):
            if excludes_env(matrix, row, env):
                continue
            values = _merge_levels(algorithm, *list_levels(matrix, row, algorithm, env, None))
            if "max_turns" not in values:
                values["max_turns"] = find_turn_limit(env, values.get("env_kwargs"))
            values |= count_episodes(env, values)
            given = {key: values[key] for key in values.keys() & CellSettings.model_fields.keys()}
            spec = parse_settings(
                CellSpec, given | {"algorithm": algorithm, "env": env}, matrix.name
            )
            entry = catalog.find(env)
            name = values.get("column_label") or entry.title
            yield Game(
                name=name,
                group=row.group or name,
                env=entry.name,
                seeds=len(values.get("seeds") or matrix.seeds),
                files=tuple(row.files),
                settings=located(spec).model_dump(mode="json"),
            )
