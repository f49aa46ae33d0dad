"""Whether a task that came up several times counts once, or once for each draw.

It counts once where it came up again by accident. Each draw counts where the game weighs its tasks,
and with `as_run`. A cell records which it is. A game that does not say so is taken to weigh its
tasks if some of them came up clearly more often than others.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Literal

import scipy  # imports each of its parts when it is first used

from pz_agents.rollout.evaluation import Evaluation
from pz_bench.cell import CellSpec

Draw = Literal["episodes", "uniform", "weighted", "unknown"]
"""With `episodes` each draw counts; with `weighted`, unless the episodes go round a list."""

_SIGNIFICANCE = 0.05


def find_draw(spec: CellSpec, evaluation: Evaluation | None) -> Draw:
    """Return how a cell counts its repeated tasks, by the ``evaluation`` that it has recorded."""
    if spec.as_run:
        return "episodes"
    if evaluation is None:
        return "uniform"
    if evaluation.mean is None:
        return "unknown"
    return "uniform" if evaluation.mean == "tasks" else "weighted"


def find_first_seeds(tasks: Mapping[int, str]) -> dict[int, int]:
    """Return env seed -> the first env seed with the same task, from env seed -> task.

    Where all played one task, as a game is, it is empty: the seeds are that game's luck.
    """
    first: dict[str, int] = {}
    for seed in sorted(tasks):
        first.setdefault(tasks[seed], seed)
    return {seed: first[task] for seed, task in tasks.items()} if len(first) > 1 else {}


def find_instances(first_seeds: Mapping[int, int], draw: Draw) -> Mapping[int, int]:
    """Return env seed -> the env seed that stands for its instance; empty if each draw is one."""
    if draw == "episodes":
        return {}
    if draw == "uniform" or _goes_round(first_seeds):
        return first_seeds
    is_weighted = draw == "weighted" or _is_uneven(Counter(first_seeds.values()).values())
    return {} if is_weighted else first_seeds


def _goes_round(first_seeds: Mapping[int, int]) -> bool:
    """Return whether the episodes take their tasks from a list, in turn."""
    period = math.gcd(*(seed - first for seed, first in first_seeds.items()))
    tasks = set(first_seeds.values())
    return not period or len({first % period for first in tasks}) == len(tasks)


def _is_uneven(counts: Collection[int]) -> bool:
    """Return whether Pearson's chi-square test rejects that all tasks are equally likely."""
    expected = sum(counts) / len(counts)
    chi_square = sum((count - expected) ** 2 for count in counts) / expected
    return bool(scipy.special.chdtrc(len(counts) - 1, chi_square) < _SIGNIFICANCE)
