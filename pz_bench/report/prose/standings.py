"""The table and the sentences that show where measured rows stand among published ones."""

from collections.abc import Iterator
from dataclasses import replace

from pz_agents.rollout.doubts import describe_doubts
from pz_bench.protocol.schema import OVERALL
from pz_bench.report.content.board import Leaderboard, Macro, Placing, Standings, StandingTable
from pz_bench.report.content.cells import mean_cell
from pz_bench.report.prose.lists import listed
from pz_bench.texttable import ABSENT, Cell, Header, Table, count, mean_text, number, percent, share

_MOST_NAMED = 3


def standing_table(standing: StandingTable) -> Table:
    """Return measured and published rows in the order of their overall scores."""
    groups = standing.groups if len(standing.groups) > 1 else ()
    has_dollars = any(placing.usd is not None for placing in standing.placings)
    heads = (
        Header("Place", "By the overall score"),
        Header("Model"),
        Header(OVERALL, _count_games(standing), note="%"),
        *([Header("Dollars", "What the API has billed for this row")] if has_dollars else []),
        *(Header(name, f"{played} of {total} games", note="%") for name, played, total in groups),
    )
    lines = []
    for row in standing.placings:
        is_measured, place = row.source is None, _find_place(standing, row)
        name = f"{row.system} (measured)" if is_measured else row.system
        dollars = (
            Cell(ABSENT, kind="missing") if row.usd is None else number(_usd(row.usd), row.usd)
        )
        cells = (
            Cell(ABSENT, kind="missing") if row.doubts else number(str(place), place),
            Cell(name, name, row.source or "", "label"),
            mean_cell(Macro(row.value, row.low, row.high)),
            *([dollars] if has_dollars else []),
            *map(share, row.groups if groups else ()),
        )
        lines.append(tuple(replace(cell, strong=is_measured) for cell in cells))
    return Table(heads, tuple(lines)).select(range(0 if standing.has_places else 1, len(heads)))


def describe_places(standings: Standings) -> Iterator[str]:
    """Yield where the first measured rows stand, how they differ, and what is not compared."""
    measured = [(t, row) for t in standings.tables for row in t.placings if row.source is None]
    doubted = [(standing, row) for standing, row in measured[_MOST_NAMED:] if row.doubts]
    for standing, row in (*measured[:_MOST_NAMED], *doubted):
        cost = "" if row.usd is None else f", for ${_usd(row.usd)}"
        games = f" on {_count_games(standing)}" if standing.missing else ""
        placed = sum(not other.doubts for other in standing.placings)
        place = f"place {_find_place(standing, row)} of {placed}"
        if not standing.has_places:
            place = "no place, which needs half of the games"
        end = describe_doubts(row.doubts) or f": {place}"
        yield f"{row.system} scores {mean_text(row.value, row.low, row.high)}{games}{cost}{end}."
    yield from list_differences(standings)


def list_differences(standings: Standings) -> Iterator[str]:
    """Yield how measured rows differ from the protocol, and what is not compared."""
    measured = ((t, row) for t in standings.tables for row in t.placings if row.source is None)
    alike: dict[str, list[str]] = {}
    for standing, row in measured:
        seeds = [f"{row.seeds} of {standing.seeds} seeds"] if row.seeds < standing.seeds else []
        if changes := [*row.changes, *seeds]:
            alike.setdefault(", ".join(changes), []).append(row.system)
    for text, names in alike.items():
        yield f"Unlike the protocol, {listed(names, 'rows', len(names))} played with {text}."
    yield from standings.notes


def describe_games(standing: StandingTable) -> str:
    """Return which games a table is over, if it lacks any."""
    if not standing.missing:
        return ""
    parts = ", ".join(f"{name} {played} of {total}" for name, played, total in standing.groups)
    return (
        f"All rows are averaged over the same {_count_games(standing)} ({parts}), so the published "
        "scores differ from their source's."
    )


def describe_measure(standings: Standings) -> str:
    """Return the legend of the tables."""
    rows = (row for table in standings.tables for row in table.placings)
    sources = "; ".join(dict.fromkeys(row.source for row in rows if row.source))
    published = f" Published rows: {sources}." if sources else ""
    return (
        f"Percent: {standings.measure}; mean over {standings.mean}, with a 95 % interval over "
        f"games and seeds.{published}"
    )


def list_departures(board: Leaderboard) -> list[str]:
    """Return how the matrix differs from its original, and which games are missing."""
    if board.standings is None:
        return []
    missing = (
        f"Missing from the table of {_count_games(table)}: {', '.join(table.missing)}."
        for table in board.standings.tables
        if table.missing
    )
    return [*board.standings.departures, *missing]


def _count_games(standing: StandingTable) -> str:
    total = count(standing.played + len(standing.missing), "game")
    return f"{standing.played} of {total}" if standing.missing else total


def _find_place(standing: StandingTable, row: Placing) -> int:
    """Return a row's place among those without a doubt; rows that show one score share it."""
    shown = float(percent(row.value))
    return 1 + sum(float(percent(p.value)) > shown for p in standing.placings if not p.doubts)


def _usd(dollars: float) -> str:
    return f"{dollars:.4f}" if 0 < dollars < 0.01 else f"{dollars:,.2f}"
