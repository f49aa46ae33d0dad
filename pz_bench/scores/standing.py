"""Scores on a published leaderboard: which games can be compared, and the means over them.

A measured and a published mean are always over the same games. Values are shares of one.
"""

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import NamedTuple

import numpy as np

from pz_bench import stats
from pz_bench.cell import flatten_settings
from pz_bench.protocol.schema import OVERALL, TEMPLATED, Game, Reference
from pz_bench.scores.decoding import list_changed_fields
from pz_bench.scores.instances import find_env_row, matrix
from pz_bench.scores.summary import _interval, score
from pz_bench.store import CellResult

Groups = Mapping[str, Sequence[Game]]

_OF_PLAYER = ("algorithm", "agent_kwargs", "protocol.prompt", "max_tokens", "train.")
_COMPARED = (
    *("algorithm", "agent_kwargs", "protocol", "env_kwargs", "tasks", "episodes", "max_turns"),
    *("max_tokens", "max_seconds", "max_invalid_streak", "max_repeats"),
)
_OF_ENGINE = ("isolated", "timeout_s", "heap_mb")
_LONGEST_VALUE = 30


class Changes(NamedTuple):
    """Where a cell differs from the matrix file: in what is measured, and in who plays."""

    measure: list[str]
    player: list[str]


class Mean(NamedTuple):
    """A mean, with its 95 % interval if it has one."""

    value: float
    interval: stats.Interval | None


def find_changes(cell: CellResult, game: Game) -> Changes:
    """Return the settings of a cell, and the fields that it sent, that are not its game's."""
    played, wanted = (
        dict(flatten_settings({key: settings[key] for key in _COMPARED if key in settings}))
        for settings in (cell.spec.model_dump(mode="json"), game.settings)
    )
    if cell.spec._trains_with_prompt:  # any algorithm may, with the matrix's training settings
        played["algorithm"] = wanted["algorithm"] = TEMPLATED
        trained = dict(flatten_settings(cell.spec.train, "train."))
        for key, value in flatten_settings(game.settings.get("train", {}), "train."):
            played[key], wanted[key] = trained.get(key, "null"), value
        if cell.spec.train.get("agent", TEMPLATED) != TEMPLATED:
            played["train.agent"] = trained["train.agent"]
    ignored = ("train.preset", *(f"env_kwargs.{name}" for name in (*game.files, *_OF_ENGINE)))
    changes = Changes([], list_changed_fields([cell]))
    for key in sorted(played.keys() | wanted.keys()):
        if played.get(key) == wanted.get(key) or key in ignored:
            continue
        value = played.get(key, "null")
        text = f"{key}={value}" if len(value) <= _LONGEST_VALUE else key
        if not key.startswith(_OF_PLAYER):
            changes.measure.append(text)
        elif played["algorithm"] != wanted["algorithm"]:
            changes.player.append("another agent")
        else:
            changes.player.append("another prompt" if key.startswith("protocol") else text)
    return changes


def group_games(games: Sequence[Game]) -> dict[str, list[Game]]:
    """Return the games by group, in their order."""
    groups: dict[str, list[Game]] = {}
    for game in games:
        groups.setdefault(game.group, []).append(game)
    return groups


def published_mean(
    percents: Mapping[str, float], games: Sequence[Game], reference: Reference
) -> float | None:
    """Return a published mean over some games of one group; None if its figures do not give it."""
    group = games[0].group
    if group in percents and len(games) == len(group_games(reference.games)[group]):
        return percents[group] / 100
    keys = [game.name if game.name in percents else game.env for game in games]
    return fmean(percents[key] for key in keys) / 100 if percents.keys() >= set(keys) else None


def published_overall(
    percents: Mapping[str, float], groups: Groups, reference: Reference
) -> float | None:
    """Return a published overall score on these games; None if its figures do not give it."""
    if OVERALL in percents and sum(map(len, groups.values())) == len(reference.games):
        return percents[OVERALL] / 100
    means = [published_mean(percents, games, reference) for games in groups.values()]
    known = [mean for mean in means if mean is not None]
    return fmean(known, _weights(groups, reference)) if len(known) == len(means) > 0 else None


def measured_mean(games: Sequence[Game], cells: Mapping[str, Sequence[CellResult]]) -> Mean:
    """Return the mean over one group's games of each game's mean over its seeds.

    The interval treats the games, or the tasks of a single game, as a sample.
    """
    rows = {game.name: find_env_row(cells[game.name]) for game in games}
    if len(games) == 1:
        ((name, row),) = rows.items()
        alone = score(cells[name], row, name, [cell.spec.seed for cell in cells[name]])
        low, high = alone.low, alone.high
        ends = None if low is None or high is None else stats.Interval(low, high)
        return Mean(alone.value or 0.0, ends)
    by_seed = [
        {cell.spec.seed: float(np.nanmean(matrix([cell], row.metric))) for cell in cells[name]}
        for name, row in rows.items()
    ]
    # A game that lacks a seed keeps its weight: its own mean stands in for that seed.
    seeds = sorted(set[int]().union(*by_seed))
    values = np.array([[game.get(s, fmean(game.values())) for game in by_seed] for s in seeds])
    is_partial = not np.isin(values, (0.0, 1.0)).all()
    ends, _ = _interval(values, games[0].group, list(rows), is_partial=is_partial, can_repeat=False)
    return Mean(float(values.mean()), ends)


def measured_overall(means: Sequence[Mean], groups: Groups, reference: Reference) -> Mean:
    """Return the overall score from the means of the groups, which are independent."""
    weighted = list(zip(_weights(groups, reference), means, strict=True))
    parts = [(weight, mean.value, mean.interval) for weight, mean in weighted if mean.interval]
    ends = stats.combined_interval(parts) if len(parts) == len(means) else None
    return Mean(sum(weight * mean.value for weight, mean in weighted), ends)


def _weights(groups: Groups, reference: Reference) -> list[float]:
    sizes = [len(games) if reference.mean == "games" else 1 for games in groups.values()]
    return [size / sum(sizes) for size in sizes]
