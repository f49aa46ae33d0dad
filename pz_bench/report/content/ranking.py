"""Ranks of a table's rows, also where they played different environments.

Two rows are compared by their macro means over the environments that both have finished with
enough training seeds. A row's rank is 1 plus the number of rows that are clearly ahead of it,
directly or through other rows; the p-values are corrected over all pairs. So rows that cannot be
told apart share a rank, and none ranks above a rival with a higher mean. Where no learner has
enough seeds, the trained models are ranked instead. A row has no rank if it lacks a column in which
its rivals are compared: it could not lose there. A row of ``pz-bench add`` needs every published
column. No row is ranked while it has a pending cell.
"""

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_bench import scores, stats
from pz_bench.report.content.board import MEAN, Environment, Lead, Line, Row
from pz_bench.report.content.means import (
    Listed,
    MeanComparison,
    compare_means,
    family_weights,
    finished,
    is_random,
    macro_mean,
)
from pz_bench.scores import FEWEST_SEEDS, Comparison, Score


class Ranking(NamedTuple):
    """The rows in the order of the table, the tests behind their ranks, and who leads."""

    rows: tuple[Row, ...]
    comparisons: tuple[Comparison, ...]
    leads: tuple[Lead, ...]


def is_of_models_only(rows: Sequence[Row]) -> bool:
    """Return whether a table has learners, and none with enough training seeds anywhere."""
    learners = (row for row in rows if row.learns and not row.earlier_tasks)
    needs = [score.seeds_needed for row in learners for score in finished(row).values()]
    return bool(needs) and all(needs)


def mark_too_few(rows: Sequence[Row]) -> list[Row]:
    """Return the rows, with ``too_few`` set where no score has the seeds for a rank."""
    if is_of_models_only(rows):
        return list(rows)
    lack = f"fewer than {FEWEST_SEEDS} training seeds"
    return [
        replace(row, too_few=lack)
        if row.competes and finished(row) and not _deciding(row, models_only=False)
        else row
        for row in rows
    ]


def _deciding(row: Row, *, models_only: bool) -> dict[str, Score]:
    """Return the scores of a row that may decide a rank, by environment."""
    return {name: s for name, s in finished(row).items() if models_only or not s.seeds_needed}


def find_lacking(rows: Sequence[Row]) -> set[str]:
    """Return the labels of the competing rows that lack a column in which rivals are compared.

    Two rows are rivals if they share a column. A column that only one row has decides no rank.
    """
    models_only = is_of_models_only(rows)
    played = {
        row.label: frozenset(_deciding(row, models_only=models_only))
        for row in rows
        if row.competes
    }
    counts = Counter(name for names in played.values() for name in names)
    compared = {frozenset(name for name in names if counts[name] > 1) for names in played.values()}
    return {
        label
        for label, names in played.items()
        if any(names & others and others - names for others in compared)
    }


def shared_environments(
    rows: Sequence[Row], environments: Sequence[Environment]
) -> list[Environment]:
    """Return the environments on which all ranked rows are compared; none if pairs differ."""
    lacking = find_lacking(rows)
    scored = [r for r in rows if finished(r) and not r.earlier_tasks and r.label not in lacking]
    played = [finished(row) for row in [row for row in scored if row.competes] or scored]
    counts = Counter(name for names in played for name in names)
    if any(1 < count < len(played) for count in counts.values()):
        return []
    return [column for column in environments if played and counts[column.name] == len(played)]


