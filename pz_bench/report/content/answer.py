"""Fills the figures of a matrix's written answer in from the results, and checks its statements.

A figure stands in braces and names rows, then a column, one of the matrix's `tables` or ``mean``:

    {a @ X}          the score               {a won @ X}      the success rate
    {a points @ X}   the points of a game, which `{a @ X}` gives only in a table of games
    {a | b @ X}      lowest to highest       {a ~ b @ X}      the same; the rows must tie
    {a - b @ X}      difference, interval    {a > b @ X}      the same; a must be clearly ahead
    {a - baselines @ X}, {a > baselines @ X}    over the best of start, random play and shuffled

So the figures follow when cells are added. An answer that the results no longer bear out is not
shown at all. Only if `{? a @ X}` has no result, just its sentence is left out. A figure that
compares rows of different code says so.
"""

import itertools
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

from pz_bench import scores
from pz_bench.report.content.board import Environment, Leaderboard, Line, Row
from pz_bench.report.content.cells import points_text, return_text
from pz_bench.report.content.means import Listed, compare_means, finished, macro_mean
from pz_bench.report.content.names import cells_by_row, find_named_row
from pz_bench.report.content.pairs import name_baseline
from pz_bench.report.content.replication import why_no_row
from pz_bench.scores import Comparison
from pz_bench.texttable import count, percent, split_sentences
from pz_envs.errors import ConfigError, did_you_mean

FIGURE = re.compile(r"\{([^{}]*)\}")

_OPTIONAL = re.compile(r"\{\? ([^{}]*)\}")
_SIGNS = (">", "~", "|", "-")
_MEAN = "mean"
_WON = " won"
_POINTS = " points"
_BASELINES = "baselines"


def add_answer(
    board: Leaderboard, lines: Mapping[str, Line], question: str, answer: str
) -> Leaderboard:
    """Return the leaderboard with its question, and with the answer or why there is none."""
    board, answer = replace(board, question=" ".join(question.split())), " ".join(answer.split())
    is_known = _Figures(board, lines, verdicts=1).can_write
    sentences = (s for s in split_sentences(answer) if all(map(is_known, _OPTIONAL.findall(s))))
    answer = _OPTIONAL.sub(r"{\1}", " ".join(sentences))
    figures = _Figures(board, lines, verdicts=answer.count(" > "))

    def fill(match: re.Match[str]) -> str:
        try:
            return figures.write(match[1])
        except ConfigError as error:
            raise ConfigError(f"{match[0]}: {error}") from None

    try:
        filled = FIGURE.sub(fill, answer)
    except ConfigError as error:
        return replace(board, answer_problem=str(error))
    filled = " ".join([filled, *dict.fromkeys(figures.stand_ins)])
    return replace(board, answer=filled, answer_columns=tuple(dict.fromkeys(figures.columns)))


