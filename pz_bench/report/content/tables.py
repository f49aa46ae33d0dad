"""The tables that a leaderboard folds away; Markdown and HTML lay out the same ones.

The columns of an environment's own table are ``pz_bench.scores.COLUMNS``.
"""

from dataclasses import replace

from pz_bench import scores
from pz_bench.anchors import load_sources
from pz_bench.report.content.board import MOST_COLUMNS, Environment, Leaderboard
from pz_bench.report.content.cells import (
    link,
    mean_cell,
    metric_name,
    row_label,
    score_cell,
    unit_name,
    write_share,
)
from pz_bench.report.content.game_tables import (
    other_methods_table,
    published_section,
    sources_table,
)
from pz_bench.report.content.headline import (
    Section,
    headline,
    headline_cell,
    headline_columns,
    turn,
)
from pz_bench.report.content.replication import replication_section
from pz_bench.stats import ENOUGH_SEEDS, Aggregate
from pz_bench.texttable import (
    ABSENT,
    Cell,
    Header,
    Table,
    label,
    mean_text,
    number,
    number_range,
    percent,
    share,
)

_WHY_BOLD = "Bold: the interval excludes 0, and p (Holm) is below 0.05, with enough training seeds"
_PLACE = (Header("Environment"), Header("Algorithm · model"))
_MISSING = Cell(ABSENT, kind="missing")


def aggregates(board: Leaderboard) -> Table:
    """Return the aggregates of complete rows over the suite, if that has a mean in percent."""
    heads = (
        Header("Algorithm · model"),
        Header("Macro mean", "Each family counting once, percent", "score-macro"),
        Header("Task mean", "Each environment counting once, percent", "score-macro"),
        Header("IQM", "Interquartile mean over seeds x environments, percent", "statistics"),
    )
    lines = (
        (
            row_label(row),
            mean_cell(row.macro),
            share(row.task_mean),
            _iqm(row.aggregate),
        )
        for row in board.rows
        if row.aggregate is not None
        and board.has_percent_mean([c.name for c in board.environments])
    )
    return Table(heads, tuple(lines))


def details(board: Leaderboard, environment: Environment) -> Table:
    """Return everything known of each row on one environment."""
    results = board.results(environment)
    columns = [c for c in scores.COLUMNS if any(c.shown(score) for _, score in results)]
    unit = unit_name(environment)
    heads = [
        Header("Algorithm · model"),
        Header(metric_name(environment), "With the 95 % interval", link(environment), unit),
    ]
    for column in columns:
        text = column.header.text.format(turns=environment.turns_name)
        heads.append(replace(column.header, text=text))
    lines = (
        (
            row_label(row),
            score_cell(row, environment),
            *(column.cell(score) if score.episodes else _MISSING for column in columns),
        )
        for row, score in results
    )
    return Table(tuple(heads), tuple(lines))


def comparisons(board: Leaderboard) -> Table:
    """Return the paired differences in points of a hundred; those with random play come last."""
    heads = (
        *_PLACE,
        Header("against"),
        Header("Difference", "Percentage points, paired on shared instances", "statistics"),
        Header("95 % interval", "Percentage points", "statistics"),
        Header("p", "Two-sided, of the t test that gives the interval", "statistics"),
        Header("p (Holm)", "Corrected over the comparisons of its kind", "statistics"),
        Header("P(better)", "Chance that a run beats a run of the other, percent", "statistics"),
        Header("Detectable", "True difference found 4 times in 5, points", "statistics"),
        Header("Instances"),
        Header("Seeds"),
    )
    short = board.short_names
    lines = (
        (
            label(short[comparison.environment]),
            Cell(comparison.row, comparison.row),
            Cell(comparison.against, comparison.against),
            *scores.comparison_cells(comparison, title=_WHY_BOLD, strong=comparison.is_clear),
        )
        for comparison in (*board.comparisons, *board.against_random)
    )
    return Table(heads, tuple(lines))


def settings(board: Leaderboard) -> Table:
    """Return with which seeds, how many episodes and how many turns each column was played."""
    lines = []
    for environment in board.environments:
        results = [score for _, score in board.results(environment)]
        lines.append(
            (
                label(environment.heading),
                Cell(environment.name, environment.name),
                Cell(", ".join(map(str, environment.seeds))),
                Cell(number_range([score.planned for score in results]), kind="value"),
                Cell(number_range([score.max_turns for score in results]), kind="value"),
                Cell("; ".join(environment.data) or ABSENT, "; ".join(environment.data)),
            )
        )
    data = (
        "Files that the tasks came from and the beginning of each one's hash; – where the program "
        "makes all of them"
    )
    heads = map(
        Header, ("Column", "Environment", "Seed numbers", "Episodes a seed", "Turns at most")
    )
    return Table((*heads, Header("Data", data)), tuple(lines))


def row_settings(board: Leaderboard) -> Table:
    """Return each row's settings, with the environments on which it had them."""
    short = board.short_names
    lines = []
    for row in board.rows:
        places: dict[str, list[str]] = {}
        for name, text in row.settings_by_environment:
            places.setdefault(text, []).append(short[name])
        lines += [
            (row_label(row), Cell(", ".join(names), names[0]), Cell(text, text))
            for text, names in places.items()
        ]
    heads = ("Algorithm · model", "Environments", "Settings")
    return Table(tuple(map(Header, heads)), tuple(lines))