def rank_rows(
    rows: Sequence[Row],
    lines: Mapping[str, Line],
    environments: Sequence[Environment],
    shared: Sequence[Environment],
    listed: Listed,
) -> Ranking:
    """Return the ranking: best rows first, then those that do not compete.

    Of these, rows with too few seeds come first, then controls, references and earlier tasks. A row
    without a finished score has no rank. It stands where its unfinished scores put it.
    """
    rows = [replace(row, shared_mean=macro_mean(row, shared)) for row in rows]
    models_only = is_of_models_only(rows)
    table = [row for row in rows if row.competes and finished(row)]
    counted = {row.label: _deciding(row, models_only=models_only) for row in table}
    lacking = find_lacking(rows)
    unranked = _find_incomplete(table, lines) | lacking
    if lacking and len(table) - len(unranked) == 1:  # it would be first, whatever it scored
        unranked = set(counted)
    incomplete = [row for row in table if row.label in unranked]
    table = _order([row for row in table if row.label not in unranked], counted, environments)
    tests = _test_pairs(table, counted, lines, environments, listed)
    comparisons = tuple(test.comparison for test in tests)
    table = _rank(table, comparisons)
    leads = tuple(_leads(table, tests))
    played = {
        row.label: {score.environment: score for score in row.scores if score.value is not None}
        for row in rows
    }
    for row in rows:
        if row.competes and not finished(row):
            beaten = np.flatnonzero(_margins([row, *table], played, environments)[0] > 0)
            table.insert(beaten[0] - 1 if len(beaten) else len(table), row)
    table += _order(incomplete, played, environments)

    def kind(row: Row) -> tuple[str, bool, bool]:
        return row.earlier_tasks, row.anchor, row.control

    others = sorted((row for row in rows if not row.competes), key=kind)
    for _, alike in itertools.groupby(others, key=kind):
        table += _order(list(alike), played, environments)
    return Ranking(
        _mark_clear_leads(table, lines, environments, shared, listed), comparisons, leads
    )


def _find_incomplete(rows: Sequence[Row], lines: Mapping[str, Line]) -> set[str]:
    """Return the labels of rows with a pending cell, and of added ones that lack a column."""
    added, pending = set(), set()
    for row in rows:
        for cell in itertools.chain.from_iterable(lines[row.label].values()):
            if cell.needs_all_columns:
                added.add(row.label)
            if cell.status == "partial":
                pending.add(row.label)
    published = {name for row in rows if row.label not in added for name in finished(row)}
    return pending | {r.label for r in rows if r.label in added and published - finished(r).keys()}


def _order(
    rows: Sequence[Row],
    counted: Mapping[str, Mapping[str, Score]],
    environments: Sequence[Environment],
) -> list[Row]:
    """Return the rows by their means on what each two share, however small the difference."""
    beats = _margins(rows, counted, environments) > 0
    keys = zip(_count_ahead(beats), -beats.sum(axis=1), (row.label for row in rows), strict=True)
    return [row for _, row in sorted(zip(keys, rows, strict=True), key=lambda item: item[0])]


def _count_ahead(beats: NDArray[np.bool_]) -> list[int]:
    """Return how many rows are ahead of each, directly or through others; ``beats`` is [R, R].

    Rows that beat each other in a circle are ordered by their losses within the circle.
    """
    ahead = beats.copy()
    for middle in range(len(beats)):
        ahead |= np.outer(ahead[:, middle], ahead[middle])
    circle = ahead & ahead.T
    losses = (beats & circle).sum(axis=0)
    above = (ahead & ~circle) | (circle & (losses[:, None] < losses[None, :]))
    return [int(count) for count in above.sum(axis=0)]


def _margins(
    rows: Sequence[Row],
    counted: Mapping[str, Mapping[str, Score]],
    environments: Sequence[Environment],
) -> stats.Floats:
    """Return [R, R]: how far each row's macro mean is above each other's on what the two share.

    ``counted`` has the scores that count, by label. It is NaN on the diagonal and where two
    rows share nothing.
    """
    positions = {column.name: index for index, column in enumerate(environments)}
    values = np.zeros((len(rows), len(environments)))
    groups: dict[frozenset[int], list[int]] = {}
    for index, row in enumerate(rows):
        known = {positions[name]: score.value for name, score in counted[row.label].items()}
        values[index, list(known)] = list(known.values())
        groups.setdefault(frozenset(known), []).append(index)
    margins = np.full((len(rows), len(rows)), np.nan)
    for (played, left), (other_played, right) in itertools.product(groups.items(), repeat=2):
        if both := sorted(played & other_played):
            weights = family_weights([environments[index] for index in both])
            means = (values[:, both] @ weights).round(6)
            margins[np.ix_(left, right)] = means[left, None] - means[None, right]
    np.fill_diagonal(margins, np.nan)
    return margins


