"""Short names of rows: their labels without what all rows have in common."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from pz_bench.report.content.board import Row

_FILE = re.compile(r"^(sft\+)?[\w.-]+\.py:")
_CHOOSE = " [choose]"


def shorten_rows(rows: Sequence[Row]) -> list[Row]:
    """Return the rows with ``short``; rows that would get the same name keep their labels."""
    model = _common_model(rows)
    all_choose = all(_CHOOSE in row.label for row in rows if row.model)

    def shorten(row: Row) -> str:
        name = _FILE.sub(r"\1", row.label)
        name = name.replace(f" · {model}", "") if row.model and model else name
        return name.replace(_CHOOSE, "") if all_choose else name

    uses = Counter([*map(shorten, rows), *(row.label for row in rows)])
    return [replace(row, short=shorten(row)) if uses[shorten(row)] == 1 else row for row in rows]


def name_heading(rows: Sequence[Row]) -> str:
    """Return the head of the column of short names; it has the model that these leave out."""
    model = _common_model(rows)
    if model:
        return f"Algorithm · {model}"
    return "Algorithm · model" if any(" · " in row.name for row in rows) else "Algorithm"


def list_column_models(rows: Sequence[Row], column: str) -> list[str]:
    """Return the models that a column's heading names, since the rows' names do not.

    These are the models of rows that change theirs by column, and one that most rows share
    where no row has another.
    """
    players = [row for row in rows if row.competes and row.score(column)]
    uses = Counter(dict(row.models).get(column) for row in players)
    has_one_model = len({dict(row.models).get(column) for row in rows} - {None}) == 1
    models = set()
    for row in rows:
        by_column = dict(row.models)
        if (model := by_column.get(column)) and not (row.control and model.startswith("scripted:")):
            is_named = any(model in other.label for other in rows)
            is_shared = 2 * uses[model] > len(players) and has_one_model
            if len(set(by_column.values())) > 1 or (is_shared and not is_named):
                models.add(model)
    return sorted(models)


def _common_model(rows: Sequence[Row]) -> str:
    """Return the one model that labels name; empty unless all rows but the references have it."""
    if any(not (row.model or row.anchor) for row in rows):
        return ""
    models = {row.model for row in rows if row.model}
    named = {model for model in models if any(f" · {model}" in row.label for row in rows)}
    return named.pop() if named and len(models) == 1 else ""
