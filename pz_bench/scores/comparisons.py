"""Paired comparisons of two rows of a leaderboard, and their correction for multiple tests."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

import numpy as np

from pz_bench import stats
from pz_bench.scores.instances import (
    ANCHORS,
    FEWEST_SEEDS,
    FILE_KEY,
    Metric,
    RowCells,
    count_needed_seeds,
    is_trained_on_one_game,
    matrix,
    means_by_instance,
    rounded,
    rounded_or_none,
)
from pz_bench.store import CellResult
from pz_bench.texttable import (
    ABSENT,
    Cell,
    number,
    p_value,
    percent,
    share,
    signed,
    span,
)

OTHER_CODE_MARK = " (other code)"

ComparisonKind = Literal["trained", "controls", "anchors", "own", "asked", "random"]


@dataclass(frozen=True, slots=True)
class Comparison:
    """``row`` minus ``against`` on the instances both played, in units of the metric (0..1).

    ``kind`` ``trained``: a learner against what it started from, zero-shot play or ``sft``;
    ``controls``: a learner against a control, or a control against its start; ``anchors``: expert
    minus random, the room there is; ``random``: a row against random play; ``own``: a user's
    algorithm against a built-in learner; ``asked``: any other two.
    ``p`` is two-sided, from the t test that gives the interval; ``p_holm`` is the same corrected
    over all comparisons of its kind in the leaderboard.
    ``improvement`` is P(row > against) + half P(equal), ``detectable`` the
    smallest true difference that this many seeds and instances would find four times in five.
    ``low``, ``high`` and ``detectable`` are None where nothing varied, and in a single game if a
    side has one value. ``seeds_needed`` is how many more training seeds a statement about the
    algorithms needs; unless it is 0, the comparison holds for these trained models only.
    ``same_code`` is False if the two rows were measured with different code of pz.
    """

    kind: ComparisonKind
    environment: str
    row: str
    against: str
    difference: float
    low: float | None
    high: float | None
    p: float
    p_holm: float
    improvement: float
    detectable: float | None
    instances: int
    seeds: int
    against_seeds: int
    seeds_needed: int = field(default=0, kw_only=True)
    same_code: bool = field(default=True, kw_only=True)

    @property
    def code_mark(self) -> str:
        """What follows the difference on a page: a mark if the rows are of different code."""
        return "" if self.same_code else OTHER_CODE_MARK

    @property
    def is_tested(self) -> bool:
        """Whether ``p`` says anything: one task needs several values on both sides."""
        has_seeds = min(self.seeds, self.against_seeds) > 1
        return self.low is not None or self.instances > 1 or has_seeds or self.p < 1

    @property
    def stands_out(self) -> bool:
        """Whether the interval excludes 0 and the corrected p is below 0.05; tables show it."""
        apart = self.low is not None and self.high is not None and (self.low > 0 or self.high < 0)
        return apart and self.p_holm < 1 - stats.LEVEL

    @property
    def is_clear(self) -> bool:
        """Whether the difference stands out, with enough training seeds to speak of algorithms."""
        return self.stands_out and not self.seeds_needed

    @property
    def is_ahead(self) -> bool:
        """Whether ``row`` is above ``against`` with a corrected p below 0.05."""
        return self.difference > 0 and self.is_tested and self.p_holm < 1 - stats.LEVEL

    @property
    def is_behind(self) -> bool:
        """Whether ``row`` is below ``against`` with a corrected p below 0.05."""
        return self.difference < 0 and self.is_tested and self.p_holm < 1 - stats.LEVEL


def comparison_cells(
    comparison: Comparison, title: str = "", *, strong: bool = False
) -> tuple[Cell, ...]:
    """Return the cells of a comparison: difference, interval, p, p (Holm), P(better), ...

    The last three are the detectable difference, the shared instances and the seeds of both sides.
    """
    detectable, needed = comparison.detectable, comparison.seeds_needed
    seeds = f"{comparison.seeds} and {comparison.against_seeds}"
    return (
        Cell(
            signed(comparison.difference) + comparison.code_mark,
            comparison.difference,
            title,
            "value",
            strong,
        ),
        Cell(span(comparison.low, comparison.high), comparison.low, title, "value"),
        *(
            number(p_value(p), p) if comparison.is_tested else number(ABSENT, None)
            for p in (comparison.p, comparison.p_holm)
        ),
        share(comparison.improvement),
        number(ABSENT if detectable is None else percent(detectable), detectable),
        number(str(comparison.instances), comparison.instances),
        number(f"{seeds}, add {needed}" if needed else seeds, comparison.seeds),
    )


class Paired(NamedTuple):
    """What two rows are compared by in one environment, and the seeds behind it.

    ``repeats`` of the instances are further draws of a task that is among them already.
    """

    values: stats.Pair
    seeds: int
    against_seeds: int
    seeds_needed: int
    same_code: bool = True
    repeats: int = 0

    @property
    def can_be_tested(self) -> bool:
        """Whether the values can show how much each side varies."""
        left, right = self.values.left, self.values.right
        return left.shape[1] > 1 or min(len(left), len(right)) > 1


def compare(
    left: Sequence[CellResult],
    right: Sequence[CellResult],
    metric: Metric,
    *,
    kind: ComparisonKind = "asked",
    environment: str = "",
    row: str = "",
    against: str = "",
) -> Comparison | None:
    """Return the paired difference left - right, its p-value not yet corrected.

    The interval ends at -1 and 1, as differences of shares do. Only instances that every seed of
    both sides played are used, and of these only such as were the same task for all; None when
    there is none, or when the two played other data. A trained row in a single game is
    compared by the means of its seeds. With fewer than three training seeds the result holds for
    those trained models only. The other arguments are for the answer.
    """
    paired = pair_up(left, right, metric)
    if paired is None:
        return None
    comparison = compare_pairs([paired], [1.0])
    return replace(comparison, kind=kind, environment=environment, row=row, against=against)


def pair_up(
    left: Sequence[CellResult], right: Sequence[CellResult], metric: Metric
) -> Paired | None:
    """Return the values of two rows on the instances that they share; None without any."""
    left, right = RowCells.of(left), RowCells.of(right)
    is_alike = left.task_ids == right.task_ids and left.instances == right.instances
    if is_alike and left.played == right.played and not left.conflicts:
        # The usual case. It equals the other, with what each row has computed already.
        both, rows = left, [left.means(metric), right.means(metric)]
    else:
        both = RowCells([*left, *right])
        if any(key.startswith(FILE_KEY) for key in both.conflicts):
            return None
        rows = [
            means_by_instance(side, metric, both.instances, both.conflicts)
            for side in (left, right)
        ]
    if not all(rows):
        return None
    shared = sorted(set(rows[0][0]).intersection(*rows[0], *rows[1]))
    if not shared:
        return None
    if is_trained_on_one_game((*left, *right), metric):
        clusters, repeats = None, 0
        sides = [_game_values(side, metric) for side in (left, right)]
    else:
        clusters = [both.origins[instance] for instance in shared]
        repeats = len(shared) - len({both.first_seeds.get(seed, seed) for seed in shared})
        sides = [np.array([[*map(seed.get, shared)] for seed in side]) for side in rows]
        if len(shared) > 1:  # two seeds cannot show how seeds vary, so their models count as given
            sides = [s if len(s) >= FEWEST_SEEDS else s.mean(axis=0, keepdims=True) for s in sides]
    values = stats.Pair(
        sides[0], sides[1], clusters, _runs(left, len(sides[0])), _runs(right, len(sides[1]))
    )
    needed = max(map(count_needed_seeds, (left, right)))
    return Paired(values, len(rows[0]), len(rows[1]), needed, is_same_code(left, right), repeats)


def is_same_code(*rows: Sequence[CellResult]) -> bool:
    """Return whether the same code of pz measured these rows' cells.

    Random play and the expert depend on the tasks alone, and those are compared one by one.
    A row of ``pz-bench add`` hardly ever has the table's commit, so its code counts only if a
    later correction affects one of the cells.
    """
    players = [cells for cells in rows if cells[0].spec.algorithm not in ANCHORS]
    published = [cells for cells in players if not cells[0].needs_all_columns]
    if _has_one_code(players):
        return True
    is_outdated = any(cell.outdated for cells in players for cell in cells)
    return _has_one_code(published) and not is_outdated


def _has_one_code(rows: Sequence[Sequence[CellResult]]) -> bool:
    codes = {
        frozenset(code for cell in cells if cell.episodes for code in cell.code) for cells in rows
    }
    return len(codes - {frozenset()}) < 2


def _game_values(cells: Sequence[CellResult], metric: Metric) -> stats.Floats:
    """Return [N, 1] independent results in one game: seeds' means, or untrained episodes."""
    values = matrix(cells, metric)
    if len(values) >= FEWEST_SEEDS or any(cell.spec.is_trained for cell in cells):
        values = np.nanmean(values, axis=1)
    return values[~np.isnan(values)][:, None]


