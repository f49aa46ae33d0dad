"""Places the measured rows in a published leaderboard.

Rows that finished the same games share a table, and the published scores are averaged over just
those games. A cell whose tasks, limits or rules are not the matrix file's is in no such table.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from pz_agents.rollout.doubts import list_doubts
from pz_bench.anchors import find_sources
from pz_bench.layout import PublishedRow
from pz_bench.protocol.schema import TEMPLATED, Game, Reference
from pz_bench.report.content.board import Leaderboard, Line, Placing, Standings, StandingTable
from pz_bench.report.content.names import cells_by_row, stand_in
from pz_bench.report.prose.lists import listed
from pz_bench.scores import MAX_FAILURES, portable, rounded, rounded_or_none, standing
from pz_bench.scores.eligibility import count_failures, is_open, list_faults
from pz_bench.store import CellResult
from pz_envs import catalog
from pz_envs._editions import edition_of


@dataclass(slots=True)
class _Played:
    """A row's finished cells by game, and its changes to the player and to the measure."""

    label: str
    name: str
    usd: float | None = None
    cells: dict[str, list[CellResult]] = field(default_factory=dict)
    player: set[str] = field(default_factory=set)
    measure: set[str] = field(default_factory=set)


def add_standings(
    board: Leaderboard,
    lines: Mapping[str, Line],
    results: Sequence[CellResult],
    reference: Reference,
    published: Sequence[PublishedRow],
) -> Leaderboard:
    """Return the leaderboard with its standings.

    ``results`` have the episodes as they are stored; those in ``lines`` may be scaled.
    """
    episodes = {cell.id: cell.episodes for cell in results}
    others = [*published, *_list_anchors(reference.anchors)]
    tables: dict[tuple[str, ...], list[_Played]] = {}
    notes = []
    other_measures: dict[str, list[str]] = {}
    for label, line in sorted(lines.items()):
        cells = [replace(c, episodes=episodes[c.id]) for column in line.values() for c in column]
        played = _read_row(label, label.removeprefix(f"{TEMPLATED} · "), cells, reference)
        finished = [game for game in reference.games if game.name in played.cells]
        games = _find_comparable(finished, others, reference)
        if played.measure:
            changes = portable(listed(sorted(played.measure), "changes", 3))
            other_measures.setdefault(changes, []).append(played.name)
        if partial := dict.fromkeys(game.group for game in finished if game not in games):
            notes.append(
                f"{played.name}: a part of {', '.join(partial)} was played, and is not compared, "
                "as no scores are published for that part."
            )
        if games:
            tables.setdefault(tuple(game.name for game in games), []).append(played)
    notes[:0] = [
        f"{listed(names, 'rows')}: games with {changes} are not compared, as that is another "
        "measure."
        for changes, names in other_measures.items()
    ]
    fullest_first = sorted(tables, key=lambda names: (-len(names), names))
    placed = tuple(_place(names, tables[names], others, reference) for names in fullest_first)
    standings = Standings(
        source=reference.source,
        measure=reference.measure,
        mean=reference.mean,
        departures=(*describe_own_wording(board, lines), *reference.departures),
        tables=placed,
        notes=(*notes, *_check_published(published, placed)),
    )
    return replace(board, standings=standings)


def describe_own_wording(board: Leaderboard, lines: Mapping[str, Line]) -> Iterator[str]:
    """Yield a sentence if any row played without a file that the protocol's prompt quotes."""
    names = [
        board.row_names[label]
        for label, cells in sorted(cells_by_row(lines).items())
        for prompt in (cell.spec.protocol.get("prompt", {}) for cell in cells if cell.episodes)
        if None in prompt.get("sources", {}).values()
    ]
    if names:
        yield (
            "The original prompt was not downloaded or not used. The matrix's own wording replaced "
            f"it for {listed(list(dict.fromkeys(names)), 'rows')}."
        )


