"""Which episodes of a cell have played the same task.

A score is the mean over episodes, and the draws of one task are a cluster of its interval. A cell
whose evaluation records a mean over tasks counts each task once.
"""

from collections.abc import Mapping

from pz_agents.rollout.evaluation import Evaluation


def counts_tasks(evaluation: Evaluation | None) -> bool:
    """Return whether a cell with this recorded evaluation counts a repeated task once."""
    return evaluation is not None and evaluation.mean == "tasks"


def find_first_seeds(tasks: Mapping[int, str]) -> dict[int, int]:
    """Return env seed -> the first env seed with the same task, from env seed -> task.

    Where all played one task, as a game is, it is empty: the seeds are that game's luck.
    """
    first: dict[str, int] = {}
    for seed in sorted(tasks):
        first.setdefault(tasks[seed], seed)
    return {seed: first[task] for seed, task in tasks.items()} if len(first) > 1 else {}
