"""The results of cells as a matrix of seeds by instances, which scores and comparisons share."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Literal

from pz_agents.rollout.failures import select_scored
from pz_bench import stats
from pz_bench.cell import canonical
from pz_bench.cell.data import normalize_data
from pz_bench.store import CellResult, EpisodeRecord
from pz_bench.store.draws import counts_tasks, find_first_seeds
from pz_envs import catalog
from pz_envs.families import EnvRow
from pz_envs.seeding import derive_seed
from pz_envs.twx.repeats import first_equal_task

ANCHORS = ("random", "expert")

FILE_KEY = "file "

FEWEST_SEEDS = 3
"""Training seeds that a statement about an algorithm needs."""

Metric = Literal["success", "score_norm"]


class RowCells(list[CellResult]):
    """One row's cells in one column, by seed. The list must not be changed.

    A table compares the row with every other one. What that needs of its episodes is found once.
    """

    def __init__(self, cells: Iterable[CellResult] = ()) -> None:
        super().__init__(sorted(cells, key=lambda cell: cell.spec.seed))
        self._means: dict[Metric, list[Mapping[int, float]]] = {}

    @classmethod
    def of(cls, cells: Sequence[CellResult]) -> RowCells:
        """Return ``cells`` as this class; itself if it is one."""
        return cells if isinstance(cells, cls) else cls(cells)

    @cached_property
    def played(self) -> frozenset[tuple[str, str]]:
        """The items of all its cells' ``played_tasks``."""
        return frozenset().union(*(played_tasks(cell).items() for cell in self))

    @cached_property
    def conflicts(self) -> set[str]:
        """The keys of ``played`` in which its cells differ."""
        counts = Counter(key for key, _ in self.played)
        return {key for key, count in counts.items() if count > 1}

    @cached_property
    def task_ids(self) -> dict[int, str]:
        """Env seed -> its task's id, where it has one."""
        return {e.env_seed: e.task_id for cell in self for e in cell.episodes if e.task_id}

    @cached_property
    def first_seeds(self) -> dict[int, int]:
        """Env seed -> the first env seed with the same task; empty in a single game."""
        return find_first_seeds(self.task_ids)

    @cached_property
    def instances(self) -> Mapping[int, int]:
        """Env seed -> the env seed that stands for its instance, where that is not itself.

        Where each draw is an instance, the draws of a task are one cluster of ``origins``.
        """
        return self.first_seeds if self and counts_tasks(self[0].evaluation) else {}

    @cached_property
    def origins(self) -> dict[int, str]:
        """Env seed -> its task's origin. In a single game, or without an id, each has its own."""
        env = self[0].spec.env
        seeds = {episode.env_seed for cell in self for episode in cell.episodes}
        return {
            seed: f"{env} {origin_of(self.task_ids[seed]) if seed in self.first_seeds else seed}"
            for seed in seeds
        }

    @cached_property
    def runs(self) -> list[str]:
        """A name for the run behind each seed that has played, the same wherever it played."""
        specs = sorted((cell.spec.source for cell in self if cell.episodes), key=lambda s: s.seed)
        return [canonical([spec.env, spec.env_kwargs, spec.seed]) for spec in specs]

    def means(self, metric: Metric) -> list[Mapping[int, float]]:
        """Return ``means_by_instance`` of its own instances."""
        if metric not in self._means:
            self._means[metric] = means_by_instance(self, metric, self.instances)
        return self._means[metric]


def find_env_row(cells: Sequence[CellResult]) -> EnvRow:
    """Return the catalogue's row of a column; a wrapped pz id has the metric of that id."""
    row = catalog.find(cells[0].spec.env)
    return next((replace(row, metric=cell.metric) for cell in cells if cell.metric), row)


def matrix(cells: Sequence[CellResult], metric: Metric) -> stats.Floats:
    """Return [S, I] of ``metric``: seeds in order by instances in order of their env seed.

    An instance that a seed played several times has the mean of its episodes. NaN where none was
    played; cells without any episode are left out.
    """
    return stats.stack(RowCells.of(cells).means(metric))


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


def clusters_of(cells: Sequence[CellResult]) -> list[str]:
    """Return the origin of each column of ``matrix``."""
    cells = RowCells.of(cells)
    seeds = {episode.env_seed for cell in cells for episode in select_scored(cell.episodes)}
    instances = sorted({cells.instances.get(seed, seed) for seed in seeds})
    return [cells.origins[instance] for instance in instances]


def is_trained_on_one_game(cells: Sequence[CellResult], metric: Metric) -> bool:
    """Return whether a trained row plays one game again and again.

    Its episodes then mostly repeat each other, and only the training seeds are independent.
    """
    if metric != "score_norm" or not any(cell.spec.is_trained for cell in cells):
        return False
    tasks = (episode.task_id for cell in cells for episode in cell.episodes if episode.task_id)
    first = next(tasks, None)
    return first is not None and all(task == first for task in tasks)


def rounded(value: float) -> float:
    """Round to the six decimals that every file and table shows or shortens."""
    return round(float(value), 6) + 0.0


def rounded_or_none(value: float | None) -> float | None:
    """Round as ``rounded`` does what is there."""
    return None if value is None else rounded(value)


def values_by_instance(
    cell: CellResult, metric: Metric, instances: Mapping[int, int], without: Collection[str] = ()
) -> dict[int, list[float]]:
    """Return instance -> the value of each time that the cell played it, ``without`` env seeds."""
    values: dict[int, list[float]] = {}
    for episode in select_scored(cell.episodes):
        if not (without and str(episode.env_seed) in without):
            value = float(getattr(episode, metric)) if episode.status == "ok" else 0.0
            instance = instances.get(episode.env_seed, episode.env_seed)
            values.setdefault(instance, []).append(value)
    return values


def means_by_instance(
    cells: RowCells, metric: Metric, instances: Mapping[int, int], without: Collection[str] = ()
) -> list[Mapping[int, float]]:
    """Return instance -> mean value of each seed that played any, ``without`` some env seeds."""
    played = (values_by_instance(cell, metric, instances, without) for cell in cells)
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
