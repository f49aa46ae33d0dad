"""Other people's published figures. Tables show them and never rank them.

``anchors.json`` has figures for every family. ``published_jericho.json`` has the methods that a
table of games shows, with their budgets and handicaps.
"""

import fnmatch
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_bench.anchors import load_sources
from pz_bench.report.content.board import Environment, Published, PublishedMethod
from pz_bench.report.content.names import environment_name, stand_in, without_engine_arguments
from pz_bench.scores import rounded, rounded_or_none
from pz_bench.store import CellResult
from pz_bench.texttable import ABSENT
from pz_envs import catalog

_UNITS = {"percent": 0.01, "share": 1.0}
_WEBSHOP = "pz/WebShop-v0"
# Sources whose figures were measured on another edition than the benchmark itself.
_SOURCE_EDITIONS = {"webshop-rl": "WebShop-1000"}


def column_figures(name: str, cells: Sequence[CellResult]) -> list[Published]:
    """Return the figures that have a column's tasks, turn limit and kind of score.

    Args:
        name: the column's name.
        cells: its cells. A figure is shown if any of them has the figure's turn limit.
    """
    cell = next((cell for cell in cells if cell.identity), cells[0])
    spec, edition = cell.spec, stand_in(cell)
    arguments = without_engine_arguments(spec.env_kwargs)
    arguments.pop("reply_format", None)
    if spec.env == _WEBSHOP:  # `source` is where the shop lies; the edition says which shop it is
        if not cell.identity:
            return []
        arguments.pop("source", None)
    elif catalog.find(spec.env).family == "jericho" and not arguments.pop("fixed_seed", False):
        return []  # published scores have the game's seed fixed
    tasks = environment_name(spec.model_copy(update={"env_kwargs": arguments}))
    limits = {cell.turn_limit for cell in cells}
    figures = [
        replace(figure, environment=name)
        for figure in published_figures([tasks])
        if _SOURCE_EDITIONS.get(figure.source) == (edition.name if edition else None)
        if _is_same_measure(figure, spec.env, limits)
    ]
    if cell.metric == "success" and catalog.find(spec.env).metric != "success":
        return [
            replace(figure, value=figure.success, printed=f"{100 * figure.success:g} %")
            for figure in figures
            if figure.success is not None
        ]
    return figures


def _is_same_measure(figure: Published, env_id: str, turn_limits: set[int]) -> bool:
    """Return whether a figure is a mean final score, with one of these turn limits."""
    source = next(source for source in load_sources() if source["key"] == figure.source)
    name = f"{figure.system} @ {figure.environment}"
    if any(fnmatch.fnmatchcase(name, glob) for glob in source.get("other_measure", ())):
        return False
    turns = source.get("turns")
    turns = turns.get(env_id) if isinstance(turns, dict) else turns
    return turns is None or turns in turn_limits


def published_figures(environments: Iterable[str]) -> tuple[Published, ...]:
    """Return the published figures of these columns, best first within a column and source.

    A figure belongs to a column only when the column's name is the same, arguments included: other
    splits are other tasks.
    """
    return tuple(
        figure
        for name in environments
        for source in load_sources()
        for figure in sorted(
            _figures_of(source, name),
            key=lambda figure: (-(figure.value or 0.0), -(figure.success or 0.0), figure.system),
        )
    )


def published_methods(
    games: Sequence[Environment], turn_limits: Set[int]
) -> Iterator[PublishedMethod]:
    """Yield the methods that have a score in any of these Jericho games.

    Only a game with a fixed seed has any, as they were measured so; a stand-in has none.
    The main ones stand beside pz's mean scores. They are means too, have one of ``turn_limits``,
    and include the best such method of each game.
    """
    names = {
        game.name: catalog.find(game.id).kwargs.get("game")
        for game in games
        if game.fixed_seed and not game.stand_in
    }
    methods = json.loads((Path(__file__).parents[2] / "published_jericho.json").read_bytes())
    means = [method for method in methods if not method["metric"].startswith("best")]
    means = [method for method in means if str(method["turns"]) in map(str, turn_limits)]
    best = {
        game: max((method["points"].get(game, 0.0) for method in means), default=0.0)
        for game in names.values()
    }
    for method in methods:
        known = {name: game for name, game in names.items() if game in method["points"]}
        points = {name: method["points"][game] for name, game in known.items()}
        is_best = any(points[name] == best[game] > 0 for name, game in known.items())
        is_main = method in means and (method["main"] or is_best)
        if points:
            yield PublishedMethod(**method | {"points": points, "main": is_main})


def _figures_of(source: Mapping[str, Any], environment: str) -> Iterator[Published]:
    """Yield a source's figures on one environment."""
    for system, row in source["rows"].items():
        if environment not in row:
            continue
        value = row[environment]
        share: float | None
        if value is None:
            share, printed = None, ABSENT
        elif source["unit"] == "points":
            most = source["most"][environment]
            share, printed = value / most, f"{value:g} of {most:g} points"
        else:
            share = value * _UNITS[source["unit"]]
            printed = f"{value:g} %" if source["unit"] == "percent" else f"{value:g} of 1"
        success = source.get("success", {}).get(system)
        success = None if success is None else rounded(success / 100)
        share = rounded_or_none(share)
        yield Published(environment, system, share, printed, source["key"], success)
