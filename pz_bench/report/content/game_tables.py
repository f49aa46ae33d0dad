"""The tables and notes that only a table of games has: published scores."""

from collections.abc import Iterator, Sequence

from pz_bench.report.content.board import Environment, Leaderboard, PublishedMethod
from pz_bench.report.content.cells import points_text
from pz_bench.report.content.headline import Section
from pz_bench.report.content.means import finished
from pz_bench.texttable import ABSENT, Cell, Header, Table, label, number

_MISSING = Cell(ABSENT, kind="missing")
_UNKNOWN = "?"
_PUBLISHED_NOTE = (
    "Game points, in many papers the mean of the last 100 training episodes. Conditions differ, so "
    "nothing here is ranked. Handicaps: lists of valid commands; look and inventory in the state; "
    "a fixed seed of the game; snapshots to search or return. *: in part; ?: not known. "
    "Second-hand: from someone else's copy of the paper's table. The JSON file has further methods "
    "with other turn limits, some with higher scores."
)


def published_section(board: Leaderboard) -> Section:
    """Return the published scores; they have no line but for games."""
    return Section("published-scores", "Published scores", _main_methods(board), _PUBLISHED_NOTE)


def points_notes(board: Leaderboard) -> Iterator[str]:
    """Yield the footnotes of a first table in game points."""
    if not board.in_points:
        return
    steps = [curve.env_steps[-1] for curve in board.held_out_curves]
    budget = f", for {_steps_text(steps)} environment steps," if steps else ""
    yield (
        f"Each game has its own training{budget} and is then scored in evaluation episodes of the "
        "same game. A trained row's interval is over its training seeds."
    )
    if any(row.walkthrough_lists for row in board.rows):
        yield "The lists of commands draw on each game's walkthrough."


def _main_methods(board: Leaderboard) -> Table:
    """Return the main published methods, below the first trained row with their turn limit."""
    methods = [method for method in board.published_methods if method.main]
    table = _methods_table(board, methods)
    trained = [row for row in board.rows if row.rank is not None and row.trained]
    if not trained or not table.rows:
        return table
    limits = {str(method.turns) for method in methods}
    row = max(trained, key=lambda row: any({str(s.max_turns)} == limits for s in row.scores))
    steps = [curve.env_steps[-1] for curve in board.held_out_curves if curve.row == row.label]
    points = {name: s.score for name, s in finished(row).items() if {str(s.max_turns)} == limits}
    handicaps = "lists from the walkthrough" if row.walkthrough_lists else "lists"
    ours = (
        label(f"This table: {row.label}"),
        number(_steps_text(steps), max(steps, default=None)),
        *(_points_cell(points.get(game.name)) for game in _published_games(board)),
        Cell(_steps_text([score.max_turns for score in row.scores]), kind="missing"),
        Cell(f"{handicaps}, seed", kind="missing"),
        Cell("measured", kind="missing"),
    )
    return Table(table.headers, (ours, *table.rows))


def _published_games(board: Leaderboard) -> list[Environment]:
    return [game for game in board.environments if game.fixed_seed]


def _points_cell(points: float | None) -> Cell:
    return _MISSING if points is None else number(points_text(points), points)


def other_methods_table(board: Leaderboard) -> Table:
    """Return the published methods that the page folds away."""
    return _methods_table(board, [method for method in board.published_methods if not method.main])


def _methods_table(board: Leaderboard, methods: Sequence[PublishedMethod]) -> Table:
    heads = (
        Header("Method"),
        Header("Steps", "Environment steps of training"),
        *(Header(game.heading, "Game points") for game in _published_games(board)),
        Header("Turns", "The turn limit of an episode"),
        Header("Handicaps"),
        Header("Read", "Whether the scores were read in the paper itself"),
    )
    lines = []
    for method in methods:
        steps = [] if method.env_steps is None else [method.env_steps]
        name = f"{method.name}, best of a run" if method.metric.startswith("best") else method.name
        lines.append(
            (
                Cell(name, name, method.metric, "label"),
                number(_steps_text(steps), method.env_steps),
                *(_points_cell(method.points.get(game.name)) for game in _published_games(board)),
                Cell(str(method.turns or _UNKNOWN), kind="missing"),
                Cell(_handicaps_text(method), kind="missing"),
                Cell("first-hand" if method.first_hand else "second-hand", kind="missing"),
            )
        )
    return Table(heads, tuple(lines))


def _handicaps_text(method: PublishedMethod) -> str:
    marks = {True: "", None: _UNKNOWN}
    used = (
        name + ("*" if isinstance(use, str) else marks[use])
        for name, use in method.handicaps.items()
        if use is not False
    )
    return ", ".join(used) or "none"


def sources_table(board: Leaderboard) -> Table:
    """Return where each published method's scores come from, and what they measure."""
    lines = []
    for method in board.published_methods:
        partly = (
            f"{name}: {use}" for name, use in method.handicaps.items() if isinstance(use, str)
        )
        texts = (method.metric, str(method.turns or _UNKNOWN), "; ".join(partly), method.source)
        lines.append((label(method.name), *(Cell(text, text) for text in texts)))
    heads = ("Method", "Score", "Turns an episode", "Handicaps in part", "Source")
    return Table(tuple(map(Header, heads)), tuple(lines))


def _steps_text(steps: Sequence[float]) -> str:
    """Return the fewest and the most steps, as one number if they are the same."""
    if not steps:
        return _UNKNOWN
    return " to ".join(dict.fromkeys(f"{pick(steps):,.0f}" for pick in (min, max)))
