"""What is computed for Jericho games: which columns show points, and which rows are compared.

A table of games has only a few Jericho games, and its trained rows learn from environment steps,
as UniZero and DRRN do.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from pz_agents.algorithms import TRAINERS
from pz_agents.methods import has_prior, method_name
from pz_bench import scores
from pz_bench.cell import CellSpec
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.report.content.board import MOST_COLUMNS, Environment, Leaderboard, Line, Row
from pz_bench.report.content.means import family_weights, finished
from pz_bench.report.content.names import model_name, preset_of
from pz_bench.report.content.pairs import compare_in_column
from pz_bench.scores import Comparison, ComparisonKind
from pz_bench.scores.comparisons import compare_pairs, pair_up
from pz_bench.store import CellResult

FRONTIER = "frontier"

_KINDS: tuple[ComparisonKind, ...] = ("prior", "preset", "network", "player")


def is_table_of_games(
    cells: Sequence[CellResult], environments: Sequence[Environment], tables: Sequence[TableLayout]
) -> bool:
    """Return whether these cells make a table of games."""
    trained = {cell.spec.algorithm for cell in cells if cell.spec.is_trained}
    are_games = all(column.family == "jericho" for column in environments)
    fits = len(environments) <= MOST_COLUMNS or any(table.games for table in tables)
    return are_games and fits and bool(trained) and trained <= TRAINERS.keys()


def show_points(board: Leaderboard, published: Sequence[PublishedRow]) -> Leaderboard:
    """Return the leaderboard with its Jericho games in points, as papers have them.

    Outside a table of games, a column for which the matrix quotes figures stays in percent, since
    these are given so.
    """

    def with_points(column: Environment) -> Environment:
        most = max((score.max_score or 0.0 for _, score in board.results(column)), default=0.0)
        is_quoted = any(column.is_named(name) for row in published for name in row.scores)
        is_game = column.family == "jericho" and column.metric != "success" and not column.returns
        if is_game and most and (board.in_points or (most > 1 and not is_quoted)):
            return replace(column, max_points=most)
        return column

    return replace(board, environments=tuple(map(with_points, board.environments)))


def compare_rows(
    rows: Sequence[Row], lines: Mapping[str, Line], games: Sequence[Environment]
) -> tuple[list[Comparison], list[Comparison]]:
    """Return what a prior, ``frontier``, the network and `players` change, by game and mean."""
    by_game: dict[ComparisonKind, list[Comparison]] = {kind: [] for kind in _KINDS}
    means = []
    for kind, row, against in sorted(_pairs(rows, lines), key=lambda pair: _KINDS.index(pair[0])):
        left, right = lines[row.label], lines[against.label]
        both = finished(row).keys() & finished(against).keys()
        shared = []
        for game in (game for game in games if game.name in both):
            if comparisons := compare_in_column(kind, row, against, lines, game):
                shared.append(game)
                by_game[kind] += comparisons
        pairs = [pair_up(left[game.name], right[game.name], game.metric) for game in shared]
        if shared:
            mean = compare_pairs([pair for pair in pairs if pair], family_weights(shared))
            means.append(replace(mean, kind=kind, row=row.label, against=against.label))
    return [each for alike in by_game.values() for each in scores.correct(alike)], means


def _pairs(
    rows: Sequence[Row], lines: Mapping[str, Line]
) -> Iterator[tuple[ComparisonKind, Row, Row]]:
    """Yield (kind, row, against) of trained rows that differ in prior, preset, network or play."""
    trained = [
        (row, next(iter(lines[row.label].values()))[0].spec)
        for row in rows
        if row.trained and not row.earlier_tasks
    ]
    for (row, spec), (against, other) in itertools.permutations(trained, 2):
        ours, theirs = _presets(spec), _presets(other)
        methods = method_name(spec._selection), method_name(other._selection)
        priors = has_prior(spec._selection), has_prior(other._selection)
        if spec.plays_otherwise or other.plays_otherwise:
            if not spec.plays_otherwise and _training(spec) == _training(other.source):
                yield "player", row, against
        elif spec.best != other.best:
            continue
        elif priors == (True, False) and _unguided(methods[0]) == methods[1]:
            # PriorZero has further presets for its language model, such as `lora`.
            if ours == theirs or (ours > theirs and (theirs or methods[1] != "unizero")):
                yield "prior", row, against
        elif _unguided(methods[0]) == FRONTIER:
            is_same_prior = priors[0] == priors[1] and _player(spec)[1] == _player(other)[1]
            if is_same_prior and _unguided(methods[1]) == "unizero":
                yield "preset", row, against
            elif not priors[0] and methods[1] == "go-explore":
                yield "network", row, against


def _unguided(method: str) -> str:
    """Return the method that is left without the language model."""
    return "unizero" if method.startswith("priorzero") else method.removesuffix("+ppo")


def _training(spec: CellSpec) -> tuple[object, ...]:
    return _player(spec), spec.train, spec.agent_kwargs


def _presets(spec: CellSpec) -> set[str]:
    return set(filter(None, preset_of(spec).split(",")))


def _player(spec: CellSpec) -> tuple[str, str | None]:
    return spec.player, model_name(spec._named_model)
