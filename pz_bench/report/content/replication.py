"""Tests a matrix's claims against its results, and lays them out as the replication table.

A claim's two rows have the corrected p-value of the page's comparisons. Rows that the page does not
compare anyway are added to them, corrected over all such claims.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from pz_bench import scores, stats
from pz_bench.claims import Claim
from pz_bench.report.content.board import Environment, Gap, Leaderboard, Line, Replication
from pz_bench.report.content.curves import Training, means_over_curves
from pz_bench.report.content.headline import Section
from pz_bench.report.content.means import Listed, finished
from pz_bench.report.content.names import cells_by_row, find_rows
from pz_bench.scores.comparisons import Comparison, Paired, compare_pairs
from pz_bench.store import CellResult
from pz_bench.texttable import (
    ABSENT,
    Cell,
    Header,
    Table,
    count,
    label,
    number,
    p_value,
    percent,
    signed,
    span,
)
from pz_envs.errors import did_you_mean

_MISSING = Cell(ABSENT, kind="missing")
_VERBS = {"above": "is above", "at least": "is at least", "near": "is near"}
_NOTE = (
    "Gaps are the first row minus the second, in percentage points, with uncorrected 95 % "
    "intervals. A claim holds if the whole interval bears it out, and does not hold if the whole "
    "interval contradicts it. A verdict needs three training seeds, and a difference needs a "
    "corrected p below 0.05."
)


class _Test(NamedTuple):
    """A claim on one environment, measured and not yet judged."""

    result: Replication
    claim: Claim
    final: Comparison | None = None
    curve: Comparison | None = None
    has_same_weights: bool = False


def replicate(
    claims: Sequence[Claim],
    board: Leaderboard,
    lines: Mapping[str, Line],
    training: Mapping[str, Training],
) -> Leaderboard:
    """Return the leaderboard with the claims' verdicts, and with the comparisons behind them."""
    tests = list(_measure_claims(claims, board, lines, training))
    listed = Listed((*board.comparisons, *board.against_random))
    finals = (test.final for test in tests if test.final and test.final not in listed)
    unlisted = {(c.environment, *sorted((c.row, c.against))): c for c in finals}
    comparisons = (*board.comparisons, *scores.correct(list(unlisted.values())))
    listed = Listed((*comparisons, *board.against_random))
    curves = iter(scores.correct([test.curve for test in tests if test.curve]))
    results = tuple(
        replace(
            test.result,
            final=_judge(test, listed.adopt(test.final)) if test.final else None,
            curve=replace(_judge(test, next(curves)), size=None) if test.curve else None,
        )
        for test in tests
    )
    return replace(board, comparisons=comparisons, replications=results)


def _measure_claims(
    claims: Sequence[Claim],
    board: Leaderboard,
    lines: Mapping[str, Line],
    training: Mapping[str, Training],
) -> Iterator[_Test]:
    """Yield each claim on each of its environments; one that cannot be tested says why."""
    cells = cells_by_row(lines)
    rows = {row.label: row for row in board.rows}
    for claim in claims:
        published = None if claim.published is None else scores.rounded(claim.published / 100)
        untested = Replication(
            claim.row, claim.relation, claim.against, claim.margin / 100, published, claim.source
        )
        matches = {name: find_rows(cells, name) for name in (claim.row, claim.against)}
        if reasons := [why_no_row(n, m, cells) for n, m in matches.items() if len(m) != 1]:
            yield _Test(replace(untested, reason=" ".join(reasons)), claim)
            continue
        row, against = rows[matches[claim.row][0]], rows[matches[claim.against][0]]
        untested = replace(untested, row=row.label, against=against.label)
        both = lines[row.label].keys() & lines[against.label].keys()
        shared = [column for column in board.environments if column.name in both]
        for pattern in claim.columns or ("*",):
            columns = [column for column in shared if column.is_named(pattern)]
            if not columns:
                yield _Test(
                    replace(untested, reason=f"The two share no column `{pattern}`."), claim
                )
            for column in columns:
                result = replace(untested, environment=column.name)
                if column.name not in finished(row).keys() & finished(against).keys():
                    yield _Test(replace(result, reason="Not both have finished."), claim)
                    continue
                sides = lines[row.label][column.name], lines[against.label][column.name]
                yield _measure(result, claim, column, *sides, training)


def why_no_row(name: str, matches: Sequence[str], labels: Mapping[str, object]) -> str:
    """Return why a name that has these ``matches`` among the labels names no single row."""
    if matches:
        return f"`{name}` is several rows: {'; '.join(matches)}."
    return f"The table has no row `{name}`.{did_you_mean(name, labels)}"


