"""From the options of ``run`` and ``plan`` to a matrix, and to the cells of it that they select."""

import fnmatch
import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from pz_agents.data import QUESTIONS_ENV
from pz_agents.methods import list_spellings
from pz_agents.models import NAMED
from pz_agents.models.prices import override_prices, parse_price
from pz_agents.sdk._external import command_prefix
from pz_bench import runner, store
from pz_bench.cell import CellSpec
from pz_bench.cell.outputs import note_import_writes
from pz_bench.matrix import (
    Matrix,
    label_cells,
    load_matrix,
    matrix_names,
    parse_matrix,
    protocols,
    select,
    unused,
)
from pz_bench.matrix.additions import add_cells
from pz_bench.matrix.changes import explain_changes, table_key
from pz_bench.matrix.expansion import _needed_environments, expand, has_models
from pz_bench.matrix.following import find_runs, follow_runs
from pz_bench.matrix.labels import Labels, tasks_of
from pz_bench.matrix.loading import Overrides, spell_overrides
from pz_bench.matrix.names import match_environments
from pz_bench.matrix.schema import Adjust
from pz_bench.matrix.sparing import is_of_training, spare_unselected
from pz_bench.matrix.suites import find_suite, list_scored
from pz_bench.matrix.trained_runs import move_runs, tasks_of_runs
from pz_bench.protocol.schema import Reference
from pz_bench.store.own_files import describe_splits
from pz_envs import catalog
from pz_envs._fetching import fetch_if_free
from pz_envs.errors import ConfigError


