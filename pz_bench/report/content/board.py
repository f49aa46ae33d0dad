"""The values that a leaderboard is made of: columns, rows, curves and published figures.

They are plain data. Every file and the terminal show them, and the JSON file holds all of them.
A new field goes at the end of its class and has a default.
"""

import fnmatch
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path

from pz_bench.claims import Size, Verdict
from pz_bench.scores import Comparison, Metric, Score
from pz_bench.scores.returns import ReturnRange
from pz_bench.stats import Aggregate
from pz_bench.store import CellResult
from pz_envs._editions import OTHER_DATA
from pz_envs.pickles import pickle_by_names

THRESHOLDS = tuple(round(0.02 * step, 2) for step in range(51))
"""Scores at which a performance profile is taken."""

MEAN = "macro mean"
"""Stands for the mean over environments where the name of an environment is expected."""

Line = Mapping[str, list[CellResult]]
"""The cells of one row by the name of their column."""

MOST_COLUMNS = 9
"""Environments in a page's first table; so many fit a window of 1,280 pixels."""


@dataclass(frozen=True, slots=True)
class Environment:
    """A column: one environment of the suite and what its number means.

    ``data`` says what was played, one entry for each difference: files by name with the beginning
    of their hash, ``generated`` in place of published files, or nothing where none are published.
    ``stand_in`` says what was played in place of the benchmark; it is None for the benchmark.
    ``choose`` says that all language models chose among the commands here, unlike elsewhere.
    ``arguments`` are those of the environment, as text. ``fixed_seed``: a Jericho game has the
    same luck in every episode, as in the published scores. ``returns`` is set where the column
    shows the mean return; its scores are then shares of this range. ``max_points`` is set where it
    shows a game's points. ``label`` is the matrix's name for the column. The heading, ``short``,
    adds the name of a stand-in to it. Pages show ``display_name`` instead, if there is one.
    ``subset_of`` names the column of whose tasks this one has a part. With ``shows_deviation`` its
    scores have the standard deviation over seeds in place of the interval.
    """

    name: str
    id: str
    short: str
    family: str
    family_title: str
    metric: Metric
    score_definition: str
    success_definition: str
    turns_name: str
    seeds: tuple[int, ...]
    data: tuple[str, ...] = ()
    stand_in: str | None = None
    choose: bool = False
    arguments: str = ""
    fixed_seed: bool = False
    returns: ReturnRange | None = None
    max_points: float | None = None
    label: str = ""
    display_name: str = ""
    subset_of: str = ""
    shows_deviation: bool = False

    @property
    def heading(self) -> str:
        """What tables, sentences and plots call the column."""
        return self.display_name or self.short

    @property
    def _aliases(self) -> tuple[str, str]:
        """What a matrix may call the column, whichever data was played."""
        return self.label or self.short, self.short.replace(OTHER_DATA, "")

    def is_named(self, pattern: str) -> bool:
        """Return whether ``pattern`` is the column's heading, label or name, or a glob over one."""
        names = (self.short, self.name, *self._aliases)
        return pattern in names or any(fnmatch.fnmatchcase(name, pattern) for name in names)


@dataclass(frozen=True, slots=True)
class Macro:
    """The mean over families (each family the mean of its environments), in 0..1.

    Its interval combines those of the environments; there is none where one of them has none.
    """

    mean: float
    low: float | None
    high: float | None


@dataclass(frozen=True, slots=True)
class FamilyMean:
    """The mean over the environments of one family that has several, in 0..1."""

    family: str
    mean: float
    low: float | None
    high: float | None