def samples(board: Leaderboard) -> Table:
    """Return mean@k and unbiased pass@k of each mathematics set; empty without several seeds."""
    sampled = [
        (environment, row, score)
        for environment in board.environments
        for row, score in board.results(environment)
        if score.pass_at
    ]
    counts = sorted({k for _, _, score in sampled for k, _ in score.pass_at})
    lines = []
    for environment, row, score in sampled:
        shares = dict(score.pass_at)
        mean = f"{percent(score.value or 0.0)} (k = {score.pass_at[-1][0]})"
        lines.append(
            (
                label(environment.heading),
                row_label(row),
                number(mean, score.value),
                *(share(shares.get(k)) for k in counts),
            )
        )
    heads = (
        Header("Test set"),
        Header("Algorithm · model"),
        Header("mean@k", "Mean over k samples of each question, percent"),
        *(Header(f"pass@{k}", "Unbiased, percent") for k in counts),
    )
    return Table(heads, tuple(lines))


def families(board: Leaderboard) -> Table:
    """Return the means over families that have several environments, one column a family."""
    names = board.averaged_families
    titles = {column.family: column.family_title for column in board.environments}
    lines = []
    for row in board.rows:
        means = {mean.family: mean for mean in row.families}
        if means and names:
            lines.append((row_label(row), *(mean_cell(means.get(name)) for name in names)))
    heads = (Header(titles[name], "Mean of its environments", f"score-{name}") for name in names)
    return Table((Header("Algorithm · model"), *heads), tuple(lines))


def published(board: Leaderboard, environment: Environment) -> Table:
    """Return other people's figures on one environment; empty where none are known."""
    figures = [figure for figure in board.published if figure.environment == environment.name]
    success = any(figure.success is not None for figure in figures)
    lines = (
        (
            Cell("published", kind="missing"),
            label(figure.system),
            _published_value(environment, figure.value),
            Cell(figure.printed, figure.printed),
            *([share(figure.success)] if success else []),
            Cell(figure.source, figure.source),
        )
        for figure in figures
    )
    heads = (
        Header("Rank", "Published figures have no rank"),
        Header("System"),
        Header(metric_name(environment), "", link(environment), unit_name(environment)),
        Header("As printed", "In the unit of the source"),
        *([Header("Success", "Percent")] if success else []),
        Header("Source", "", "published"),
    )
    return Table(heads, tuple(lines))


def _published_value(environment: Environment, value: float | None) -> Cell:
    if value is None:
        return share(None, "The source gives its success rate alone")
    return number(write_share(environment, value), value)


def published_sources(board: Leaderboard) -> list[str]:
    """Return a sentence a source: what it is, its protocol, how its figures were checked."""
    used = {figure.source for figure in board.published}
    return [
        "{key}: {source}. Protocol: {protocol}. Checked: {verified}.".format(**source)
        for source in load_sources()
        if source["key"] in used
    ]


def _iqm(aggregate: Aggregate) -> Cell:
    mark, note = ("*", ": provisional") if aggregate.provisional else ("", "")
    text = mean_text(aggregate.iqm, aggregate.low, aggregate.high)
    return Cell(f"{text}{mark}", aggregate.iqm, f"{aggregate.seeds} seeds{note}", "value")


def paper_sections(board: Leaderboard) -> list[Section]:
    """Return the tables that the LaTeX file has after the scores, if they have any line."""
    candidates = (replication_section(board), published_section(board))
    return [section for section in candidates if section.table.rows]


def short_sections(board: Leaderboard) -> list[Section]:
    """Return the tables that the Markdown page folds away, if they have any line."""
    final = tuple(replace(test, curve=None) for test in board.replications)
    candidates = (
        Section("other", "Other scores", _other_scores(board)),
        replication_section(replace(board, replications=final)),
        published_section(board),
        Section("samples", "Mathematics by samples", samples(board)),
    )
    return [section for section in candidates if section.table.rows]


def _other_scores(board: Leaderboard) -> Table:
    """Return a line for each score that no first table shows."""
    shown = set()
    for alone in map(board.select, board.parts) if board.parts else [board]:
        columns = [] if alone._has_standing else headline_columns(alone)
        shown |= {(row.label, column.name) for row in alone.rows for column in columns}
    lines = (
        (
            label(f"{column.heading} ({unit_name(column)})"),
            Cell(row.name),
            headline_cell(board, row, column),
        )
        for column in board.environments
        for row, score in board.results(column)
        if score.value is not None and (row.label, column.name) not in shown
    )
    return Table((*_PLACE, Header("Score")), tuple(lines))


def sections(board: Leaderboard) -> list[Section]:
    """Return the tables over all environments that have any line, in the order of the page."""
    is_provisional = any(row.aggregate and row.aggregate.provisional for row in board.rows)
    provisional = f"*: provisional, from fewer than {ENOUGH_SEEDS} seeds." if is_provisional else ""
    is_cut = len(headline_columns(board)) < len(board.columns) or board.standings
    every = headline(board, board.columns) if is_cut or board.parts else Table((), ())
    if every.rows and len(board.columns) > max(MOST_COLUMNS, len(board.rows)):
        every = turn(every)
    candidates = (
        Section("all", f"All {len(board.columns)} environments", every),
        *paper_sections(board),
        Section("comparisons", "Comparisons", comparisons(board)),
        Section("more-published", "More published scores", other_methods_table(board)),
        Section("sources", "Sources of the published scores", sources_table(board)),
        Section("aggregates", "Over the whole suite", aggregates(board), provisional),
        Section("families", "By family", families(board)),
        Section("samples", "Mathematics by samples", samples(board)),
    )
    return [section for section in candidates if section.table.rows]
