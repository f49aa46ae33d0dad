"""The results of cells as a matrix of seeds by instances, which scores and comparisons share."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Literal

import numpy as np

from pz_agents.rollout.failures import select_scored
from pz_bench import stats
from pz_bench.cell.data import normalize_data
from pz_bench.store import CellResult, EpisodeRecord
from pz_envs import catalog
from pz_envs.families import EnvRow
from pz_envs.seeding import derive_seed
from pz_envs.twx.repeats import first_equal_task

ANCHORS = ("random", "expert")

FILE_KEY = "file "

FEWEST_SEEDS = 3
"""Training seeds that a statement about an algorithm needs."""

Metric = Literal["success", "score_norm"]


def find_env_row(cells: Sequence[CellResult]) -> EnvRow:
    """Return the catalogue's row of a column; a wrapped pz id has the metric of that id."""
    row = catalog.find(cells[0].spec.env)
    return next((replace(row, metric=cell.metric) for cell in cells if cell.metric), row)


def scored_episodes(cell: CellResult) -> Sequence[EpisodeRecord]:
    """Return a cell's episodes without those whose requests got no reply, unless that is all."""
    return select_scored(cell.episodes)


def matrix(cells: Sequence[CellResult], metric: Metric) -> stats.Floats:
    """Return [S, I] of ``metric``: seeds in order by instances in order of their env seed.

    A task that a seed played several times is one instance, with the mean of its episodes. NaN
    where none was played; cells without any episode are left out.
    """
    return stats.stack(means_by_instance(cells, metric, find_instances(cells)))


def count_needed_seeds(cells: Sequence[CellResult]) -> int:
    """Return how many training seeds a row lacks for a verdict; 0 for a row without training."""
    played = [cell for cell in cells if cell.episodes]
    is_trained = any(cell.spec.is_trained for cell in played)
    return max(0, FEWEST_SEEDS - len(played)) if is_trained else 0


def origin_of(task_id: str) -> str:
    """Return the name that a task shares with those of the same origin.

    ALFWorld's games are trials of a task configuration: one room, object and goal. Some of TWC's
    games are equal.
    """
    is_trial = task_id.startswith("alfworld/")
    return task_id.rpartition("/")[0] if is_trial else first_equal_task(task_id)


def clusters_of(cells: Sequence[CellResult], instances: Iterable[int] | None = None) -> list[str]:
    """Return the origin of each instance, by default of the columns of ``matrix``.

    In a single game, and for a task without an id, each environment seed is its own origin.
    """
    first = find_instances(cells)
    episodes = [episode for cell in cells for episode in scored_episodes(cell)]
    # An instance has the seed of its task's first episode, even if that one is not scored.
    tasks = {e.env_seed: e.task_id for cell in cells for e in cell.episodes if e.task_id}
    if instances is None:
        instances = sorted({first.get(episode.env_seed, episode.env_seed) for episode in episodes})
    env = cells[0].spec.env
    return [f"{env} {origin_of(tasks[key]) if key in first else key}" for key in instances]


def is_trained_on_one_game(cells: Sequence[CellResult], metric: Metric) -> bool:
    """Return whether a trained row plays one game again and again.

    Its episodes then mostly repeat each other, and only the training seeds are independent.
    """
    tasks = {episode.task_id for cell in cells for episode in cell.episodes if episode.task_id}
    is_game = len(tasks) == 1 and metric == "score_norm"
    return is_game and any(cell.spec.is_trained for cell in cells)


def independent_values(cells: Sequence[CellResult], metric: Metric) -> stats.Floats:
    """Return ``matrix``; of a row trained on one game, [S, 1] with each seed's mean."""
    values = matrix(cells, metric)
    if is_trained_on_one_game(cells, metric):
        values = np.nanmean(values, axis=1, keepdims=True)
    return values


def rounded(value: float) -> float:
    """Round to the six decimals that every file and table shows or shortens."""
    return round(float(value), 6) + 0.0


def rounded_or_none(value: float | None) -> float | None:
    """Round as ``rounded`` does what is there."""
    return None if value is None else rounded(value)


def find_instances(cells: Sequence[CellResult]) -> Mapping[int, int]:
    """Return env seed -> the first env seed with the same task, which stands for the instance.

    Where all played one task, as a game is, there is nothing to join: the seeds are its luck.
    """
    episodes = (episode for cell in cells for episode in cell.episodes)
    tasks = {episode.env_seed: episode.task_id for episode in episodes if episode.task_id}
    first: dict[str, int] = {}
    for seed in sorted(tasks):
        first.setdefault(tasks[seed], seed)
    return {seed: first[task] for seed, task in tasks.items()} if len(first) > 1 else {}


def values_by_instance(
    cell: CellResult, metric: Metric, instances: Mapping[int, int], without: Container[str] = ()
) -> dict[int, list[float]]:
    """Return instance -> the value of each time that the cell played it, ``without`` env seeds."""
    values: dict[int, list[float]] = {}
    for episode in scored_episodes(cell):
        if str(episode.env_seed) not in without:
            value = float(getattr(episode, metric)) if episode.status == "ok" else 0.0
            instance = instances.get(episode.env_seed, episode.env_seed)
            values.setdefault(instance, []).append(value)
    return values


def means_by_instance(
    cells: Sequence[CellResult],
    metric: Metric,
    instances: Mapping[int, int],
    without: Container[str] = (),
) -> list[Mapping[int, float]]:
    """Return instance -> mean value of each seed that played any, ``without`` some env seeds."""
    ordered = sorted(cells, key=lambda cell: cell.spec.seed)
    played = (values_by_instance(cell, metric, instances, without) for cell in ordered)
    return [
        {instance: sum(values) / len(values) for instance, values in seed.items()}
        for seed in played
        if seed
    ]


def played_tasks(cell: CellResult) -> dict[str, str]:
    """Return the hashes of the cell's data files by name and its tasks by the instance's seed."""
    data = normalize_data(cell.spec, cell.data)
    files = {f"{FILE_KEY}{name}": digest for name, digest in data.items()}
    good = (episode for episode in cell.episodes if episode.status == "ok")
    return files | {str(e.env_seed): e.task_id for e in good if not _is_named_by_seed(e)}


def _is_named_by_seed(episode: EpisodeRecord) -> bool:
    """Return whether a task has the name that releases up to 0.4.0 gave a Gymnasium game's."""
    name = episode.task_id
    return name.isdigit() and name == str(derive_seed("gymnasium", episode.env_seed))


def group_by_key(mappings: Iterable[Mapping[str, str]]) -> dict[str, list[str]]:
    """Return every key with its values in all mappings."""
    values: dict[str, list[str]] = {}
    for mapping in mappings:
        for key, value in mapping.items():
            values.setdefault(key, []).append(value)
    return values