def _runs(cells: RowCells, count: int) -> list[str] | None:
    """Return the names of a row's runs; None unless there are ``count`` different ones."""
    return cells.runs if len(set(cells.runs)) == count else None


def compare_pairs(pairs: Sequence[Paired], weights: Sequence[float]) -> Comparison:
    """Return the comparison of a weighted mean over environments, still without names."""
    difference = stats.weighted_difference([pair.values for pair in pairs], weights)
    is_tested = all(pair.can_be_tested for pair in pairs)
    if not is_tested:
        difference = stats.Difference(difference.mean, None, None, 1.0)
    if difference.low is not None and difference.high is not None:
        low, high = max(-1.0, difference.low), min(1.0, difference.high)
        difference = difference._replace(low=low, high=high)
    improvements = [
        stats.probability_of_improvement(pair.values.left, pair.values.right) for pair in pairs
    ]
    return Comparison(
        kind="asked",
        environment="",
        row="",
        against="",
        difference=rounded(difference.mean),
        low=rounded_or_none(difference.low),
        high=rounded_or_none(difference.high),
        p=rounded(difference.p),
        p_holm=rounded(difference.p),
        improvement=rounded(float(np.dot(improvements, weights))),
        detectable=rounded_or_none(stats.detectable_difference(difference)),
        instances=sum(p.values.left.shape[1] - p.repeats for p in pairs) if is_tested else 1,
        seeds=min(pair.seeds for pair in pairs),
        against_seeds=min(pair.against_seeds for pair in pairs),
        seeds_needed=max(pair.seeds_needed for pair in pairs),
        same_code=all(pair.same_code for pair in pairs),
    )


def correct[AnyComparison: Comparison](found: Sequence[AnyComparison]) -> list[AnyComparison]:
    """Return the comparisons with p-values corrected by Holm's method over all that are tested."""
    corrected = iter(stats.holm([comparison.p for comparison in found if comparison.is_tested]))
    return [
        replace(comparison, p_holm=rounded(next(corrected))) if comparison.is_tested else comparison
        for comparison in found
    ]