def _test_pairs(
    rows: Sequence[Row],
    counted: Mapping[str, Mapping[str, Score]],
    lines: Mapping[str, Line],
    environments: Sequence[Environment],
    listed: Listed,
) -> list[MeanComparison]:
    """Return each row against each later one that shares an environment with it."""
    tests = []
    for row, against in itertools.combinations([row.label for row in rows], 2):
        both = counted[row].keys() & counted[against].keys()
        if test := compare_means(row, against, lines, [c for c in environments if c.name in both]):
            tests.append(test)
    corrected = map(listed.adopt, scores.correct([test.comparison for test in tests]))
    return [MeanComparison(c, test.environments) for c, test in zip(corrected, tests, strict=True)]


def _rank(rows: Sequence[Row], tests: Sequence[Comparison]) -> list[Row]:
    """Return the rows with ranks, wins and ties; those of one rank keep their order."""
    positions = {row.label: index for index, row in enumerate(rows)}
    beats, met = np.zeros((2, len(rows), len(rows)), dtype=bool)
    for test in tests:
        left, right = positions[test.row], positions[test.against]
        met[left, right] = met[right, left] = True
        beats[left, right] = test.is_ahead
        beats[right, left] = replace(test, difference=-test.difference).is_ahead
    counts = _count_ahead(beats)
    ranks: list[int] = []
    for index, count in enumerate(counts):
        # Few rivals or wide intervals must not lift a row above one that has the higher mean.
        above = np.flatnonzero(met[index, :index])
        floors = (ranks[n] + int(beats[n, index] and counts[n] < count) for n in above)
        ranks.append(max([1 + count, *floors]))
    ranked = []
    for index, (row, rank) in enumerate(zip(rows, ranks, strict=True)):
        wins, rivals = int(beats[index].sum()), np.flatnonzero(met[index]).tolist()
        ranked.append(
            replace(
                row,
                rank=rank,
                wins=wins,
                rivals=len(rivals),
                ties=tuple(rows[rival].label for rival in rivals if ranks[rival] == rank),
            )
        )
    return sorted(ranked, key=lambda row: row.rank or 0)


def _leads(rows: Sequence[Row], tests: Sequence[MeanComparison]) -> Iterator[Lead]:
    """Yield how far each row of the first rank is ahead of its closest rival; a tie comes once."""
    named: set[str] = set()
    for row in rows:
        own = [test for test in tests if test.comparison.row == row.label]
        if row.rank != 1 or not own or not named.isdisjoint((row.label, *row.ties)):
            continue
        named.update((row.label, *row.ties))
        tied = [test for test in own if test.comparison.against in row.ties]
        test, columns = min(tied or own, key=lambda test: test.comparison.difference)
        mean = macro_mean(row, columns)
        yield Lead(
            row=row.label,
            against=test.against,
            environments=tuple(column.name for column in columns),
            mean=mean.mean if mean else 0.0,
            difference=test.difference,
            low=test.low,
            high=test.high,
            seeds=min(test.seeds, test.against_seeds),
            same_code=test.same_code,
        )


def _mark_clear_leads(
    rows: Sequence[Row],
    lines: Mapping[str, Line],
    environments: Sequence[Environment],
    shared: Sequence[Environment],
    listed: Listed,
) -> tuple[Row, ...]:
    """Return the rows with ``ahead_in``: where one is clearly ahead of all rows but the expert."""
    models_only = is_of_models_only(rows)
    rivals = [row for row in rows if is_random(row) or not (row.anchor or row.earlier_tasks)]
    places = {column.name: [column] for column in environments}
    places |= {MEAN: list(shared)} if len(shared) > 1 else {}
    clear: list[tuple[str, str]] = []
    for place, columns in places.items():
        means = {row.label: mean.mean for row in rivals if (mean := macro_mean(row, columns))}
        order = sorted((row for row in rivals if row.label in means), key=lambda r: -means[r.label])
        if sum(not row.anchor for row in order) < 2 or not order[0].competes:
            continue
        first, *others = order
        tests = [compare_means(first.label, row.label, lines, columns) for row in others]
        corrected = map(listed.adopt, scores.correct([test.comparison for test in tests if test]))
        is_ahead = all(c.is_ahead and (models_only or not c.seeds_needed) for c in corrected)
        decides_rank = list(shared) == columns
        if all(tests) and is_ahead and not (decides_rank and first.wins < first.rivals):
            clear.append((first.label, place))
    return tuple(
        replace(row, ahead_in=tuple(name for label, name in clear if label == row.label))
        for row in rows
    )
