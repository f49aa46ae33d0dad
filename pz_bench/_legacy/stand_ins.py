"""Names of release 85e0d64 that ``pz_bench`` no longer has, built from their successors."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import NormalDist
from typing import Any, NamedTuple

from pz_agents.rollout import evaluate
from pz_agents.types import Step
from pz_bench import stats, store
from pz_bench.cell import CellSpec
from pz_bench.runner import plan_table


class _SameAsResult(type):
    """The type of a class that only makes ``store.CellResult``s, which count as its instances."""

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, store.CellResult)


class CellResult(store.CellResult, metaclass=_SameAsResult):
    """Makes a ``store.CellResult`` from the arguments of ``pz_bench.cell.CellResult``."""

    def __new__(
        cls,
        spec: CellSpec,
        status: store.Status,
        reason: str | None = None,
        command: str | None = None,
        episodes: tuple[store.EpisodeRecord, ...] = (),
        versions: Mapping[str, str] | None = None,
        seconds: float = 0.0,
        train_metrics: Mapping[str, Any] | None = None,
        id: str = "",
        data: Mapping[str, str] | None = None,
    ) -> Any:
        identity = {"versions": versions or {}, "data": data or {}}
        result = store.CellResult(spec, id, identity, status, reason, command, None, seconds)
        return replace(result, train_metrics=train_metrics, episodes=episodes)


class CellFile(store.CellResult, metaclass=_SameAsResult):
    """Makes a ``store.CellResult`` without episodes: what ``cell.json`` holds."""

    def __new__(
        cls,
        id: str,
        spec: CellSpec,
        identity: Mapping[str, Any],
        status: store.Status = "partial",
        reason: str | None = None,
        command: str | None = None,
        sha256: str | None = None,
        seconds: float = 0.0,
        train_metrics: Mapping[str, Any] | None = None,
        code: tuple[str, ...] = (),
    ) -> Any:
        outcome = (status, reason, command, sha256, seconds, train_metrics, code)
        return store.CellResult(spec, id, identity, *outcome)


class Shown(store.CellResult, metaclass=_SameAsResult):
    """Makes a ``store.CellResult`` with the episodes that are to be shown."""

    def __new__(cls, cell: store.CellResult, episodes: tuple[store.EpisodeRecord, ...]) -> Any:
        return replace(cell, episodes=episodes)


class SuiteEntry(NamedTuple):
    """A cell of a suite; ``reason`` is set when it could not be run."""

    id: str
    reason: str | None


def list_suite(runs: Path, name: str) -> list[SuiteEntry]:
    """Return the cells that a suite lists."""
    return [SuiteEntry(cell.id, cell.reason) for cell in store.read_suite(runs, name).cells]


def read_status(folder: Path) -> store.Status:
    """Return the status of the cell in ``folder``."""
    return store.read_cell(folder).status


def commands_of(records: Iterable[Mapping[str, Any]]) -> list[list[str] | None]:
    """Return the admissible commands of each kept turn; None where none were kept."""
    return store.commands_of(records)


def pack(commands: Sequence[str], before: Sequence[str]) -> list[str | list[int]]:
    """Return ``commands`` as texts and as ranges of ``before``."""
    blank = Step(observation="", action="", reward=0.0, score=0.0, valid=True, format_error=False)
    steps = [replace(blank, admissible_commands=tuple(listed)) for listed in (before, commands)]
    return list(store.record_turns(steps)[1][store.COMMANDS])


def unpack(packed: list[str | list[int]], before: Sequence[str]) -> list[str]:
    """Return the commands that ``pack`` was given."""
    return store.commands_of([{store.COMMANDS: before}, {store.COMMANDS: packed}])[1] or []


def plan_to_json(found: Sequence[plan_table.Line], gpu_price: float) -> str:
    """Return the plan as JSON text."""
    return json.dumps(plan_table.as_data(found, gpu_price), indent=1)


@dataclass(frozen=True, slots=True)
class Paired:
    """A paired difference, the probability of improvement, and the instances behind them."""

    difference: stats.Difference
    improvement: float
    instances: int


def wilson(successes: float, trials: float, level: float = stats.LEVEL) -> stats.Interval:
    """Return the Wilson score interval of a proportion at any confidence ``level``.

    Raises:
        ValueError: no trials, or more successes than trials.
    """
    # The interval depends on the level and the trials only through z**2 / trials.
    scale = math.pow(NormalDist().inv_cdf(0.975) / NormalDist().inv_cdf(0.5 + level / 2), 2)
    low, high = evaluate.wilson(successes * scale, trials * scale)
    return stats.Interval(low if successes else 0.0, high if successes < trials else 1.0)
