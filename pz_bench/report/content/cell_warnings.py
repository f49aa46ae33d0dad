"""What the cells know beside their scores: warnings, and weights that did not change or differ."""

import itertools
import json
from collections.abc import Iterator, Mapping, Sequence

from pz_agents.rollout.overlap import SLOW_AGENT
from pz_bench import scores
from pz_bench.cell import flatten_settings
from pz_bench.cell.given import join_differences, list_differences, list_libraries
from pz_bench.report.content.board import Environment, Line, Remark, Row, SameWeights
from pz_bench.store import CellResult
from pz_envs._version import version_key

NO_UPDATE = "no update"
OTHER_DEFAULTS = "measured with other defaults"


class OtherDefaults(Remark):
    """The warning that cells were measured with other defaults."""

    __slots__ = ()


class TrainingLog(Remark):
    """A warning that a trained cell has logged. It is about the run, and no caveat of a page."""

    __slots__ = ()


def made_no_update(cell: CellResult) -> bool:
    """Return whether a cell's training left every weight as it was."""
    is_same = bool(cell.weights) and cell.weights == cell.start_weights
    return is_same or cell.no_update


def collect_warnings(
    rows: Sequence[Row], lines: Mapping[str, Line], environments: Sequence[Environment]
) -> Iterator[Remark]:
    """Yield each warning with its places and seeds; only equal words and numbers are joined."""
    places: dict[tuple[str, tuple[int, ...]], list[tuple[str, str]]] = {}
    kinds: dict[str, type[Remark]] = {}
    for row, column in itertools.product(rows, environments):
        seeds: dict[str, dict[int, None]] = {}
        cells = sorted(lines[row.label].get(column.name, []), key=lambda cell: cell.spec.seed)
        for cell in cells:
            defaults = list(_list_other_defaults(cell, cells))
            kinds |= dict.fromkeys(map(scores.portable, defaults), OtherDefaults)
            is_log = cell.spec.is_trained and not cell.agent_changed
            for text in map(scores.portable, _warnings(cell)):
                kinds[text] = kinds.get(text, TrainingLog) if is_log else Remark
            for text in map(scores.portable, (*_list_marks(cell), *defaults, *_warnings(cell))):
                seeds.setdefault(text, {})[cell.spec.seed] = None
        for text, numbers in seeds.items():
            places.setdefault((text, tuple(numbers)), []).append((row.label, column.name))
    for (text, alike_seeds), alike in places.items():
        yield kinds.get(text, Remark)(text, tuple(alike), alike_seeds)


def _list_marks(cell: CellResult) -> Iterator[str]:
    if (cell.train_metrics or {}).get("last", {}).get("ignores_penalty"):
        yield "its credit rule ignores the penalty on malformed replies (`malformed_penalty`)"


def _list_other_defaults(cell: CellResult, seeds: Sequence[CellResult]) -> Iterator[str]:
    """Yield how a cell's defaults differ from today's, or from the first of its ``seeds``."""
    if cell.other_defaults:
        yield f"{OTHER_DEFAULTS} than today's: {cell.other_defaults}"
    # Seeds from merged stores have no mark of planning.
    first = next((other for other in seeds if other.episodes), cell)
    if cell.episodes and not any(other.other_defaults for other in seeds):
        old, new = (dict(flatten_settings(each.train)) for each in (first, cell))
        shared = old.keys() & new.keys()  # releases add and remove settings
        trains = ({key: json.loads(train[key]) for key in shared} for train in (old, new))
        if differences := join_differences(list_differences(*trains)):
            yield f"{OTHER_DEFAULTS} than seed {first.spec.seed}: {differences}"


def find_mixed_libraries(lines: Mapping[str, Line]) -> Iterator[Remark]:
    """Yield a warning if the cells of a table were measured with several versions of a library."""
    versions: dict[str, set[str]] = {}
    for cell in (cell for line in lines.values() for cells in line.values() for cell in cells):
        for name, version in list_libraries(cell.spec, cell.identity).items():
            versions.setdefault(name, set()).update([version] if cell.episodes else [])
    mixed = [
        f"{n} {', '.join(sorted(texts, key=version_key))}"
        for n, texts in versions.items()
        if len(texts) > 1
    ]
    if mixed:
        yield Remark(f"The cells have different libraries: {'; '.join(sorted(mixed))}.", ())


def _warnings(cell: CellResult) -> Sequence[str]:
    warnings = [text for text in cell.warnings if text != SLOW_AGENT]  # it is about no score
    if made_no_update(cell) and not cell.no_update:  # else its training has said so
        return (f"{NO_UPDATE}: the trained weights are those of the starting model", *warnings)
    return warnings


def find_same_weights(
    rows: Sequence[Row], lines: Mapping[str, Line], environments: Sequence[Environment]
) -> Iterator[SameWeights]:
    """Yield the trained rows that have the same weights in every seed that they share.

    A row of `players` is meant to have them, and is left out.
    """
    for column in environments:
        groups: list[tuple[dict[int, str], list[str]]] = []
        for row in rows:
            cells = lines[row.label].get(column.name, []) if row.trained else []
            own = (cell for cell in cells if not cell.spec.plays_otherwise)
            weights = {cell.spec.seed: cell.weights for cell in own if cell.weights}
            for known, labels in groups:
                seeds = weights.keys() & known.keys()
                if seeds and all(weights[seed] == known[seed] for seed in seeds):
                    labels.append(row.label)
                    break
            else:
                groups.append((weights, [row.label]))
        yield from (SameWeights(column.name, tuple(labels)) for _, labels in groups if labels[1:])