@dataclass(frozen=True)
class Selection:
    """A matrix, and the names or globs that select a part of it; none selects all."""

    matrix: Matrix
    algorithms: Sequence[str] = ()
    environments: Sequence[str] = ()
    models: Sequence[str] = ()
    by_hand: bool = False
    """The matrix was made of command-line options."""
    overrides: Sequence[str] = ()
    """Those that were applied to the matrix."""
    built_in: bool = False
    """The matrix comes with pz. Its entries for other models than its own are no mistake."""
    reference: Reference | None = None
    """The matrix's leaderboard, with the settings that it has without the overrides."""
    trainings_of: str = ""
    """The name of the built-in matrix, unless an override may change how it trains."""
    joins_published: bool = False
    """The cells are added to a published table."""
    scored: Sequence[CellSpec] = ()
    """The table's cells, from which those outside the matrix take their number of episodes."""

    def with_table_episodes(self, runs: Path) -> Selection:
        """Return the selection in which new rows play as many episodes as their table's rows.

        A count that the user gave, on the command line or in a matrix, stays. A new training
        is scored on at least its verdict's episodes.
        """
        keys = (text.partition("=")[0].strip().rpartition(".")[2] for text in self.overrides)
        if "episodes" in keys or not (self.by_hand or self.has_names):
            return self
        table = replace(self, scored=list_scored(runs, self.matrix.name))
        if not self.by_hand:
            return table
        by_env = {spec.env: table._table_episodes.get(tasks_of(spec)) for spec in self.cells}
        by_env.pop(QUESTIONS_ENV, None)  # each question is played once
        for spec in self.cells:
            is_new = spec.trains and table_key(spec) not in table._table_keys
            if is_new and (count := by_env.get(spec.env)):
                by_env[spec.env] = max(count, spec.episodes)
        adjust = (Adjust(env=env, episodes=count) for env, count in by_env.items() if count)
        matrix = self.matrix.model_copy(update={"adjust": (*self.matrix.adjust, *adjust)})
        return replace(self, matrix=matrix)

    @cached_property
    def _table_episodes(self) -> dict[str, int]:
        """The most episodes that a cell of the table has, by ``tasks_of`` its column."""
        ordered = sorted(self.scored, key=lambda spec: spec.episodes)
        return {tasks_of(spec): spec.episodes for spec in ordered}

    @cached_property
    def _table_keys(self) -> set[tuple[str, str, str, int]]:
        return set(map(table_key, self.scored))

    @cached_property
    def cells(self) -> list[CellSpec]:
        """The cells of the matrix itself."""
        return expand(self.matrix, self.trainings_of)

    @cached_property
    def _own_cells(self) -> list[CellSpec]:
        """Its cells without those of `included` rows."""
        own = self.matrix._drop_included()
        return self.cells if own.rows == self.matrix.rows else expand(own, self.trainings_of)

    @cached_property
    def _included_cells(self) -> list[CellSpec]:
        if self._own_cells is self.cells:
            return []
        own = {spec.model_dump_json() for spec in self._own_cells}
        return [spec for spec in self.cells if spec.model_dump_json() not in own]

    @cached_property
    def included_keys(self) -> frozenset[str]:
        """The JSON of each cell that came by `include`."""
        return frozenset(spec.model_dump_json() for spec in self._included_cells)

    @property
    def has_names(self) -> bool:
        """Whether any algorithm, environment or model is named."""
        return bool(self.algorithms or self.environments or self.models)

    @cached_property
    def added(self) -> list[CellSpec]:
        """The cells that the names ask for and the matrix lacks."""
        if not (self.algorithms or self.environments):
            return []
        names = (self.algorithms, self.environments)
        added = add_cells(self.matrix._drop_included(), self._own_cells, *names, self.overrides)
        added = list(map(self._take_table_episodes, added))
        envs = {spec.env for spec in added}
        cells = [*(spec for spec in self._own_cells if spec.env in envs), *added]
        added = follow_runs(cells, find_runs(cells))[len(cells) - len(added) :]
        # A verdict does not raise the count of a row that the table has already.
        return [
            self._take_table_episodes(spec)
            if table_key(spec.source) in self._table_keys and not spec.run_method
            else spec
            for spec in added
        ]

    def _take_table_episodes(self, spec: CellSpec) -> CellSpec:
        count = self._table_episodes.get(tasks_of(spec.source))
        return spec if count is None else spec._with_episodes(count)

    @cached_property
    def _env_patterns(self) -> list[str]:
        families = [name for name in self.environments if name.startswith("family:")]
        return [*self.environments, *match_environments(families, "--environments")] or ["*"]

    def has_env(self, env: str) -> bool:
        """Return whether an environment is selected, be it here or not."""
        return any(fnmatch.fnmatchcase(env, pattern) for pattern in self._env_patterns)

    def fetch_data(self) -> None:
        """Download the freely licensed data that the selected environments lack, if possible."""
        selected = set()
        for env, kwargs in _needed_environments(self.matrix):
            if self.has_env(env):
                fetch_if_free(env, kwargs)
                selected.add(env)
        protocols.fetch_datasets(self.matrix, sorted(selected))
        needed = dict(_needed_environments(self.matrix))
        for env in {row.id for row in catalog.rows()} & set(self.environments) - needed.keys():
            fetch_if_free(env, {})

    def split_cells(self) -> tuple[list[CellSpec], list[CellSpec]]:
        """Return the selected cells and the matrix's other cells."""
        if not self.has_names:
            return list(self.cells), []
        cells = [*self._own_cells, *self.added]
        chosen, others = select(cells, self.algorithms, self.environments, self.models)
        return chosen, [*others, *self._included_cells]

    def list_unused(self, selected: Sequence[CellSpec]) -> Iterator[str]:
        """Yield a line for each thing that the user named and that reaches no cell."""
        matrix, cells = self.matrix, [*self.cells, *self.added]
        if not self.built_in:
            yield from unused.list_unmatched_entries(matrix, cells)
            yield from unused.list_unused_keys(matrix, self.overrides)
        yield from unused.list_unmatched_labels(matrix)
        yield from unused.list_unused_overrides(self.overrides, selected)
        yield from unused.list_missing_pairs(self.algorithms, self.environments, selected)

    def plan_jobs(
        self, runs: Path, specs: Sequence[CellSpec], retry_failed: bool, fresh: Sequence[str]
    ) -> list[runner.Job]:
        """Compare cells with the store, and note why any finished cell is measured again."""
        describe_splits([spec for spec in specs if spec.env == QUESTIONS_ENV])  # checks every row
        labels = label_cells(self.matrix)
        jobs = runner.plan(runs, specs, retry_failed=retry_failed)
        for job in jobs:
            key = job.spec.model_dump_json()
            job.row_label = labels.get(key, Labels()).row
            job.is_first = key in self.included_keys
        jobs.sort(key=lambda job: not job.is_first)
        runner.renew(jobs, fresh)
        protocols.refuse_stand_ins(self.matrix, jobs)
        runner.share_trainings(runs, jobs)
        suite = find_suite(runs, self.matrix.name)
        in_table: Sequence[store.SuiteCell] = suite.cells if suite else ()
        listed = () if self.by_hand else in_table
        protocols.check_same_prompts(runs, jobs, listed)
        of_matrix = {cell.id for cell in listed if not cell.added}
        explain_changes(runs, jobs, of_matrix, table={cell.id for cell in in_table})
        return jobs


