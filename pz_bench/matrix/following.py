"""A column is played as the verdicts of its runs were.

A run's arguments of the game hold for its whole column. Each run takes its own limits and
decoding. The other rows take the limits of the column's first run, and the model that a run started
from also takes that run's decoding. All play as many episodes as the longest verdict. What the
matrix gives stays, and so does a published protocol.
"""

import functools
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from pz_agents.data import QUESTIONS_ENV
from pz_agents.evaluation.plan import Policy, plan_evaluation, select_decoding
from pz_agents.policy_records.runs import read_run
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.sdk.arguments import PLAY_SETTINGS
from pz_agents.training.verdict import count_verdict_episodes
from pz_agents.training.verdict.judge import count_episodes
from pz_bench.cell import CellSpec, canonical, training_settings
from pz_bench.runner.evaluation import LIMITS, policy_of
from pz_envs import catalog
from pz_envs._arguments import read_signature

Games = Mapping[str, Sequence[Mapping[str, Any]]]
"""By a column's ``Filled.game``, the arguments that its runs add: one mapping for each game."""


class _Run(NamedTuple):
    """A cell that a run plays, with the run's policy and its evaluation in that game."""

    spec: CellSpec
    policy: Policy
    evaluation: Evaluation

    def started_from(self, model: str | None) -> bool:
        """Return whether the run has trained ``model`` as a language model alone."""
        start = None if self.policy.is_method else self.policy.run.get("model")
        return bool(model and start) and os.path.abspath(str(start)) == os.path.abspath(str(model))


Runs = Sequence[_Run | None]


def find_runs(cells: Sequence[CellSpec]) -> Runs:
    """Return the run that plays each cell; None where there is none."""
    return [_find_run(spec) for spec in cells]


def list_games(runs: Runs) -> Games:
    """Return the arguments that runs add to their columns; empty if none adds any.

    A column's trainings share what pz has chosen for any of them. Stored runs that played
    different games give one column each.
    """
    chosen: dict[str, dict[str, Any]] = {}
    stored: dict[str, dict[str, dict[str, Any]]] = {}
    for run in runs:
        if run is None or run.spec.trained_on or not (key := run.spec._filled.game):
            continue
        added = _list_added(run.spec, run.evaluation.env_kwargs)
        if run.spec.is_trained:
            chosen[key] = added | chosen.get(key, {})
        elif run.spec.env == QUESTIONS_ENV or run.policy.record.in_env(run.spec.env).max_turns:
            stored.setdefault(key, {})[canonical(added)] = added
    games = {
        key: [chosen.get(key, {}) | own for own in stored.get(key, {"": {}}).values()]
        for key in {*chosen, *stored}
    }
    return {key: arguments for key, arguments in games.items() if any(arguments)}


def _list_added(spec: CellSpec, of_run: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's arguments of the game that the matrix has not written; never its split."""
    written = {"split", *spec.env_kwargs, *spec.train.get("env_kwargs", ())}
    return {name: value for name, value in of_run.items() if name not in written}


def train_in_column(spec: CellSpec) -> CellSpec:
    """Return a trained cell in whose training pz chooses no argument that its column lacks."""
    added = _list_added(spec, training_settings(spec).env_kwargs)
    if not added:
        return spec
    row = catalog.find(spec.env)
    parameters = read_signature(catalog.load_object(row.entry_point)).parameters
    defaults = {name: item.default for name, item in parameters.items()} | dict(row.kwargs)
    kwargs = {name: defaults[name] for name in added if name in defaults}
    train = {**spec.train, "env_kwargs": kwargs | spec._training_env_kwargs}
    return spec.model_copy(update={"train": train})


def follow_runs(cells: Sequence[CellSpec], runs: Runs) -> list[CellSpec]:
    """Return the cells in their order, each with the limits and the decoding of its column."""
    columns: dict[str, list[_Run]] = {}
    for leader in filter(None, runs):
        columns.setdefault(column_key(leader.spec), []).append(leader)

    @functools.cache
    def count_longest(column: str) -> int:
        return max((_count_verdict(run) for run in columns.get(column, ())), default=0)

    followed = []
    for spec, run in zip(cells, runs, strict=True):
        leaders = columns.get(column_key(spec), [])
        if run is not None:
            spec = _play_own_run(run)
        elif leaders:
            spec = _follow(spec, leaders)
        if "episodes" in spec._filled.limits and not spec.tasks:
            count = count_longest(column_key(spec.source))
            if any(leader.spec.is_trained for leader in leaders):
                spec = _raise_episodes(spec, count)
            elif count and spec._filled.game:
                spec = spec._with_episodes(count)
        followed.append(spec)
    return followed


def column_key(spec: CellSpec) -> str:
    """Return a text that is equal for the cells of one column."""
    return canonical([spec.env, spec.env_kwargs, spec._task_keys])


def _find_run(spec: CellSpec) -> _Run | None:
    is_run = spec.is_trained or spec.run_method or read_run(spec.model)
    cannot_train = spec.is_trained and (spec.model or "").startswith("openai:")
    if spec.protocol or not is_run or cannot_train or not (policy := policy_of(spec)).run:
        return None
    is_on_file = bool(policy.record.files)
    path = {name: value for name, value in spec.env_kwargs.items() if is_on_file and name == "path"}
    return _Run(spec, policy, plan_evaluation(policy, spec.env, spec.max_turns, env_kwargs=path))


def _play_own_run(run: _Run) -> CellSpec:
    spec = _take_limits(run.spec, run)
    if spec.trained_on is None:
        return spec
    source = _find_run(run.spec.source)
    assert source is not None
    return spec._with_source_turns(_take_limits(source.spec, source).max_turns)


def _follow(spec: CellSpec, leaders: Sequence[_Run]) -> CellSpec:
    """Return the cell of an agent that no run has trained, played as ``leaders`` are."""
    own = next((run for run in leaders if run.started_from(spec.model)), None)
    spec = _take_limits(spec, own or leaders[0])
    if own is None:
        return spec
    played = {**own.evaluation.decoding, **own.spec.agent_kwargs}
    decoding = select_decoding(
        spec.algorithm, {name: played[name] for name in PLAY_SETTINGS if name in played}
    )
    given = spec._given_agent_kwargs
    filled = {name: value for name, value in decoding.items() if name not in given}
    spec = spec.model_copy(update={"agent_kwargs": {**filled, **given}})
    return spec._with_filled(replace(spec._filled, agent_kwargs=filled))


def _take_limits(spec: CellSpec, run: _Run) -> CellSpec:
    """Fill in the run's limits, and the seed of a stored run."""
    filled, evaluation = spec._filled, run.evaluation
    limits = {
        key: getattr(evaluation, name) for key, name in LIMITS.items() if key in filled.limits
    }
    is_stored = not (spec.is_trained or run.spec.is_trained)
    seed = evaluation.seed if is_stored and filled.seed else spec.seed
    spec = spec.model_copy(update=limits | {"seed": seed})
    return spec._with_filled(replace(filled, limits={**filled.limits, **limits}))


def _count_verdict(run: _Run) -> int:
    """Return the episodes of a stored run's verdict, or those that a training's would have."""
    if run.spec.is_trained:
        return count_episodes(training_settings(run.spec)) if run.spec.trains else 0
    return count_verdict_episodes(run.policy.name)


def _raise_episodes(spec: CellSpec, count: int) -> CellSpec:
    """Return the cell with at least ``count`` episodes, as a default."""
    if count <= spec.source.episodes:
        return spec
    limits = {**spec._filled.limits, "episodes": count}
    return spec._with_episodes(count)._with_filled(replace(spec._filled, limits=limits))