class _Figures:
    """Writes the figures of one answer.

    Attributes:
        columns: those that it has used.
        stand_ins: a sentence for each figure that names a benchmark and is of its stand-in.
    """

    def __init__(self, board: Leaderboard, lines: Mapping[str, Line], verdicts: int) -> None:
        self.columns: list[str] = []
        self.stand_ins: list[str] = []
        self._board, self._lines, self._verdicts = board, lines, verdicts
        self._cells = cells_by_row(lines)
        self._listed = Listed((*board.rank_comparisons, *board.comparisons, *board.against_random))

    def can_write(self, figure: str) -> bool:
        try:
            self.write(figure)
        except ConfigError:
            return False
        return True

    def write(self, figure: str) -> str:
        """Return the text of what stands between two braces; raises ConfigError without one."""
        subject, at, place = (part.strip() for part in figure.partition(" @ "))
        if not at:
            raise ConfigError("Write a figure as {ROW @ COLUMN}.")
        is_label = subject in self._cells
        is_success = subject.endswith(_WON) and not is_label
        ends_in_label = any(subject.endswith(f" {s} {row}") for s in _SIGNS for row in self._cells)
        as_points = subject.endswith(_POINTS) and not (is_label or ends_in_label)
        subject = subject.removesuffix(_POINTS) if as_points else subject
        sign = next((sign for sign in _SIGNS if f" {sign} " in subject and not is_label), "|")
        names = [subject] if is_label else subject.removesuffix(_WON).split(f" {sign} ")
        is_gain = sign in "->" and names[1:] == [_BASELINES] and _BASELINES not in self._cells
        rows = [self._find_row(name.strip()) for name in names[: 1 if is_gain else None]]
        columns = self._find_columns(place, rows)
        tail = ""
        if is_gain:
            baseline, words = self._find_best_baseline(rows[0], columns)
            rows, tail = [rows[0], baseline], f" points over {words}"
        self.columns += [column.name for column in columns]
        in_points = (self._board.in_points or as_points) and len(columns) == 1
        if as_points and not (in_points and columns[0].max_points):
            raise ConfigError("`points` goes with one column that shows points.")
        if is_success and sign != "|":
            raise ConfigError("`won` goes with one row, or with rows joined by `|`.")
        if sign in "->":
            most = finished(rows[0])[columns[0].name].max_score if in_points else None
            text = self._write_difference(rows, columns, most or 100.0, is_verdict=sign == ">")
            return text + tail
        mark = self._check_tie(rows, columns) if sign == "~" else ""
        values = [_value(row, columns, is_success=is_success, in_points=in_points) for row in rows]
        write = points_text if in_points and not is_success else percent
        ends = [write(min(values)), write(max(values))]
        if (returns := columns[0].returns) and len(columns) == 1 and not is_success:
            ends = [return_text(returns.to_return(pick(values)), returns) for pick in (min, max)]
        return " to ".join(dict.fromkeys(ends)) + mark

    def _find_best_baseline(self, row: Row, columns: Sequence[Environment]) -> tuple[Row, str]:
        """Return the best of a row's start, random play and shuffled rewards, and which it is."""
        name = columns[0].name
        spec = self._lines[row.label][name][0].spec
        baselines = [
            (mean.mean, other, words)
            for other in self._board.rows
            if other is not row and (mean := macro_mean(other, columns))
            if (words := name_baseline(spec, self._lines[other.label][name][0].spec))
        ]
        if not baselines:
            raise ConfigError("The table has no start, random play or shuffled rewards there.")
        return max(baselines, key=lambda baseline: baseline[0])[1:]

    def _find_row(self, name: str) -> Row:
        matches = find_named_row(self._cells, name)
        if len(matches) != 1:
            raise ConfigError(why_no_row(name, matches, self._cells))
        return next(row for row in self._board.rows if row.label == matches[0])

    def _find_columns(self, place: str, rows: Sequence[Row]) -> list[Environment]:
        every = self._board.columns
        named = [column for column in every if place in (column.short, column.name)]
        named += [column for column in every if place in column._aliases]
        played = [c for c in named if all(c.name in finished(row) for row in rows)]
        named = (played or named)[:1]
        if named and named[0].stand_in and place not in (named[0].short, named[0].name):
            self.stand_ins.append(f"{place}: {named[0].stand_in}")
        parts = (part for part in self._board.parts if part.title == place)
        if not named and (part := next(parts, None)):
            named = [column for column in every if column.name in part.columns]
        if not named and place != _MEAN:
            hint = did_you_mean(place, [column.short for column in every])
            raise ConfigError(f"The table has no column `{place}`.{hint}")
        done = [c for c in named or every if all(c.name in finished(row) for row in rows)]
        if not done or len(done) < len(named):
            raise ConfigError("Not all of its rows have finished there.")
        return done

    def _compare(self, row: Row, against: Row, columns: Sequence[Environment]) -> Comparison:
        test = compare_means(row.label, against.label, self._lines, columns)
        if test is None:
            raise ConfigError(f"{row.label} and {against.label} played different tasks.")
        is_part = 1 < len(columns) < len(finished(row).keys() & finished(against).keys())
        # The ranks test the mean over all shared columns, so a part's mean has its own p-value.
        return replace(test.comparison, environment="") if is_part else test.comparison

    def _write_difference(
        self, rows: Sequence[Row], columns: Sequence[Environment], unit: float, *, is_verdict: bool
    ) -> str:
        if len(rows) != 2:
            raise ConfigError("A difference has two rows.")
        test = self._compare(rows[0], rows[1], columns)
        if is_verdict and test.seeds_needed:
            raise ConfigError(f"Add {count(test.seeds_needed, 'training seed')} for this verdict.")
        test = self._listed.adopt(replace(test, p_holm=min(1.0, test.p * self._verdicts)))
        if is_verdict and not test.is_ahead:
            raise ConfigError(f"{test.row} is not clearly ahead of {test.against}.")
        returns = columns[0].returns if len(columns) == 1 else None

        def write(share: float) -> str:
            if returns is None:
                return points_text(unit * share, sign=not is_verdict)
            return return_text(share * returns.width, returns, sign=not is_verdict)

        if test.low is None or test.high is None:
            return write(test.difference) + test.code_mark
        return f"{write(test.difference)} [{write(test.low)}, {write(test.high)}]{test.code_mark}"

    def _check_tie(self, rows: Sequence[Row], columns: Sequence[Environment]) -> str:
        """Raise ConfigError unless the rows tie, and return their mark of different code."""
        tests = [self._compare(*pair, columns) for pair in itertools.combinations(rows, 2)]
        for test in map(self._listed.adopt, scores.correct(tests)):
            if test.is_ahead or test.stands_out:
                raise ConfigError(f"{test.row} and {test.against} clearly differ.")
        return max(test.code_mark for test in tests)


def _value(row: Row, columns: Sequence[Environment], *, is_success: bool, in_points: bool) -> float:
    """Return a row's mean over finished columns, as a share; in one game, its points."""
    if is_success:
        rates = (replace(score, value=score.success_rate) for score in row.scores)
        row = replace(row, scores=tuple(rates))
    elif in_points:
        return finished(row)[columns[0].name].score or 0.0
    mean = macro_mean(row, columns)
    return mean.mean if mean else 0.0
