"""The sentences that open a leaderboard: its written answer, or else what the results say."""

from dataclasses import replace

from pz_bench.report.content.board import Lead, Leaderboard
from pz_bench.report.content.cells import write_gap
from pz_bench.report.content.means import is_random, macro_mean
from pz_bench.report.content.ranking import find_lacking
from pz_bench.report.prose.lists import listed
from pz_bench.report.prose.standings import describe_places
from pz_bench.scores.comparisons import OTHER_CODE_MARK

_MOST_LEADS = 2


def opening(board: Leaderboard) -> list[str]:
    """Return what stands between the question and the first table."""
    if board.standings and (places := list(describe_places(board.standings))):
        return [*filter(None, [board.answer]), *places]
    return [board.answer] if board.answer else findings(board)


def further_findings(board: Leaderboard) -> list[str]:
    """Return the findings that a written answer must not hide."""
    return _against_random(board) if board.answer and not board._has_standing else []


def findings(board: Leaderboard) -> list[str]:
    """Return what the ranks do not show: how large a lead is, and where random play is as good."""
    among = "Among ranked rows, " if find_lacking(board.rows) else ""
    leads = (among + _lead(board, lead) for lead in board.leads[:_MOST_LEADS])
    return [*leads, *_against_random(board)]


def _lead(board: Leaderboard, lead: Lead) -> str:
    names = board.row_names
    row = next(row for row in board.rows if row.label == lead.row)
    place = listed([board.short_names[name] for name in lead.environments], "environments", 2)
    tail = _higher_control(board, lead)
    if row.ties:
        rivals = listed([names[label] for label in row.ties], "rows")
        if lead.low is None and lead.seeds == 1 and lead.difference:
            return f"{row.name} has more than {rivals} on {place}{tail}; one seed gives no test."
        return f"{row.name} is not clearly ahead of {rivals} on {place}{tail}."
    return f"{row.name} leads {names[lead.against]} on {place}{_margin(board, lead)}{tail}."


def _margin(board: Leaderboard, lead: Lead) -> str:
    """Return a clause with the lead and its interval; empty if its columns have no common unit."""
    columns = [board.column(name) for name in lead.environments]
    column, unit = columns[0], " points"
    if columns[1:]:
        if not board.has_percent_mean(lead.environments):
            return ""
        unit = " percentage points" if any(column.max_points for column in columns) else unit
        column = replace(column, max_points=None)
    shares = (share for share in (lead.difference, lead.low, lead.high) if share is not None)
    text, *ends = (write_gap(column, share) for share in shares)
    interval = f" [{', '.join(ends)}]" if ends else ""
    mark = OTHER_CODE_MARK * (not lead.same_code)
    return f" by {text}{unit * (not column.returns)}{interval}{mark}"


def _higher_control(board: Leaderboard, lead: Lead) -> str:
    """Return a clause if a control or random play scores as high as the leader."""
    columns = [column for column in board.environments if column.name in lead.environments]
    higher = [
        other.name
        for other in board.rows
        if (other.control and not other.earlier_tasks) or is_random(other)
        if (mean := macro_mean(other, columns)) and mean.mean >= lead.mean
    ]
    return f", and scores no more than {listed(higher, 'controls')}" if higher else ""


def _against_random(board: Leaderboard) -> list[str]:
    """Return a sentence on where nobody is clearly ahead of random play, if there is any place."""
    tested = [pair for pair in board.against_random if pair.is_tested]
    beaten = {pair.environment for pair in tested if pair.is_ahead}
    open_pairs = [pair for pair in tested if pair.environment not in beaten]
    if not open_pairs:
        return []
    names = list(dict.fromkeys(board.short_names[pair.environment] for pair in open_pairs))
    learners = {row.label for row in board.rows if row.learns}
    who = "trained model" if any(pair.row in learners for pair in open_pairs) else "ranked row"
    return [f"No {who} is clearly ahead of random play on {listed(names, 'environments')}."]
