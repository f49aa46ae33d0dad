"""The keys of a matrix file."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

import pydantic

from pz_agents.config import EpisodeCount, Settings
from pz_agents.models.prices import Price
from pz_agents.training.settings import TrainSettings
from pz_bench.cell import (
    CellSettings,
)
from pz_bench.claims import Claim
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.protocol.schema import PublishedBoard
from pz_bench.runner.limits import Limits


class FurtherTests(Settings):
    """Other tasks that what a cell has trained is evaluated on."""

    environments: tuple[str, ...] = pydantic.Field(min_length=1)
    """Environment ids, globs or families, as in a row."""

    env_kwargs: Mapping[str, Any] = {}
    """Arguments for these environments; they get none of the cell's."""

    episodes: EpisodeCount = "all"
    """Evaluation episodes on each, or `all`: each task of a finite set once."""

    label: str = ""
    """The heading of this column."""

    agent_kwargs: Mapping[str, Any] = {}
    """Arguments for the agent in this column, over those of the cell; they need a `label`."""

    @pydantic.model_validator(mode="after")
    def _check_label(self) -> FurtherTests:
        if self.agent_kwargs and not self.label:
            raise ValueError("a test with `agent_kwargs` needs a `label` for its column")
        return self


class FurtherPlayer(Settings):
    """Another way to play with what a cell has trained."""

    agent_kwargs: Mapping[str, Any] = pydantic.Field(min_length=1)
    """Arguments for the agent, over those of the cell."""

    label: str = ""
    """The name of this row in tables."""


class SeededSettings(CellSettings):
    """Settings for some of a matrix's cells."""

    seeds: tuple[int, ...] | None = None
    """Seeds that replace those of the matrix or row."""

    tests: tuple[FurtherTests, ...] = ()
    """Further test sets of a trained cell; each is a column."""

    players: tuple[FurtherPlayer, ...] = ()
    """Further ways to play with a trained cell's weights; each is a row."""

    best: bool = False
    """Also evaluate the best checkpoint, as a row of its own."""

    label: str = ""
    """The name of these cells' row in tables; it may hold `{algorithm}` and `{model}`. In an entry
    of `adjust` that names only an `env`, the heading of that column. It is in no cell's id."""

    column_label: str = ""
    """The heading of these cells' column."""

    plays_like: str = ""
    """An algorithm such as `grpo`. An untrained agent with a local model then takes the template,
    `choose`, temperature and reply limit of a cell that trains by it. `agent_kwargs` win."""


class Row(SeededSettings):
    """One product of lists, with settings for its cells."""

    algorithms: tuple[str, ...] = pydantic.Field(min_length=1)
    """Agents and training algorithms."""

    environments: tuple[str, ...] = pydantic.Field(min_length=1)
    """Environment ids, globs over them (`pz/Countdown*`) or whole families (`family:jericho`)."""

    models: tuple[str, ...] = ()
    """Language models, for the algorithms that need one."""

    presets: str = ""
    """Comma-separated presets of `pz-agents train` for language models, below all other settings.
    Unlike those of `train.preset`, their `env_kwargs` and `max_turns` hold for evaluation too."""

    exact_game: bool = False
    """Play the game with `env_kwargs` and its defaults alone. Without it, a column also takes the
    arguments that its runs were trained with."""

    optional: bool = False
    """Leave out each environment of this row that lacks its data or its package. `pz-bench run`
    first fetches data that are freely licensed. Without it, such cells are listed as not run."""

    files: Mapping[str, str] = {}
    """Arguments of the environment as globs in the data folder; the first match by name is
    played. Without a match the row is left out."""

    group: str = ""
    """The column of the `leaderboard` that these games are averaged in."""

    skip_adjust: bool = False
    """No entry of `adjust` changes this row."""

    included: bool = False
    """Set in the rows that `include: small-grid` adds. They are measured first. `-a`, `-e` and
    `--model` leave them out, and so does a `--set` for all rows, but for seeds and episodes."""

    takes_defaults: bool = True
    """Whether the matrix's `defaults` reach the row. They do not reach the rows of `include`."""

    @pydantic.field_validator("files")
    @classmethod
    def _check_globs(cls, files: Mapping[str, str]) -> Mapping[str, str]:
        if any(not pattern or os.path.isabs(pattern) for pattern in files.values()):
            raise ValueError("write each glob relative to the data folder, such as games/*.z8")
        return files