def _measure(
    result: Replication,
    claim: Claim,
    column: Environment,
    left: Sequence[CellResult],
    right: Sequence[CellResult],
    training: Mapping[str, Training],
) -> _Test:
    final = scores.compare(
        left, right, column.metric, environment=column.name, row=result.row, against=result.against
    )
    if final is None:
        return _Test(replace(result, reason="The two played different tasks."), claim)
    if result.published:
        behind = right if result.published > 0 else left
        score = scores.rounded(float(np.nanmean(scores.matrix(behind, column.metric))))
        result = replace(result, ceiling=score if score + abs(result.published) > 1 else None)
    weights = [{cell.spec.seed: cell.weights for cell in side} for side in (left, right)]
    is_same = weights[0] == weights[1] and all(weights[0].values())
    if (curves := means_over_curves((left, right), column.metric, training)) is None:
        return _Test(result, claim, final, None, is_same)
    ours, theirs = (np.array(means)[:, None] for means in curves.means)
    paired = Paired(stats.Pair(ours, theirs), len(ours), len(theirs), final.seeds_needed)
    curve = compare_pairs([paired], [1.0])
    return _Test(replace(result, curve_of=curves.made_of), claim, final, curve, is_same)


def _judge(test: _Test, comparison: Comparison) -> Gap:
    """Return the gap with its verdict; ``comparison`` has its corrected p-value."""
    low, high = comparison.low, comparison.high
    p_holm = comparison.p_holm if comparison.is_tested else None
    if test.has_same_weights and comparison.difference == 0:  # no seed could tell them apart
        low = high = 0.0
    gap = Gap(
        comparison.difference, low, high, "cannot tell", p_holm, None, comparison.seeds_needed
    )
    gap = replace(gap, same_code=comparison.same_code)
    if comparison.seeds_needed or low is None or high is None:
        return gap
    verdict = test.claim.judge(low, high)
    says_different = verdict == "does not hold" or test.claim.relation in ("above", "differs from")
    if says_different and low != high and not comparison.stands_out:
        verdict = "cannot tell"
    return replace(gap, verdict=verdict, size=test.claim._judge_size(low, high))


def replication_section(board: Leaderboard) -> Section:
    """Return the replication table; it has no line without claims."""
    sources = list(dict.fromkeys(test.source for test in board.replications if test.source))
    heads = (
        Header("Claim"),
        Header("Environment"),
        Header("Final score", "Our gap in the table's scores, percentage points"),
        Header("p (Holm)"),
        Header("Verdict", "By the final score"),
        Header("Published", "The published gap, percentage points"),
        Header("Size", "Whether our interval holds the published gap"),
        Header("Mean over the curve", "Our gap in each seed's mean over its training"),
        Header("p (Holm)"),
        Header("Verdict", "By the mean over the curve"),
    )
    lines = []
    for test in board.replications:
        cited = f" ({sources.index(test.source) + 1})" if test.source else ""
        published = ABSENT if test.published is None else signed(test.published) + cited
        untested = (_MISSING, _MISSING, Cell(f"cannot tell: {test.reason}", test.reason))
        lines.append(
            (
                label(_claim_text(test, board.row_names) + cited * (test.published is None)),
                Cell(board.short_names.get(test.environment, ABSENT), test.environment),
                *(_gap_cells(test.final) if test.final else untested),
                number(published, test.published),
                _size_cell(test),
                *(_gap_cells(test.curve) if test.curve else (_MISSING,) * 3),
            )
        )
    absent = (all(line[n].text == ABSENT for line in lines) for n in range(len(heads)))
    table = Table(heads, tuple(lines)).select([n for n, empty in enumerate(absent) if not empty])
    return Section("replication", "Replication", table, _note(board, sources))


def _note(board: Leaderboard, sources: Sequence[str]) -> str:
    kinds: dict[str, list[str]] = {}
    for test in board.replications:
        if test.curve:
            kinds.setdefault(test.curve_of, []).append(f"{test.row} against {test.against}")
    sentences = [_NOTE]
    if any(test.published is not None for test in board.replications):
        sentences.append("Published gaps come from other models and protocols.")
    if kinds:
        usual, *others = sorted(kinds, key=lambda kind: -len(kinds[kind]))
        but = "".join(f"; {kind} for {', '.join(dict.fromkeys(kinds[kind]))}" for kind in others)
        sentences.append(f"Curves are of {usual}{but}.")
    sentences += (f"({n}) {source.rstrip('.')}." for n, source in enumerate(sources, start=1))
    return " ".join(sentences)


def _claim_text(test: Replication, names: Mapping[str, str]) -> str:
    row, against = (names.get(side, side) for side in (test.row, test.against))
    text = f"{row} {_VERBS.get(test.relation, test.relation)} {against}"
    has_margin = test.relation in ("at least", "near")
    return f"{text}, within {100 * test.margin:g}" if has_margin else text


def _gap_cells(gap: Gap) -> tuple[Cell, Cell, Cell]:
    interval = "" if gap.low == gap.high else f" {span(gap.low, gap.high)}"
    words = gap.verdict + (f": add {count(gap.seeds_needed, 'seed')}" if gap.seeds_needed else "")
    note = "" if gap.same_code else "rows of different code"
    return (
        number(signed(gap.difference) + interval, gap.difference),
        _MISSING if gap.p_holm is None else number(p_value(gap.p_holm), gap.p_holm),
        Cell(words, gap.verdict, strong=gap.verdict == "holds", note=note),
    )


def _size_cell(test: Replication) -> Cell:
    """Return how our gap stands to the published one, and the ceiling that limits it."""
    size = test.final.size if test.final else None
    note = "" if test.ceiling is None else f"ceiling: no room above {percent(test.ceiling)}"
    return Cell(size or ABSENT, size, kind="text" if size else "missing", note=note)
