"""Two runs' final policies on the tasks that both of their verdicts have played.

The test and the intervals are those of one run's verdict. Nothing is played.
"""

import statistics
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Any, NamedTuple

from pz_agents.policy_records.trained_tasks import count_trained
from pz_agents.training.verdict import Comparison, compare, match_env
from pz_agents.training.verdict.measures import Columns, find_unscored


class Paired(NamedTuple):
    """The comparison in one environment, and each run's mean ``points`` if those are no shares."""

    comparison: Comparison
    points: tuple[float, ...]


def pair_verdicts(
    first: Mapping[str, Any],
    second: Mapping[str, Any],
    trained: Set[str] | None,
    *,
    has_same_rewards: bool,
) -> Iterator[Paired]:
    """Yield a comparison for each environment in which the runs share a task and a measure.

    Args:
        first: what one run's ``verdict.json`` holds. Its final policy becomes ``before``.
        second: that of the other run, whose final policy becomes ``after``.
        trained: the keys of the tasks that either run was trained on; None if not known.
        has_same_rewards: whether the runs have the same reward function and reward model.
    """
    if not (first.get("after") and second.get("after")):
        return
    for env, tasks in first["tasks"].items():
        if not (other := match_env(second["tasks"], env)):
            continue
        numbers = _number_episodes(tasks), _number_episodes(second["tasks"][other])
        shared = [episode for episode in numbers[0] if episode in numbers[1]]
        before, after = (
            {
                name: [values[number[episode]] for episode in shared]
                for name, values in columns.items()
                if has_same_rewards or name != "reward"
            }
            for columns, number in zip(
                (first["after"][env], second["after"][other]), numbers, strict=True
            )
        )
        if shared and (before.keys() & after.keys()) - {"unscored"}:
            keys = [task for task, _ in shared]
            overlap = None if trained is None else count_trained(trained, keys).trained
            yield Paired(compare(env, before, after, {}, keys, overlap), _points(before, after))


def _points(*players: Columns) -> tuple[float, ...]:
    """Return each player's mean points in the episodes that are compared; a failed one has 0."""
    lost = find_unscored(players)
    points = [[value or 0 for value in player.get("points", ())] for player in players]
    if not all(points) or points == [player["score"] for player in players]:
        return ()
    return tuple(statistics.fmean(v for n, v in enumerate(row) if n not in lost) for row in points)


def _number_episodes(tasks: Sequence[str]) -> dict[tuple[str, int], int]:
    """Return (task, how often it has come) -> number of each episode that had a task."""
    counts, numbers = Counter[str](), {}
    for number, task in enumerate(tasks):
        counts[task] += 1
        if task:
            numbers[task, counts[task]] = number
    return numbers