class Exclude(Settings):
    """Cells to leave out: those that every given glob matches."""

    algorithm: str = "*"
    """Glob over algorithms."""

    env: str = "*"
    """Glob over environment ids; or a heading such as `Sokoban`, or `family:NAME`."""

    model: str = "*"
    """Glob over models; an agent without one is the empty string."""

    row_label: str = "*"
    """Glob over the `label` of matrix rows, as it is written there."""


class Adjust(Exclude, SeededSettings):
    """Settings for those cells that every given glob matches; they win over the row's."""


class Matrix(Settings):
    """A whole matrix file."""

    name: str
    """The suite's name: its leaderboard is written under it."""

    title: str = ""
    """The leaderboard's heading."""

    seeds: tuple[int, ...] = pydantic.Field(default=(0,), min_length=1)
    """The seeds every cell is measured with."""

    defaults: CellSettings = CellSettings()
    """Settings of cells whose row leaves them out."""

    rows: tuple[Row, ...] = pydantic.Field(min_length=1)
    """Products of algorithms, environments and models; each combination is a cell."""

    adjust: tuple[Adjust, ...] = ()
    """Overrides for matching models, algorithms or environments; later ones win, and nested
    settings merge key by key."""

    exclude: tuple[Exclude, ...] = ()
    """Cells to leave out."""

    limits: Limits = Limits()
    """What all cells may spend together; cells that go beyond it stay pending."""

    prices: Mapping[str, Price] = {}
    """Dollars for a million tokens, by glob over models; the most specific glob holds."""

    claims: tuple[Claim, ...] = ()
    """Claims about the rows, fixed before the run; the leaderboard tests each."""

    controls: tuple[str, ...] = ()
    """Labels of rows that are controls and no learners; `*-shuffled` and `more-sft` always are."""

    by_success: tuple[str, ...] = ()
    """Environments, as in a row, whose columns show and rank the share of won episodes, without
    partial credit. It is in no cell's id."""

    question: str = ""
    """What the table is meant to find out; its page opens with it."""

    answer: str = ""
    """What the table found. Figures in braces, as in `{grpo @ Countdown}`, are filled in from the
    results. An answer that these do not bear out is not shown."""

    tables: tuple[TableLayout, ...] = ()
    """The tables that open the page; none: one table of all rows and columns."""

    display_names: Mapping[str, str] = {}
    """What pages and plots show in place of a row's label or a column's heading. Commands, the CSV
    and the other keys of the matrix keep the old name."""

    published: tuple[PublishedRow, ...] = ()
    """Published figures to show under the measured rows."""

    leaderboard: PublishedBoard | None = None
    """Says that `published` has the matrix's own protocol, so that both stand in one table."""

    def _defaults_of(self, row: Row) -> CellSettings:
        """Return the settings below those of a row."""
        return self.defaults if row.takes_defaults else CellSettings()

    def _drop_included(self) -> Matrix:
        """Return the matrix without its `included` rows, unless it has no others."""
        rows = tuple(row for row in self.rows if not row.included)
        return self.model_copy(update={"rows": rows or self.rows})

    @classmethod
    def _keys_in_mappings(cls, values: Mapping[str, Any]) -> Mapping[str, str]:
        sections = ("rows", "defaults", "adjust")
        return {
            f"{part}.train.{key}": "" for part in sections for key in TrainSettings.model_fields
        }
