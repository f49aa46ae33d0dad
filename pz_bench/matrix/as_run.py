"""The key `as_run`: a column is played as the verdicts of its runs were.

Each run takes its own evaluation. The other rows take the limits of the column's first run, and the
model that a run started from also takes that run's decoding. What the matrix gives stays.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.evaluation import read_run
from pz_agents.evaluation.plan import Policy, plan_evaluation, select_decoding
from pz_agents.models import KINDS
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.sdk.arguments import PLAY_SETTINGS
from pz_agents.training.verdict import count_verdict_episodes
from pz_bench.cell import CellSpec, canonical, located
from pz_bench.runner.evaluation import LIMITS, policy_of


class _Run(NamedTuple):
    """A cell that a run plays, with the run's policy and its evaluation in that game."""

    spec: CellSpec
    policy: Policy
    evaluation: Evaluation

    @property
    def asks(self) -> bool:
        """Whether the matrix or the run itself asks for `as_run`; a protocol says how to play."""
        return bool(self.spec.as_run or (self.policy.run.get("as_run") and not self.spec.protocol))

    def started_from(self, model: str | None) -> bool:
        """Return whether the run has trained ``model`` as a language model alone."""
        start = None if self.policy.is_method else self.policy.run.get("model")
        return bool(model and start) and os.path.abspath(str(start)) == os.path.abspath(str(model))


def follow_runs(cells: Sequence[CellSpec]) -> list[CellSpec]:
    """Return the cells in their order, with `as_run` applied in each column that asks for it."""
    runs = [_find_run(spec) for spec in cells]
    columns: dict[str, list[_Run]] = {}
    for run in runs:
        if run is not None and run.asks:
            columns.setdefault(column_key(run.spec), []).append(run)
    followed = []
    for spec, run in zip(cells, runs, strict=True):
        leaders = columns.get(column_key(spec.source))
        if spec.as_run is False:
            spec = spec.model_copy(update={"as_run": None})
        elif leaders and run is not None:
            spec = _play_own_run(run)
        elif leaders:
            spec = _follow(spec, leaders)
        followed.append(spec)
    return followed


def column_key(spec: CellSpec) -> str:
    """Return a text that is equal for the cells of one column."""
    return canonical([spec.env, spec.env_kwargs, spec._task_keys])


def _find_run(spec: CellSpec) -> _Run | None:
    is_run = spec.is_trained or spec.run_method or read_run(spec.model)
    if spec.as_run is False or not is_run or not (policy := policy_of(spec)).run:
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
    decodes = next((run for run in leaders if run.evaluation.decoding), None)
    teacher = own or (decodes if spec.as_run else None)
    spec = _take_limits(spec, own or leaders[0])
    if teacher is None or spec.model is None:
        return spec
    played = {**teacher.evaluation.decoding, **teacher.spec.agent_kwargs}
    is_served = own is None and spec.model.partition(":")[0] in KINDS
    names = ("temperature",) if is_served else PLAY_SETTINGS
    decoding = select_decoding(
        spec.algorithm, {name: played[name] for name in names if name in played}
    )
    given = spec._given_agent_kwargs
    filled = {name: value for name, value in decoding.items() if name not in given}
    spec = spec.model_copy(update={"agent_kwargs": {**filled, **given}})
    return spec._with_filled(replace(spec._filled, agent_kwargs=filled))


def _take_limits(spec: CellSpec, run: _Run) -> CellSpec:
    """Fill in the run's limits, and the seed and the tasks of a stored run."""
    filled, evaluation = spec._filled, run.evaluation
    is_given = bool(spec.as_run) and "as_run" not in filled.limits
    limits: dict[str, Any] = {
        key: getattr(evaluation, field) for key, field in LIMITS.items() if key in filled.limits
    }
    if not is_given:
        limits["as_run"] = True
        before = {name: getattr(spec, name) for name in (*limits, "agent_kwargs", "trained_on")}
        filled = replace(filled, replaced=filled.replaced or before)
    tasks: dict[str, Any] = {}
    if not (spec.is_trained or run.spec.is_trained):
        # A run that asks by itself changes no other row's seed, and no row's tasks.
        if "seeds" in filled.unwritten and (is_given or spec is run.spec):
            tasks["seed"] = evaluation.seed
        if is_given and ("env_kwargs" in filled.unwritten or spec.env == QUESTIONS_ENV):
            tasks["env_kwargs"] = {**evaluation.env_kwargs, **spec.env_kwargs}
        if is_given and "episodes" in filled.limits and not spec.tasks:
            tasks["episodes"] = count_verdict_episodes(run.policy.name) or spec.episodes
    spec = located(spec.model_copy(update=limits | tasks))
    return spec._with_filled(replace(filled, limits={**filled.limits, **limits}))
