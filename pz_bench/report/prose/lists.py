"""Lists of rows, columns and places of a table, as parts of a sentence."""

import re
from collections.abc import Collection, Mapping, Sequence

from pz_bench.report.content.board import Leaderboard

MOST_NAMES = 4

Place = tuple[str, str]
"""A row's label and an environment's name."""


def listed(names: Sequence[str], plural: str, most: int = MOST_NAMES) -> str:
    """Return "a, b and c", or the number of the names where they are more than ``most``."""
    if len(names) > most:
        return f"{len(names)} {plural}"
    comma = "; " if any(", " in name for name in names) else ", "
    return " and ".join(filter(None, (comma.join(names[:-1]), names[-1])))


def shorten_lists(arguments: str) -> str:
    """Return a column's arguments with only the beginning of each long list of numbers."""
    long_list = r"\[((?:\d+, ){3})(?:\d+, ){9,}\d+\]"
    return re.sub(long_list, lambda m: f"[{m[1]}… {m[0].count(',') + 1} in all]", arguments)


def name_places(
    board: Leaderboard, places: Collection[Place], among: Collection[Place] = ()
) -> str:
    """Return "a and b on X; c on Y".

    Columns or rows stand alone where ``places`` has all that ``among`` has of them.
    """
    rows = list(dict.fromkeys(row for row, _ in places))
    columns = [c.name for c in board.environments if any(name == c.name for _, name in places)]

    def name_columns(names: Sequence[str]) -> str:
        return listed([board.short_names[name] for name in names], "environments", 2 * MOST_NAMES)

    def name_rows(labels: Sequence[str]) -> str:
        return listed([board.row_names[label] for label in labels], "rows", 2 * MOST_NAMES)

    if among and all(place in places for place in among if place[1] in columns):
        return name_columns(columns)
    if among and all(place in places for place in among if place[0] in rows):
        return name_rows(rows)
    groups: dict[tuple[str, ...], list[str]] = {}
    for row in rows:
        groups.setdefault(tuple(name for name in columns if (row, name) in places), []).append(row)
    return "; ".join(
        f"{name_rows(labels)} on {name_columns(names)}" for names, labels in groups.items()
    )


def name_values(board: Leaderboard, values: Mapping[Place, str]) -> str:
    """Return "a (X and Y), b (Z)"; a value that most places have comes last, without them."""
    places: dict[str, list[Place]] = {}
    for place, value in values.items():
        places.setdefault(value, []).append(place)
    if len(places) == 1:
        return next(iter(places))
    usual = [value for value in places if 2 * len(places[value]) > len(values)]
    parts = [f"{v} ({name_places(board, places[v], values)})" for v in places if v not in usual]
    return ", ".join([*parts, *(f"otherwise {value}" for value in usual)])