def _check_published(
    published: Sequence[PublishedRow], tables: Sequence[StandingTable]
) -> Iterator[str]:
    """Yield a note on each published row that seems not to be in percent, or is in no table."""
    shown = {row.system for table in tables for row in table.placings if row.source}
    for row in published:
        largest = max(row.scores.values(), key=abs)
        if abs(largest) > 100 or 0 < largest <= 1:
            yield (
                f"{row.system}: the published score {largest:g} is read as {largest:g} percent. "
                "Published scores go from 0 to 100."
            )
        if tables and row.system not in shown:
            yield (
                f"{row.system} is left out: it has published scores only for "
                f"{listed(list(row.scores), 'parts', 3)}, which give no mean over the games played."
            )


def _list_anchors(pattern: str) -> Iterator[PublishedRow]:
    for source in find_sources(pattern):
        for system, row in source["rows"].items():
            if scores := {name: value for name, value in row.items() if value is not None}:
                yield PublishedRow(system=system, source=source["source"], scores=scores)


def _read_row(label: str, name: str, cells: Sequence[CellResult], reference: Reference) -> _Played:
    games = {game.name: game for game in reference.games}
    dollars = [cell.usd for cell in cells if cell.spending]
    played = _Played(label, name)
    if dollars and None not in dollars:
        played.usd = rounded(sum(filter(None, dollars)))
    for cell in cells:
        game = games.get(cell.column_label or catalog.find(cell.spec.env).title)
        is_broken = count_failures(cell.episodes) > MAX_FAILURES * len(cell.episodes)
        if game is None or is_open(cell) or is_broken or any(list_faults(cell)):
            continue
        changes = standing.find_changes(cell, game)
        played.measure.update(changes.measure)
        if not changes.measure:
            played.player.update(changes.player)
            # The matrix has accepted a stand-in that was played, but knows nothing of other data.
            accepted = edition_of(cell.spec.env, cell.spec.env_kwargs, cell.data)
            if (edition := stand_in(cell)) and edition != accepted:
                played.player.add(edition.name)
            played.cells.setdefault(game.name, []).append(cell)
    return played


def _find_comparable(
    finished: Sequence[Game], others: Sequence[PublishedRow], reference: Reference
) -> Sequence[Game]:
    """Return the finished games without the groups whose published mean is not known for them."""
    if not others or len(finished) == len(reference.games):
        return finished
    return [
        game
        for games in standing.group_games(finished).values()
        if any(standing.published_mean(row.scores, games, reference) is not None for row in others)
        for game in games
    ]


def _place(
    names: Sequence[str],
    rows: Sequence[_Played],
    others: Sequence[PublishedRow],
    reference: Reference,
) -> StandingTable:
    groups = standing.group_games([game for game in reference.games if game.name in names])
    placings = [_place_measured(row, groups, reference) for row in rows]
    for row in others:
        if (value := standing.published_overall(row.scores, groups, reference)) is not None:
            means = (standing.published_mean(row.scores, g, reference) for g in groups.values())
            by_group = tuple(map(rounded_or_none, means))
            placings.append(Placing(row.system, row.source, rounded(value), by_group))
    whole = standing.group_games(reference.games)
    return StandingTable(
        groups=tuple((name, len(games), len(whole[name])) for name, games in groups.items()),
        missing=tuple(game.name for game in reference.games if game.name not in names),
        seeds=max(game.seeds for game in reference.games),
        placings=tuple(sorted(placings, key=lambda placing: -placing.value)),
    )


def _place_measured(row: _Played, groups: standing.Groups, reference: Reference) -> Placing:
    means = [standing.measured_mean(games, row.cells) for games in groups.values()]
    value, ends = standing.measured_overall(means, groups, reference)
    cells = (cell for games in groups.values() for game in games for cell in row.cells[game.name])
    return Placing(
        system=row.name,
        label=row.label,
        source=None,
        value=rounded(value),
        groups=tuple(rounded(mean.value) for mean in means),
        low=None if ends is None else rounded(ends.low),
        high=None if ends is None else rounded(ends.high),
        usd=row.usd,
        seeds=min(len(row.cells[game.name]) for games in groups.values() for game in games),
        changes=tuple(sorted(map(portable, row.player))),
        doubts=tuple(list_doubts([episode for cell in cells for episode in cell.episodes])),
    )
