"""Which rows a leaderboard compares: with their starting model, their controls and random play.

Two rows are compared on an environment only where both have finished it. A row is compared with
its starting model only if the two played alike: another ``choose`` alone can move a score.
"""

import itertools
from collections.abc import Iterator, Mapping, Sequence

from pz_bench import scores
from pz_bench.cell import CellSpec
from pz_bench.protocol.schema import TEMPLATED
from pz_bench.report.content.board import Environment, Line, Remark, Row
from pz_bench.report.content.means import finished, is_random
from pz_bench.scores import Comparison, ComparisonKind
from pz_bench.scores.decoding import differences_in_play

_KINDS: tuple[ComparisonKind, ...] = ("trained", "controls", "anchors", "own")


def is_control(algorithm: str) -> bool:
    """Return whether a built-in algorithm is there only to check others."""
    return algorithm == "more-sft" or algorithm.endswith("-shuffled")


def name_baseline(spec: CellSpec, other: CellSpec) -> str:
    """Return which of a learner's baselines ``other`` is; empty if it is none.

    A gain counts over the best of them. Shuffled rewards can damage a model, and a start can be
    worse than random play, so either alone can flatter.
    """
    if other.algorithm == "random":
        return "random play"
    if starts_from(spec, other):
        return "its start"
    has_same_start = (spec.model, bool(spec.sft)) == (other.model, bool(other.sft))
    return "shuffled rewards" if has_same_start and other.algorithm.endswith("-shuffled") else ""


def starts_from(spec: CellSpec, other: CellSpec) -> bool:
    """Return whether ``other`` plays with the weights that the training of ``spec`` began with."""
    untrained = TEMPLATED if spec._trains_with_prompt else scores.STARTING_POINT
    start = "sft" if spec.sft else untrained
    return spec.model is not None and (other.model, other.player) == (spec.model, start)


def compare_with_baselines(
    rows: Sequence[Row], lines: Mapping[str, Line], environments: Sequence[Environment]
) -> list[Comparison]:
    """Return learners against their starting models, then controls, anchors and own algorithms."""
    by_kind: dict[ComparisonKind, list[Comparison]] = {kind: [] for kind in _KINDS}
    for column in environments:
        specs = {
            row.label: lines[row.label][column.name][0].spec
            for row in rows
            if column.name in finished(row)
        }
        for row, against in itertools.permutations((r for r in rows if r.label in specs), 2):
            spec, other = specs[row.label], specs[against.label]
            if starts_from(spec, other) and _differences(row, against, lines, column):
                continue
            if kind := _kind(row, spec, against, other):
                by_kind[kind] += _compare_in_column(kind, row, against, lines, column)
    return [comparison for alike in by_kind.values() for comparison in scores.correct(alike)]


def find_unequal_starts(
    rows: Sequence[Row], lines: Mapping[str, Line], environments: Sequence[Environment]
) -> Iterator[Remark]:
    """Yield where no row of a trained row's starting model played as it did, and the remedy."""
    places: dict[str, list[tuple[str, str]]] = {}
    for column in environments:
        played = [row for row in rows if column.name in finished(row)]
        for row in (row for row in played if row.trained):
            spec = lines[row.label][column.name][0].spec
            starts = {
                start.label: _differences(row, start, lines, column)
                for start in played
                if start is not row and start.earlier_tasks == row.earlier_tasks
                if starts_from(spec, lines[start.label][column.name][0].spec)
            }
            if starts and all(starts.values()):
                closest = min(starts, key=lambda label: len(starts[label]))
                text = _describe(closest, starts[closest])
                places.setdefault(text, []).append((row.label, column.name))
    return (Remark(text, tuple(alike)) for text, alike in places.items())


def _differences(
    row: Row, against: Row, lines: Mapping[str, Line], column: Environment
) -> dict[str, tuple[object, object]]:
    """Return the settings in which any two cells of the rows played differently."""
    cells = itertools.product(lines[row.label][column.name], lines[against.label][column.name])
    return {name: values for pair in cells for name, values in differences_in_play(*pair).items()}


def _describe(start: str, differences: Mapping[str, tuple[object, object]]) -> str:
    what = ", ".join(f"{name} {own} against {other}" for name, (own, other) in differences.items())
    wanted = {name: f"{name}: {own}" for name, (own, _) in differences.items()}
    keys = [wanted.pop("max_turns")] if "max_turns" in wanted else []
    keys += [f"agent_kwargs: {{{', '.join(wanted.values())}}}"] if wanted else []
    remedy = " and ".join(f"`{key}`" for key in keys)
    cause = f"played differently from its starting model ({what})"
    return f"{cause}, so no gain is credited to training. To compare them, give {start} {remedy}"


def compare_with_random(
    rows: Sequence[Row], lines: Mapping[str, Line], environments: Sequence[Environment]
) -> Iterator[Comparison]:
    """Yield the learners against random play; where none played, the other competing rows."""
    for column in environments:
        played = [row for row in rows if column.name in finished(row)]
        competing = [row for row in played if row.competes or row.too_few]
        for floor in itertools.islice(filter(is_random, played), 1):
            yield from scores.correct(
                [
                    comparison
                    for row in [row for row in competing if row.learns] or competing
                    for comparison in _compare_in_column("random", row, floor, lines, column)
                ]
            )


def _kind(row: Row, spec: CellSpec, against: Row, other: CellSpec) -> ComparisonKind | None:
    """Return why a table compares one row with another; None: it does not."""
    if row.earlier_tasks != against.earlier_tasks:
        return None
    is_own = spec.own_algorithm and not other.own_algorithm
    if is_own and row.learns and against.learns and not starts_from(spec, other):
        return "own"
    if spec.model != other.model:
        return None
    if (spec.algorithm, other.algorithm) == ("expert", "random"):
        return "anchors"
    if not row.trained:
        return None
    if starts_from(spec, other):
        return "controls" if row.control else "trained"
    has_same_start = bool(spec.sft) == bool(other.sft) and spec.best == other.best
    return "controls" if row.learns and against.control and has_same_start else None


def _compare_in_column(
    kind: ComparisonKind, row: Row, against: Row, lines: Mapping[str, Line], column: Environment
) -> list[Comparison]:
    """Return the comparison, or none if the two played no instance in common."""
    comparison = scores.compare(
        lines[row.label][column.name],
        lines[against.label][column.name],
        column.metric,
        kind=kind,
        environment=column.name,
        row=row.label,
        against=against.label,
    )
    return [] if comparison is None else [comparison]
