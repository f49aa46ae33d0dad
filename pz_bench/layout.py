"""What a matrix says about its page: the tables that open it, and published figures beside ours."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import pydantic

from pz_agents.config import Settings


class Subset(Settings):
    """A column from another column's episodes: a part of its tasks, or another metric."""

    heading: str = pydantic.Field(min_length=1)
    """Its heading, which `published` may use."""

    tasks: str = pydantic.Field(default="*", min_length=1)
    """A glob over the ids of its tasks."""

    metric: Literal["success", "score_norm"] | None = None
    """Show the success rate, or the mean score; None: what the whole column shows."""


class TableLayout(Settings):
    """One of the tables that open a page. It has its own ranks and its own mean."""

    title: str = pydantic.Field(min_length=1)
    """Its heading. In the answer, `{ROW @ TITLE}` is the mean over its columns."""

    columns: tuple[str, ...] = pydantic.Field(min_length=1)
    """Headings, environment ids or globs over them."""

    rows: tuple[str, ...] = ()
    """Labels of its rows; none: each row that has a score in one of its columns."""

    note: str = ""
    """What a reader must know about it; this stands under the table."""

    games: bool = False
    """Make the page one of Jericho games, in points and with published scores, even if the matrix
    has more than nine."""

    column_notes: Mapping[str, str] = {}
    """Notes on columns, by heading or glob, listed under the table. A stand-in has another heading
    than its benchmark, and does not get that note."""

    training: bool = False
    """List each training's episodes, sampled tokens and CPU time among the page's details."""

    omit_rows: tuple[str, ...] = ()
    """Labels of rows to leave out. Unlike `rows`, this lets in a row that is added later. A
    column that only these rows play is left out too."""

    folded: bool = False
    """The pages show only its title, until a reader opens it. The first table is always open."""

    subsets: tuple[Subset, ...] = ()
    """Further columns from the same episodes, such as task types. They are in no rank or mean."""

    deviation: bool = False
    """Show the mean ± the standard deviation over seeds, in place of the interval."""


class PublishedRow(Settings):
    """Figures of others, shown under the measured rows and never ranked."""

    system: str = pydantic.Field(min_length=1)
    """The row's name."""

    source: str = pydantic.Field(min_length=1)
    """Where the figures are published, and how their conditions differ."""

    scores: Mapping[str, pydantic.FiniteFloat] = pydantic.Field(min_length=1)
    """The figure by a column's heading, in the unit that the column shows."""

    deviations: Mapping[str, pydantic.NonNegativeFloat] = {}
    """The published standard deviation of a figure, by the same heading."""
