"""Means over several environments, and the difference between two rows' means."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from pz_bench import stats
from pz_bench.report.content.board import MEAN, Environment, Line, Macro, Row
from pz_bench.scores import Comparison, Score, rounded
from pz_bench.scores.comparisons import compare_pairs, pair_up


def finished(row: Row) -> dict[str, Score]:
    """Return a row's scores that can be ranked, by environment."""
    return {score.environment: score for score in row.scores if score.status == "ranked"}


def is_random(row: Row) -> bool:
    """Return whether a row is random play on the tasks of the ranked rows."""
    return row.algorithm == "random" and not row.earlier_tasks


def family_weights(environments: Sequence[Environment]) -> list[float]:
    """Return each column's weight in a macro mean.

    Every family counts once, and within it every environment, however many columns it has.
    """
    columns = Counter((column.family, column.id) for column in environments)
    sizes = Counter(family for family, _ in columns)
    return [1 / len(sizes) / sizes[c.family] / columns[c.family, c.id] for c in environments]


def macro_mean(row: Row, environments: Sequence[Environment]) -> Macro | None:
    """Return a row's macro mean over ``environments``; None unless it has finished them all.

    Columns of one environment may share tasks and trained models, and so may the columns of a row
    that was trained elsewhere. Their intervals are added as if they varied together fully.
    """
    ranked = finished(row)
    if not environments or any(column.name not in ranked for column in environments):
        return None
    blocks: dict[str, list[tuple[float, Score]]] = {}
    sources = dict(row.trained_on)
    for column, weight in zip(environments, family_weights(environments), strict=True):
        blocks.setdefault(sources.get(column.name, column.id), []).append(
            (weight, ranked[column.name])
        )
    parts = [_add_ends(block) for block in blocks.values()]
    mean = rounded(sum(value for value, _ in parts))
    known = [(1.0, value, interval) for value, interval in parts if interval is not None]
    if len(known) < len(parts):
        return Macro(mean, None, None)
    low, high = stats.combined_interval(known)
    return Macro(mean, rounded(low), rounded(high))


def _add_ends(block: Sequence[tuple[float, Score]]) -> tuple[float, stats.Interval | None]:
    """Return the weighted sums of scores and of their intervals' ends."""
    value = sum(weight * (score.value or 0.0) for weight, score in block)
    if any(score.low is None for _, score in block):
        return value, None
    low = sum(weight * (score.low or 0.0) for weight, score in block)
    return value, stats.Interval(low, sum(weight * (score.high or 0.0) for weight, score in block))


class MeanComparison(NamedTuple):
    """The difference of two rows' macro means, and the environments that it is over."""

    comparison: Comparison
    environments: list[Environment]


def compare_means(
    row: str, against: str, lines: Mapping[str, Line], environments: Sequence[Environment]
) -> MeanComparison | None:
    """Return the difference of two rows, by their labels; None if they share no instance.

    An environment in which a side has a single value is left out if another can be tested.
    """
    pairs = [
        (column, pair)
        for column in environments
        if (pair := pair_up(lines[row][column.name], lines[against][column.name], column.metric))
    ]
    pairs = [(column, pair) for column, pair in pairs if pair.can_be_tested] or pairs
    if not pairs:
        return None
    columns = [column for column, _ in pairs]
    comparison = compare_pairs([pair for _, pair in pairs], family_weights(columns))
    place = columns[0].name if len(columns) == 1 else MEAN
    return MeanComparison(replace(comparison, environment=place, row=row, against=against), columns)


class Listed:
    """The comparisons that a page lists, so that no verdict elsewhere contradicts them."""

    def __init__(self, comparisons: Iterable[Comparison]) -> None:
        self._p_holm = {self._key(comparison): comparison.p_holm for comparison in comparisons}

    def __contains__(self, comparison: Comparison) -> bool:
        return self._key(comparison) in self._p_holm

    def adopt(self, comparison: Comparison) -> Comparison:
        """Return the comparison with the listed corrected p-value of its rows, if there is one."""
        p_holm = self._p_holm.get(self._key(comparison), comparison.p_holm)
        return replace(comparison, p_holm=p_holm)

    @staticmethod
    def _key(comparison: Comparison) -> tuple[str, ...]:
        return comparison.environment, *sorted((comparison.row, comparison.against))
