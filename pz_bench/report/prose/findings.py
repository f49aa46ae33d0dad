"""The sentences that open a leaderboard: its written answer, or else what the results say."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from pz_agents.rollout.doubts import describe_doubts
from pz_bench.report.content.board import Lead, Leaderboard, Row
from pz_bench.report.content.cells import points_text, write_gap, write_share
from pz_bench.report.content.means import finished, is_random, macro_mean
from pz_bench.report.content.pairs import PLAYED_DIFFERENTLY, UnequalStart
from pz_bench.report.content.ranking import find_lacking, is_of_models_only
from pz_bench.report.prose.lists import listed, name_places
from pz_bench.report.prose.sample_size import count_rank_tests, describe_shortage, find_shortage
from pz_bench.report.prose.standings import describe_places
from pz_bench.scores import FEWEST_SEEDS, Comparison, Score
from pz_bench.scores.comparisons import OTHER_CODE_MARK
from pz_bench.texttable import count, percent

_MOST_SENTENCES = 3
_MOST_LEADS = 2
_MOST_RESULTS = 3


def opening(board: Leaderboard) -> list[str]:
    """Return what stands between the question and the first table; three sentences with it."""
    if board.standings and (places := list(describe_places(board.standings))):
        return [*filter(None, [board.answer]), *places]
    if board.answer:
        return [board.answer]
    last = [seeds_note(board)] if is_of_models_only(board.rows) else []
    return [*findings(board)[: _MOST_SENTENCES - bool(board.question) - len(last)], *last]


def further_findings(board: Leaderboard) -> list[str]:
    """Return the findings that the opening has no room for."""
    if board._has_standing:  # the other findings are about the macro mean
        return list(filter(None, [missing(board)]))
    said = opening(board)
    if board.parts and board.answer:  # each table has its own ranks
        said += _list_leads(board)
    return [sentence for sentence in findings(board) if sentence not in said]


def findings(board: Leaderboard) -> list[str]:
    """Return who leads, what training changed and what is missing, the most important first."""
    leads = _list_leads(board) or _without_rivals(board)
    sentences = (
        *leads[:1],
        *_own_algorithms(board),
        *unequal_starts(board),
        _training(board),
        *leads[1:],
        _against_random(board),
        _below_random(board),
        missing(board),
    )
    otherwise = "This table has only rows without a rank." if board.rows else "This table is empty."
    return list(filter(None, sentences)) or [otherwise]


def seeds_note(board: Leaderboard) -> str:
    """Return how many training seeds to add; empty where every score has enough."""
    needs = {score.seeds_needed for row in board.rows for score in finished(row).values()} - {0}
    if not needs:
        return ""
    add = f"add {count(max(needs), 'seed')}"
    if is_of_models_only(board.rows):
        return f"This holds for these trained models only: {add} to compare algorithms."
    return f"A score of under {FEWEST_SEEDS} training seeds is in no rank or verdict; {add}."


def _list_leads(board: Leaderboard) -> list[str]:
    among = "Among ranked rows, " if find_lacking(board.rows) else ""
    return [among + _lead(board, lead) for lead in board.leads[:_MOST_LEADS]]


def _lead(board: Leaderboard, lead: Lead) -> str:
    names = board.row_names
    row = next(row for row in board.rows if row.label == lead.row)
    result = _result(board, row, lead.mean, lead.environments)
    others = [other for other in board.rows if other.label in (row.ties or [lead.against])]
    tail = _higher_control(board, lead) + _doubts(board, [row, *others], lead.environments)
    if row.ties and not lead.difference:
        tied = listed([names[label] for label in (row.label, *row.ties)], "rows")
        return f"{tied} tie for first place; {row.name} has {result}{tail}."
    if row.ties:
        rivals = listed([names[label] for label in row.ties], "rows")
        if lead.low is None and lead.seeds == 1:
            return f"{row.name} has {result}, more than {rivals}; one seed gives no test{tail}."
        shortage = describe_shortage(
            find_shortage(board, row.label, rival, lead.environments, count_rank_tests(row))
            for rival in row.ties
        )
        reason = f" ({shortage})" if shortage else ""
        return f"{row.name} has {result}, not clearly more than {rivals}{reason}{tail}."
    if lead.environments[1:] and not board.has_percent_mean(lead.environments):
        return f"{row.name} leads with {result}, ahead of {names[lead.against]}{tail}."
    margin = _margin(board, lead, lead.environments)
    return f"{row.name} leads with {result}, {margin} over {names[lead.against]}{tail}."


def _margin(board: Leaderboard, gap: Lead | Comparison, names: Sequence[str]) -> str:
    """Return a difference with its interval; in one column, in that column's unit."""
    columns = [board.column(name) for name in names]
    column, unit = columns[0], " points"
    if columns[1:]:
        unit = " percentage points" if any(column.max_points for column in columns) else unit
        column = replace(column, returns=None, max_points=None)
    shares = (share for share in (gap.difference, gap.low, gap.high) if share is not None)
    text, *ends = (write_gap(column, share) for share in shares)
    interval = f" [{', '.join(ends)}]" if ends else ""
    return text + unit * (not column.returns) + interval + OTHER_CODE_MARK * (not gap.same_code)


