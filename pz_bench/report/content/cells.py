"""A score as a cell of a table: its number in the column's unit, its bar, and its marks."""

import math
import re
import statistics
from collections.abc import Sequence

from pz_bench import scores
from pz_bench.report.content.board import Environment, FamilyMean, Macro, Row
from pz_bench.scores.returns import ReturnRange
from pz_bench.texttable import (
    ABSENT,
    Bar,
    Cell,
    amount,
    interval_text,
    interval_title,
    mean_text,
    percent,
)

NOT_RUN = "not run"
NO_RESULT = "no result"
NOT_RANKED = "not ranked"
TRAINED_ON = "seen in training"


def row_label(row: Row) -> Cell:
    """Return the cell that names a row."""
    return Cell(row.label, row.label, scores.TINY_LABEL if row.tiny else "", "label")


def mean_cell(mean: Macro | FamilyMean | None, *, strong: bool = False) -> Cell:
    """Return the cell of a mean over environments."""
    if mean is None:
        return Cell("", None, "The row has not finished all of these environments", "missing")
    text, title = mean_text(mean.mean, mean.low, mean.high), interval_title(mean.low, mean.high)
    return Cell(text, mean.mean, title, "value", strong, bar=Bar(mean.mean, mean.low, mean.high))


def score_cell(row: Row, column: Environment, *, marks_training: bool = True) -> Cell:
    """Return the cell of a row on an environment; it is strong where it is clearly ahead.

    Without ``marks_training``, the page says elsewhere that the tasks were trained on.
    """
    score = row.score(column.name)
    if score is None and column.name in row.unselected:
        return Cell(NOT_RUN, None, "In the matrix, and no run has chosen it", "missing")
    if score is None:
        return Cell(ABSENT, None, "Not in the matrix for this row", "missing")
    if score.status == "not_run":
        return Cell(NOT_RUN, None, score.reason or "", "missing")
    if score.value is None:
        return Cell(NO_RESULT, None, score.reason or "", "missing")
    text, title = (
        mean_text(score.value, score.low, score.high),
        interval_title(score.low, score.high),
    )
    ends = [end for end in (score.low, score.high) if end is not None and score.low != score.high]
    if returns := column.returns:
        text, title = write_share(column, score.value), "The mean return"
        if ends and returns.width:
            text += f" [{', '.join(write_share(column, end) for end in ends)}]"
    elif most := column.max_points:
        points = score.score or 0.0  # a share is never below 0, but points can be
        text = points_text(points)
        if ends:
            low, high = (points + most * (end - score.value) for end in ends)
            text += f" {interval_text(points, low, high)}"
        title = f"{percent(score.value)} % of {amount(most)} points"
    if column.shows_deviation:
        text, title = text.partition(" [")[0] + write_deviation(score.seed_values, column), text
    marks = (
        (f"{NOT_RANKED}: {_shorten(score.reason or '')}", score.status == "unranked"),
        ("; ".join(score.doubts), score.status == "ranked" and not row.tiny),
        (TRAINED_ON, score.on_training_data and marks_training),
    )
    note = ", ".join(words for words, applies in marks if words and applies)
    bar = Bar(score.value, score.low, score.high)
    if score.status == "unranked":
        return Cell(f"({text})", score.value, score.reason or "", "unranked", note=note, bar=bar)
    return Cell(text, score.value, title, "value", column.name in row.ahead_in, note, bar=bar)


def write_share(column: Environment, share: float) -> str:
    """Return a share of one in the column's unit."""
    if column.returns:
        return return_text(column.returns.to_return(share), column.returns)
    return points_text(share * (column.max_points or 100.0))


def write_deviation(shares: Sequence[float], column: Environment | None = None) -> str:
    """Return `` ± 3.6``: the seeds' sample standard deviation, in a column's unit or in percent."""
    if len(shares) < 2:
        return ""
    deviation = statistics.stdev(shares)
    return f" ± {write_gap(column, deviation).lstrip('+') if column else percent(deviation)}"


def write_gap(column: Environment, share: float) -> str:
    """Return a difference of two shares in the column's unit, with its sign."""
    if column.returns:
        return return_text(share * column.returns.width, column.returns, sign=True)
    return points_text(share * (column.max_points or 100.0), sign=True)


def points_text(points: float, *, sign: bool = False) -> str:
    """Return game points with one decimal; with ``sign`` also a plus."""
    points = round(points, 1) + 0.0
    return f"{points:{'+' if sign and points else ''}.1f}".replace("-", "−")


def return_text(value: float, returns: ReturnRange, *, sign: bool = False) -> str:
    """Return a return, or a difference of two, to about a hundredth of its column's range."""
    decimals = max(1, 2 - math.floor(math.log10(returns.width or 1.0)))
    return f"{value:{'+' if sign and value else ''}z.{decimals}f}".replace("-", "−")


def unit_name(column: Environment) -> str:
    """Return the unit of a column's numbers, as it stands under the heading."""
    if column.returns:
        return "mean return"
    if column.max_points:
        return f"points of {amount(column.max_points)}"
    if column.metric != "success":
        return "% of max"
    return "% won" if column.turns_name == "Steps" else "% solved"


def metric_name(column: Environment) -> str:
    """Return what the number of a column is called."""
    if column.returns:
        return "Return"
    if column.max_points:
        return "Points"
    return "Success rate" if column.metric == "success" else "Normalised score"


def link(column: Environment) -> str:
    """Return the name of the definition of the environment's score."""
    return f"score-{column.family}"


def _shorten(reason: str) -> str:
    """Return the first cause of why a score has no rank, without its details."""
    return re.split(r"; | \(|: ", re.sub(r"^seeds? [\d, ]+: ", "", reason))[0]