@note_import_writes()
def read_options(
    *,
    matrix: str | Mapping[str, Any] | None,
    agents: Sequence[str] | None = None,
    envs: Sequence[str] | None = None,
    data: Sequence[str] | None = None,
    episodes: str | None = None,
    models: Sequence[str] | None = None,
    seeds: str | None = None,
    overrides: Overrides | None = None,
    suite: str | None = None,
    prices: Sequence[str] | None = None,
    max_usd: float | None = None,
) -> Selection:
    """Return what the options mean: a matrix by name or file, or one made of the options.

    Raises:
        ConfigError: they do not say what to run, or a value is wrong.
    """
    agents, envs = map(_split_names, (agents, envs))
    models = [spec for text in models or () for spec in _split_models(text)]
    agents, models = move_runs(agents, models)
    changes = list(spell_overrides(overrides or ()))
    changes += [f"episodes={episodes}"] if episodes is not None else []
    changes += [f"seeds=[{seeds}]"] if seeds is not None else []
    if matrix is not None and data:
        raise ConfigError(
            "--data goes with --agent, not with --matrix, e.g. "
            f"pz-bench run -a zeroshot --model tiny {shlex.join(['--data', data[0]])}"
        )
    if matrix is not None:
        is_plain = all(text.startswith(("seeds=", "models=", "episodes=")) for text in changes)
        loaded, changes, models = _load_with_models(matrix, changes, models, envs)
        if (agents or envs) and any(map(is_of_training, changes)):
            others = [text for text in changes if not is_of_training(text)]
            named = [_spell_as_in(loaded, name) for name in agents]
            loaded = spare_unselected(loaded, load_matrix(matrix, others), named, envs)
        loaded = loaded.model_copy(update={"name": suite or loaded.name})
        loaded, built_in = _with_costs(loaded, prices, max_usd), matrix in matrix_names()
        agents = [_spell_as_in(loaded, name) for name in agents]
        reference = None
        if loaded.leaderboard:
            page = {"leaderboard": loaded.leaderboard, "published": loaded.published}
            reference = protocols.describe_leaderboard(load_matrix(matrix).model_copy(update=page))
        return Selection(
            loaded, agents, envs, models, overrides=changes, built_in=built_in, reference=reference,
            trainings_of=str(matrix) if built_in and is_plain else "",
        )  # fmt: skip
    tasks: list[dict[str, Any]] = [{"environments": envs}] if envs else []
    tasks = [*tasks, *map(_tasks_of_file, data or ())]
    tasks = tasks or tasks_of_runs([*agents, *models])
    if not agents or not tasks:
        raise ConfigError(
            "say what to run: --matrix (the starter matrix), --matrix NAME or FILE, or "
            "-a AGENT with -e ENV or --data FILE, e.g. "
            "pz-bench run -a random -e pz/Countdown-v0 -n 5"
        )
    rows = [{"algorithms": agents, "models": models, **row} for row in tasks]
    values = {"name": suite or "adhoc", "rows": rows}
    made = parse_matrix(values, changes, "the command line")
    return Selection(_with_costs(made, prices, max_usd), by_hand=True, overrides=changes)