def _higher_control(board: Leaderboard, lead: Lead) -> str:
    """Return a clause if a control or random play scores as high as the leader."""
    columns = [column for column in board.environments if column.name in lead.environments]
    higher = [
        other.name
        for other in board.rows
        if (other.control and not other.earlier_tasks) or is_random(other)
        if (mean := macro_mean(other, columns)) and mean.mean >= lead.mean
    ]
    return f", but no more than {listed(higher, 'controls')}" if higher else ""


def _result(board: Leaderboard, row: Row, mean: float, environments: Sequence[str]) -> str:
    """Return a row's mean and where it has it; in one game the points that the table shows.

    Where a column shows returns, there is no mean in percent, and each result stands alone.
    """
    if environments[1:] and not board.has_percent_mean(environments):
        values = {name: finished(row)[name].value or 0.0 for name in environments}
        results = [_result(board, row, value, [name]) for name, value in values.items()]
        return listed(results, "results that have no common unit", _MOST_RESULTS)
    names = listed([board.short_names[name] for name in environments], "environments", 2)
    columns = [board.column(name) for name in environments]
    of_points = " of the maximum" * any(column.family == "jericho" for column in columns)
    if columns[1:]:
        return f"{percent(mean)} %{of_points} over {names}"
    if columns[0].returns:
        return f"a return of {write_share(columns[0], mean)} on {names}"
    if columns[0].max_points:
        return f"{points_text(finished(row)[environments[0]].score or 0.0)} game points on {names}"
    return f"{percent(mean)} %{of_points} on {names}"


def _without_rivals(board: Leaderboard) -> list[str]:
    """Return the result of ranked rows where no two share an environment."""
    sentences = []
    for row in [row for row in board.rows if row.rank is not None][:_MOST_LEADS]:
        columns = [column for column in board.environments if column.name in finished(row)]
        if (mean := macro_mean(row, columns)) is not None:
            names = [column.name for column in columns]
            result = _result(board, row, mean.mean, names)
            sentences.append(f"{row.name} has {result}{_doubts(board, [row], names)}.")
    return sentences


def _doubts(board: Leaderboard, rows: Sequence[Row], environments: Sequence[str]) -> str:
    """Return a clause with the first doubt about each of these rows; empty without any."""
    doubts = []
    for row in rows:
        doubted = [s for s in _doubted(row) if s.environment in environments]
        for score in doubted[:1]:
            who = [f"for {row.name}"] * (len(rows) > 1)
            where = [f"on {board.short_names[score.environment]}"] * (len(environments) > 1)
            doubts.append(", ".join(filter(None, (" ".join(who + where), score.doubts[0]))))
    return describe_doubts(doubts)


def _doubted(row: Row) -> list[Score]:
    """Return the scores that may not measure a row's model; nobody takes `tiny` for a model."""
    return [] if row.tiny else [score for score in row.scores if score.doubts]


def list_doubted(board: Leaderboard) -> Iterator[str]:
    """Yield a sentence for each row with scores that may not measure its model."""
    # The first table skips no rank after a tie. Standings and titled tables have their own.
    has_ranks = not (board.standings or board.parts)
    ranks = sorted({row.rank for row in board.rows if row.rank and has_ranks})
    for row in board.rows:
        if doubted := _doubted(row):
            names = [board.short_names[score.environment] for score in doubted]
            place = f"rank {1 + ranks.index(row.rank)}" if row.rank and ranks else "a score"
            where = f" on {names[0]}" * (len(row.scores) > 1)
            more = f" Alike on {listed(names[1:], 'environments')}." if names[1:] else ""
            doubts = describe_doubts([doubt + where for doubt in doubted[0].doubts])
            yield f"{row.name} has {place}{doubts}.{more}"


def _deciding(board: Leaderboard, comparisons: Sequence[Comparison]) -> list[Comparison]:
    """Return the comparisons with enough training seeds; all, if the page speaks of models."""
    models_only = is_of_models_only(board.rows)
    return [pair for pair in comparisons if models_only or not pair.seeds_needed]


