"""The cells of a running matrix at a glance: a grid of players and environments."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence

from rich.cells import cell_len
from rich.text import Text

from pz_bench.runner.job import Job
from pz_envs._terminal import printable
from pz_envs.catalog import find

_GAP = 2


def draw_grid(
    jobs: Sequence[Job], styles: Mapping[str, str], width: int, height: int
) -> list[Text]:
    """Return a line for each label or player, with its finished cells in each environment.

    Where the environments do not fit into ``width``, their families are the columns. The result
    is empty if that does not fit either. ``styles`` are those of the cells' states.
    """
    rows = {env: find(env) for env in dict.fromkeys(job.spec.env for job in jobs)}
    for field in ("title", "family"):
        lines = _draw(jobs, {env: getattr(row, field) for env, row in rows.items()}, styles)
        if len(lines) <= height and cell_len(lines[0].plain) <= width:
            return lines
    return []


def _draw(
    jobs: Sequence[Job], column_of: Mapping[str, str], styles: Mapping[str, str]
) -> list[Text]:
    states: defaultdict[str, defaultdict[str, Counter[str]]]
    states = defaultdict(lambda: defaultdict(Counter))
    for job in jobs:
        states[job.row_label or job.spec._shown_player][column_of[job.spec.env]][job.state] += 1
    columns = list(dict.fromkeys(column_of.values()))
    table = [[Text(printable(name), "dim") for name in ("", *columns)]]
    for player, counts in states.items():
        table.append([Text(printable(player)), *(_summarize(counts[c], styles) for c in columns)])
    widths = [max(text.cell_len for text in column) + _GAP for column in zip(*table, strict=True)]
    for row in table:
        for text, width in zip(row, widths, strict=True):
            text.pad_right(width - text.cell_len)
    return [Text().join(row) for row in table]


def _summarize(states: Counter[str], styles: Mapping[str, str]) -> Text:
    """Return ``done/all`` of one player in one column, and a word for what is not pending."""
    if not states:
        return Text()
    if states.keys() == {"not_run"}:
        return Text("not run", styles["not_run"])
    state = next((name for name in ("failed", "running") if states[name]), "")
    style = styles.get(state or "done" * (states["done"] == states.total()), "")
    return Text(f"{states['done']}/{states.total()} {state}".strip(), style)