@pickle_by_names
@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table.

    Attributes:
        anchor: the row is a reference (``random``, ``expert``) and has no rank.
        rank: 1 plus the number of rows that are clearly ahead on shared environments.
            None for references, controls, rows of earlier tasks and unfinished rows.
        reason: why the row is not complete over the whole suite. ``macro``, ``task_mean``,
            ``aggregate`` and ``profile`` are then None.
        scores: one for each environment that the row has cells on, in the order of the columns.
        task_mean: the mean in which each environment counts once.
        families: one for each family with several environments, all of them finished.
        shared_mean: the macro mean over ``Leaderboard.shared``.
        wins: how many of its ``rivals`` the row is clearly ahead of.
        rivals: how many ranked rows share an environment with it.
        earlier_tasks: the release whose tasks it played, where these are not the other rows' tasks.
        unselected: environments that the matrix has for this row and that no run has chosen.
        settings_by_environment: (environment, the player's settings there).
        too_few: why the row has no rank, if that is for lack of training seeds.
        control: the row is trained only to check the learners, as on shuffled rewards.
        ahead_in: the environments on which it is clearly ahead of every other row but the
            expert; ``MEAN`` stands for the mean over ``Leaderboard.shared``.
        no_update: the environments on which no seed's training changed a weight.
        walkthrough_lists: its lists of commands draw on the game's walkthrough.
        short: its display name, or the label without what all rows have in common, or empty.
        ties: the labels of its rivals that have the same rank.
        trained_on: (environment, id of the environment that trained what played there).
        models: (environment, the language model that it began with there).
        variants: (environment, what ran there), where that is more than the algorithm's name says.
        no_search: (environment, the words at the score), where the trained agent does not search.
    """

    label: str
    algorithm: str
    model: str | None
    settings: str
    anchor: bool
    trained: bool
    tiny: bool
    rank: int | None
    reason: str | None
    macro: Macro | None
    scores: tuple[Score, ...]
    task_mean: float | None = None
    aggregate: Aggregate | None = None
    families: tuple[FamilyMean, ...] = ()
    profile: tuple[float, ...] | None = None
    shared_mean: Macro | None = None
    wins: int = 0
    rivals: int = 0
    earlier_tasks: str = ""
    unselected: tuple[str, ...] = ()
    settings_by_environment: tuple[tuple[str, str], ...] = ()
    too_few: str = ""
    control: bool = False
    ahead_in: tuple[str, ...] = ()
    no_update: tuple[str, ...] = ()
    walkthrough_lists: bool = False
    short: str = ""
    ties: tuple[str, ...] = ()
    trained_on: tuple[tuple[str, str], ...] = ()
    models: tuple[tuple[str, str], ...] = ()
    variants: tuple[tuple[str, str], ...] = ()
    no_search: tuple[tuple[str, str], ...] = ()

    @property
    def name(self) -> str:
        """What the first table, sentences and plots call the row."""
        return self.short or self.label

    @property
    def learns(self) -> bool:
        """Whether the row is trained, and no control."""
        return self.trained and not self.control

    @property
    def competes(self) -> bool:
        """Whether the row can have a rank and a best score."""
        return not (self.anchor or self.control or self.earlier_tasks or self.too_few)

    def find_unnamed_model(self, environment: str) -> str:
        """Return the row's model in a column, if its label has a run's folder in that place."""
        model = dict(self.models).get(environment, "")
        return model if " · " in self.label and model not in self.label else ""

    def score(self, environment: str) -> Score | None:
        """Return the score on the environment of that name, None when it was never planned."""
        return next((score for score in self.scores if score.environment == environment), None)


@dataclass(frozen=True, slots=True)
class Curve:
    """One row's training on one environment, a mean over ``seeds`` seeds.

    ``values`` are success rates in 0..1 (``measure`` ``success``), rewards an episode in the
    environment's units (``reward``), or the probability that the model gave an expert's token
    before it learned from it (``imitation``, a geometric mean). Each is the mean over the steps up
    to its place in ``steps``. ``low`` and ``high`` are the lowest and the highest seed at each
    point. ``evaluations`` has (step, value) of the evaluations during training, in the unit of
    ``values``; the score in the table has another protocol and is not among them. ``episodes``
    (played so far) has a number for each of ``steps`` and ``evaluation_episodes`` for each
    evaluation; both are empty where that is not known. ``model`` is the language model that the
    training began with, if there is one. ``evaluation_start`` is what that model scored untrained
    under the evaluations' protocol; None if no row measured it.
    ``turn_limit`` is set where a training episode had fewer turns than an evaluated one.
    ``evaluation_bands`` has the lowest and the highest seed of each evaluation.
    """

    row: str
    environment: str
    measure: str
    seeds: int
    steps: tuple[float, ...]
    values: tuple[float, ...]
    low: tuple[float, ...] = ()
    high: tuple[float, ...] = ()
    evaluations: tuple[tuple[float, float], ...] = ()
    turn_limit: int | None = None
    episodes: tuple[float, ...] = ()
    evaluation_episodes: tuple[float, ...] = ()
    model: str | None = None
    evaluation_start: float | None = None
    evaluation_bands: tuple[tuple[float, float], ...] = ()

    @property
    def is_evaluated(self) -> bool:
        """Whether its held-out results, with that of step 0, make a line."""
        return len(self.evaluations) + (self.evaluation_start is not None) > 1


@dataclass(frozen=True, slots=True)
class Published:
    """One published figure: ``value`` is a share of one, ``printed`` as its source has it.

    ``success`` is the success rate where the source gives one; ``value`` is None where it gives
    that alone. Values below 0 (points lost) stay below 0.
    """

    environment: str
    system: str
    value: float | None
    printed: str
    source: str
    success: float | None = None


@dataclass(frozen=True, slots=True)
class HeldOutCurve:
    """One row's evaluations in one game during training, in the game's points.

    ``values`` is the mean of ``seeds`` seeds after each of ``env_steps`` environment steps; ``low``
    and ``high`` are the lowest and the highest seed. Between two evaluations a seed's score is
    interpolated. The last value is the score in the table.
    """

    row: str
    environment: str
    seeds: int
    env_steps: tuple[float, ...]
    values: tuple[float, ...]
    low: tuple[float, ...]
    high: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class PublishedMethod:
    """A published method's scores in the games of a table.

    Attributes:
        main: the page shows it at once; the others are folded away.
        first_hand: the scores were read in the paper or in the authors' repository.
        env_steps: environment steps of training; None if unknown.
        turns: turns of an episode, as a number or in words; None if unknown.
        metric: what the scores are a mean or a maximum of.
        handicaps: ``lists``, ``look``, ``seed`` and ``snapshots``. Each is true, false, None if
            unknown, or words that say how far the method used it.
        points: the score by the name of the column.
    """

    name: str
    main: bool
    source: str
    first_hand: bool
    env_steps: int | None
    turns: int | str | None
    metric: str
    handicaps: Mapping[str, bool | str | None]
    points: Mapping[str, float]


@dataclass(frozen=True, slots=True)
class Lead:
    """How far a row of the first rank is ahead of its closest rival, ``against``.

    ``mean`` is the row's macro mean over the ``environments`` that the two share, in 0..1.
    ``low`` and ``high`` are the 95 % interval of the ``difference``; None where nothing varied.
    ``seeds`` is the fewest seeds that either has on one of these environments.
    """

    row: str
    against: str
    environments: tuple[str, ...]
    mean: float
    difference: float
    low: float | None
    high: float | None
    seeds: int
    same_code: bool = True


@dataclass(frozen=True, slots=True)
class Remark:
    """Something that holds for some places of the table, each a (row, environment).

    ``seeds`` are those of which it holds in each place; empty where it is about whole rows.
    """

    text: str
    places: tuple[tuple[str, str], ...]
    seeds: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class SameWeights:
    """Rows that played an environment with the very same weights, seed by seed."""

    environment: str
    rows: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Gap:
    """One row minus another with its 95 % interval, and what that says of a claim.

    ``p_holm`` is the corrected p-value; None where nothing was tested. ``size`` compares the
    interval with the published gap. With ``seeds_needed`` more training seeds there would be a
    verdict; until then it is "cannot tell".
    """

    difference: float
    low: float | None
    high: float | None
    verdict: Verdict
    p_holm: float | None = None
    size: Size | None = None
    seeds_needed: int = 0
    same_code: bool = True


@dataclass(frozen=True, slots=True)
class Replication:
    """A claim of the matrix, tested on one environment; numbers are shares of one.

    ``final`` is the gap in the table's scores, and ``curve`` that in the mean over the learning
    curve, which is made of ``curve_of``. Either is None where it was not measured; ``reason`` says
    why ``final`` is. ``environment`` is empty where the claim's rows share none. ``ceiling`` is the
    score of the row that was to be beaten, where it leaves no room for the published gap.
    """

    row: str
    relation: str
    against: str
    margin: float
    published: float | None
    source: str
    environment: str = ""
    final: Gap | None = None
    curve: Gap | None = None
    curve_of: str = ""
    reason: str = ""
    ceiling: float | None = None


@dataclass(frozen=True, slots=True)
class PartRow:
    """How a row stands in one ``Part``; the fields are those of ``Row``."""

    label: str
    rank: int | None
    ties: tuple[str, ...]
    wins: int
    rivals: int
    too_few: str
    shared_mean: Macro | None
    ahead_in: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Part:
    """One of the tables that the matrix asks for, with its rows ranked on its columns alone.

    ``column_notes`` are by the columns' names. ``training``: it shows what each training took.
    ``folded``: a page shows only its title at first. ``subsets`` are further columns with a part of
    the tasks, and ``subset_scores`` has (row's label, score) in them.
    ``deviation``: it shows the standard deviation over seeds.
    """

    title: str
    note: str
    columns: tuple[str, ...]
    shared: tuple[str, ...]
    rows: tuple[PartRow, ...]
    column_notes: tuple[tuple[str, str], ...] = ()
    training: bool = False
    folded: bool = False
    subsets: tuple[Environment, ...] = ()
    subset_scores: tuple[tuple[str, Score], ...] = ()
    deviation: bool = False


@dataclass(frozen=True, slots=True)
class Origin:
    """The store that a leaderboard was read from, and each row's cells by its label."""

    runs: Path
    lines: Mapping[str, Line]


@dataclass(frozen=True, slots=True)
class Placing:
    """A row of a published leaderboard; ``source`` is None if it was measured here.

    ``value`` is its overall score and ``groups`` its mean in each group, as shares of one. A
    measured row has at least ``seeds`` seeds in every game, and played with these ``changes``.
    ``doubts`` say why its score may not measure its model. ``label`` is that of its ``Row``.
    """

    system: str
    source: str | None
    value: float
    groups: tuple[float | None, ...]
    low: float | None = None
    high: float | None = None
    usd: float | None = None
    seeds: int = 0
    changes: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    label: str = ""


@dataclass(frozen=True, slots=True)
class StandingTable:
    """Rows on the same games, best first. ``groups`` has (name, games compared, all its games)."""

    groups: tuple[tuple[str, int, int], ...]
    missing: tuple[str, ...]
    seeds: int
    placings: tuple[Placing, ...]

    @property
    def played(self) -> int:
        """How many games the rows are compared on."""
        return sum(games for _, games, _ in self.groups)

    @property
    def has_places(self) -> bool:
        """Whether these are at least half of the leaderboard's games, which a place needs."""
        return self.played >= len(self.missing)


@dataclass(frozen=True, slots=True)
class Standings:
    """A matrix's `leaderboard` with a table for each set of games; ``notes`` name the rest."""

    source: str
    measure: str
    mean: str
    departures: tuple[str, ...]
    tables: tuple[StandingTable, ...]
    notes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Leaderboard:
    """Everything a report shows; made of plain values, but for ``origin``.

    ``published`` are other people's figures on these environments, ``curves`` what training
    measured. ``Row.profile`` has the share of runs above each of ``thresholds``. ``shared`` names
    the environments on which all ranked rows are compared; it is empty where that differs from
    pair to pair. ``task_sets`` names the earlier releases whose tasks any cell played.
    ``unselected`` are the matrix's environments in which no run has chosen a cell; they are in
    no mean.

    ``in_points`` marks a table of games. Only such a table has ``held_out_curves`` and
    ``published_methods``.

    ``against_random`` compares competing rows with random play, corrected within each environment.
    ``warnings`` are those of the cells, and say where a row played differently from its starting
    model. ``origin`` lets a page show episodes, and is in no file.

    ``rank_comparisons`` are the tests that the ranks come from. ``answer`` is the matrix's written
    answer to its ``question``, with its figures filled in from the environments ``answer_columns``.
    It is empty where these results do not bear it out; ``answer_problem`` then says why.

    ``parts`` are the matrix's `tables`, and ``quoted`` its `published` figures, as printed.
    ``mixed_code`` has (environment, releases) where the rows were measured with different code.
    ``standings`` place the rows in a published leaderboard. ``absent`` says which of the matrix's
    optional environments were left out, and how to get them. ``display_names`` has (label or
    heading, what the pages show instead).
    """

    suite: str
    title: str
    level: float
    resamples: int
    environments: tuple[Environment, ...]
    rows: tuple[Row, ...]
    comparisons: tuple[Comparison, ...]
    left_out: tuple[str, ...]
    versions: Mapping[str, tuple[str, ...]]
    thresholds: tuple[float, ...] = THRESHOLDS
    published: tuple[Published, ...] = ()
    curves: tuple[Curve, ...] = ()
    shared: tuple[str, ...] = ()
    leads: tuple[Lead, ...] = ()
    task_sets: tuple[str, ...] = ()
    unselected: tuple[Environment, ...] = ()
    in_points: bool = False
    held_out_curves: tuple[HeldOutCurve, ...] = ()
    published_methods: tuple[PublishedMethod, ...] = ()
    against_random: tuple[Comparison, ...] = ()
    warnings: tuple[Remark, ...] = ()
    same_weights: tuple[SameWeights, ...] = ()
    replications: tuple[Replication, ...] = ()
    origin: Origin | None = field(default=None, repr=False, compare=False)
    rank_comparisons: tuple[Comparison, ...] = ()
    question: str = ""
    answer: str = ""
    answer_columns: tuple[str, ...] = ()
    answer_problem: str = ""
    parts: tuple[Part, ...] = ()
    quoted: tuple[Published, ...] = ()
    mixed_code: tuple[tuple[str, tuple[str, ...]], ...] = ()
    standings: Standings | None = None
    absent: tuple[str, ...] = ()
    display_names: tuple[tuple[str, str], ...] = ()

    def select(self, part: Part) -> Leaderboard:
        """Return the leaderboard of one part alone, for its table and its legend."""
        rows = {row.label: row for row in self.rows}
        columns = [
            replace(column, shows_deviation=part.deviation)
            for name in part.columns
            for column in (*(c for c in part.subsets if c.subset_of == name), self.column(name))
        ]
        ranked = (
            replace(
                rows[own.label],
                scores=(
                    *(s for s in rows[own.label].scores if s.environment in part.columns),
                    *(score for label, score in part.subset_scores if label == own.label),
                ),
                unselected=tuple(n for n in rows[own.label].unselected if n in part.columns),
                **{f.name: getattr(own, f.name) for f in fields(own)},
            )
            for own in part.rows
        )

        return replace(
            self,
            title=part.title,
            question="",
            environments=tuple(columns),
            unselected=(),
            rows=tuple(ranked),
            shared=part.shared,
            answer_columns=(),
            warnings=(),
            parts=(),
            standings=None,
            published_methods=self.published_methods if part == self.parts[0] else (),
        )

    def column(self, name: str) -> Environment:
        """Return the column of that name."""
        return next(column for column in self.columns if column.name == name)

    @property
    def columns(self) -> tuple[Environment, ...]:
        """The environments that have cells, then the unselected ones."""
        return (*self.environments, *self.unselected)

    def has_percent_mean(self, names: Sequence[str]) -> bool:
        """Return whether these columns have a mean in percent; scaled returns are no percentage."""
        return len(names) > 1 and not any(self.column(name).returns for name in names)

    @property
    def _has_standing(self) -> bool:
        """Whether the page opens with a published table."""
        return bool(self.standings and self.standings.tables)

    @property
    def short_names(self) -> Mapping[str, str]:
        """What the tables call each environment, by its name."""
        return {environment.name: environment.heading for environment in self.columns}

    @property
    def column_keys(self) -> Mapping[str, str]:
        """What the CSV and data frames call each environment: its label, unless two share that."""
        labels = [column.label for column in self.environments if column.label]
        return {
            column.name: column.label if labels.count(column.label) == 1 else column.short
            for column in self.environments
        }

    @property
    def row_names(self) -> Mapping[str, str]:
        """What sentences and plots call each row, by its label."""
        return {row.label: row.name for row in self.rows}

    def results(self, environment: Environment) -> list[tuple[Row, Score]]:
        """Return the rows that were planned on ``environment``, each with its score there."""
        scored = ((row, row.score(environment.name)) for row in self.rows)
        return [(row, score) for row, score in scored if score is not None]

    @property
    def averaged_families(self) -> list[str]:
        """Families that have a mean of their own in some row, unless it is of returns."""
        scaled = {column.family for column in self.environments if column.returns}
        means = (mean for row in self.rows for mean in row.families if mean.family not in scaled)
        return list(dict.fromkeys(mean.family for mean in means))

    @property
    def families(self) -> tuple[str, ...]:
        """Families of the suite, in the order of the catalogue."""
        return tuple(dict.fromkeys(environment.family for environment in self.environments))