def _describe(board: Leaderboard, pair: Comparison) -> str:
    """Return the sentence of a single comparison; empty if the lead's sentence says the same."""
    rows, names = {pair.row, pair.against}, board.row_names
    for lead in board.leads[:1]:
        if {lead.row, lead.against} == rows and lead.environments == (pair.environment,):
            return ""
    verdict = "not clearly different from"
    if pair.is_ahead or pair.stands_out:
        verdict = "clearly ahead of" if pair.difference > 0 else "clearly behind"
    place = board.short_names[pair.environment]
    margin = _margin(board, pair, [pair.environment])
    return f"{names[pair.row]} is {verdict} {names[pair.against]} on {place}: {margin}."


def _tally(pairs: Sequence[Comparison], others: str) -> str:
    behind = sum(pair.stands_out and pair.difference < 0 for pair in pairs)
    return (
        f"clearly ahead of {others} in {sum(pair.is_ahead for pair in pairs)} of {len(pairs)} "
        f"comparisons{f', and clearly behind in {behind}' if behind else ''}"
    )


def _training(board: Leaderboard) -> str:
    """Return how the learners stand to their best baseline."""
    shuffled = {row.label for row in board.rows if row.algorithm.endswith("-shuffled")}
    starts = [pair for pair in board.comparisons if pair.kind == "trained"]
    baselines: dict[tuple[str, str], list[Comparison]] = {
        (pair.row, pair.environment): [] for pair in starts
    }
    others = [pair for pair in board.comparisons if pair.against in shuffled]
    for pair in _deciding(board, [*starts, *others, *board.against_random]):
        baselines.get((pair.row, pair.environment), []).append(pair)
    pairs = [min(alike, key=lambda pair: pair.difference) for alike in baselines.values() if alike]
    if len(pairs) < 2:
        return _describe(board, pairs[0]) if pairs else ""
    words = "the best of their start, random play and shuffled rewards"
    if all(pair.kind == "trained" for alike in baselines.values() for pair in alike):
        words = "their starting model"
    return f"The trained models are {_tally(pairs, words)}."


def unequal_starts(board: Leaderboard) -> list[str]:
    """Return where the table cannot tell what training changed; a warning has the remedy."""
    remarks = (remark for remark in board.warnings if isinstance(remark, UnequalStart))
    if not (places := [place for remark in remarks for place in remark.places]):
        return []
    return [
        f"No gain is credited to training for {name_places(board, places)}: {PLAYED_DIFFERENTLY}."
    ]


def _own_algorithms(board: Leaderboard) -> Iterator[str]:
    """Yield how each of the user's algorithms stands against the built-in learners."""
    own = _deciding(board, [pair for pair in board.comparisons if pair.kind == "own"])
    for row in board.rows:
        pairs = [pair for pair in own if pair.row == row.label]
        if len(pairs) == 1:
            yield _describe(board, pairs[0])
        elif pairs:
            yield f"{row.name} is {_tally(pairs, 'a built-in learner')}."


def _against_random(board: Leaderboard) -> str:
    """Return where nobody is clearly ahead of random play."""
    tested = [pair for pair in board.against_random if pair.is_tested]
    beaten = {pair.environment for pair in tested if pair.is_ahead}
    open_pairs = [pair for pair in tested if pair.environment not in beaten]
    if not open_pairs:
        return ""
    names = list(dict.fromkeys(board.short_names[pair.environment] for pair in open_pairs))
    learners = {row.label for row in board.rows if row.learns}
    who = "trained model" if any(pair.row in learners for pair in open_pairs) else "ranked row"
    where = listed(names, "environments")
    shortage = describe_shortage(
        find_shortage(board, pair.row, pair.against, [pair.environment], len(tested))
        for pair in open_pairs
        if pair.difference > 0
    )
    reason = f" ({shortage})" if shortage else ""
    return f"No {who} is clearly ahead of random play on {where}{reason}."


def _below_random(board: Leaderboard) -> str:
    """Return where a learner is clearly behind random play."""
    learners = [row.label for row in board.rows if row.learns]
    behind = [pair for pair in _deciding(board, board.against_random) if pair.is_behind]
    places = [(row, pair.environment) for row in learners for pair in behind if pair.row == row]
    return f"Below random play: {name_places(board, places)}." if places else ""


def missing(board: Leaderboard) -> str:
    """Return how many planned scores are not run or not ranked; empty if none."""
    statuses = [score.status for row in board.rows for score in row.scores]
    statuses += ["not_run" for row in board.rows for _ in row.unselected]
    parts = [
        f"{statuses.count(status)} {words}"
        for status, words in (("not_run", "not run"), ("unranked", "not ranked"))
        if status in statuses
    ]
    return f"Of {len(statuses)} planned scores: {' and '.join(parts)}." if parts else ""