def _load_with_models(
    source: str | Mapping[str, Any], changes: list[str], models: list[str], envs: Sequence[str]
) -> tuple[Matrix, list[str], list[str]]:
    """Return a matrix, its overrides and the models to select; other models replace its own."""
    matrix = load_matrix(source, changes)
    if not models or has_models(matrix._drop_included(), models, envs):
        return matrix, changes, models
    changes = [*changes, f"models={json.dumps(models, ensure_ascii=False)}"]
    return load_matrix(source, changes), changes, []


def _tasks_of_file(path: str) -> dict[str, Any]:
    """Return the keys of a matrix row that plays the held-out questions of a user's file."""
    return {
        "environments": [QUESTIONS_ENV],
        "env_kwargs": {"path": path},
        "episodes": "all",
        "max_turns": 1,
    }


def _with_costs(matrix: Matrix, prices: Sequence[str] | None, max_usd: float | None) -> Matrix:
    limits = matrix.limits
    if max_usd is not None:
        limits = limits.model_copy(update={"usd": max_usd})
    given = dict(map(parse_price, prices or ()))
    merged = override_prices(matrix.prices, given)
    return matrix.model_copy(update={"limits": limits, "prices": merged})


def _spell_as_in(matrix: Matrix, agent: str) -> str:
    """Return the matrix's name of a method that has two: its own, and its trainer's."""
    listed = {name for row in matrix.rows for name in row.algorithms}
    others = listed & list_spellings(agent)
    return agent if agent in listed or not others else min(others)


def _split_names(options: Sequence[str] | None) -> list[str]:
    """Return the names in options like ``a,b``; a program's command line stays whole."""
    parts = ([text] if command_prefix(text) else _split_at_commas(text) for text in options or ())
    return [name for names in parts for name in names]


def _split_at_commas(text: str) -> list[str]:
    """Return the parts of ``a,b``. A path that exists keeps its commas."""
    parts, names = text.split(","), []
    while parts:
        ends = range(len(parts), 1, -1)
        end = next((end for end in ends if _has_path_with(parts[:end])), 1)
        names.append(",".join(parts[:end]))
        del parts[:end]
    return names


def _has_path_with(parts: Sequence[str]) -> bool:
    """Return whether all parts belong to one path, as in ``PATH:Name`` and ``vllm:PATH?a=b``."""
    text = ",".join(parts)
    model = text.partition("?")[0]
    paths = (text, text.rpartition(":")[0], model, model.partition(":")[2])
    whole = (path for path in paths if path.count(",") == len(parts) - 1)
    return any(os.path.exists(os.path.expanduser(path)) for path in whole)


def _split_models(text: str) -> list[str]:
    """Return the models in ``a,b``. A comma in an option's list or JSON stays there."""
    specs: list[str] = []
    for part in _split_at_commas(text):
        options = specs[-1].partition("?")[2] if specs else ""
        bare = re.sub(r'"(?:\\.|[^"\\])*"', "", unquote(options))
        is_open = '"' in bare or sum(map(bare.count, "[{")) > sum(map(bare.count, "]}"))
        name = re.split("[?&]", part)[0]
        is_model = name in NAMED or re.search("[:/*]", name) or os.path.exists(name)
        takes_list = options.rpartition("&")[2].startswith("leave_out=")
        if "=" in options and (is_open or (takes_list and not is_model)):
            specs[-1] += f",{part}"
        else:
            specs.append(part)
    return specs
