"""Which tables are of Jericho games, and which columns show points.

A table of games has only a few Jericho games, and its trained rows learn from environment steps,
as UniZero and DRRN do.
"""

from collections.abc import Sequence
from dataclasses import replace

from pz_agents.algorithms import TRAINERS
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.report.content.board import MOST_COLUMNS, Environment, Leaderboard
from pz_bench.store import CellResult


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
