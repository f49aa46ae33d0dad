"""The sentences around a leaderboard's first table: its findings above, its footnotes below.

Each footnote stands once, and only under a table that needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from pz_bench import scores
from pz_bench._task_sets import describe_task_set
from pz_bench.report._board import Environment, Lead, Leaderboard
from pz_bench.report._game_tables import comparison_findings, points_notes
from pz_bench.report._headline import NOT_RUN, REFERENCE, TRAINING_DATA_MARK, is_pairwise
from pz_bench.report._names import EARLIER_MARK
from pz_bench.report._ranking import finished, macro_mean
from pz_bench.report.tables import number_range
from pz_bench.scores import Score
from pz_bench.texttable import ABSENT, percent, signed, span

MANY_CUT = 0.05
"""Share of cut replies or episodes from which a table warns."""

_MOST_LEADS = 3
_MOST_NAMES = 4
_REFERENCES = {"random": "random acts at random", "expert": "expert plays the known solution"}


def findings(board: Leaderboard) -> list[str]:
    """Return who leads, by how much and how surely, and what training changed."""
    sentences = [_lead(board, lead) for lead in board.leads[:_MOST_LEADS]]
    if more := [lead.row for lead in board.leads[_MOST_LEADS:]]:
        sentences.append(f"Also first on their environments: {_listed(more, 'rows')}.")
    sentences += _without_rivals(board)
    sentences += comparison_findings(board)
    sentences += filter(None, (_training(board), _below_random(board), _missing(board)))
    return sentences or ["This table has only reference rows, which have no rank."]


def _lead(board: Leaderboard, lead: Lead) -> str:
    place, points = _place(board, lead.environments), "points"
    if board.in_points:
        place, points = f"of the maximum {place}", "percentage points"
    if lead.difference == 0:
        return f"{lead.row} and {lead.against} tie for first with {percent(lead.mean)} % {place}."
    if lead.difference < 0:
        return (
            f"{lead.row} ranks first with the fewest losses, but is "
            f"{percent(-lead.difference)} {points} behind {lead.against} {place}."
        )
    if lead.low is None and board.in_points:
        cause = (
            "One seed gives" if lead.seeds == 1 else "All seeds had the same result, so there is"
        )
        sureness = f"{cause} no interval."
    elif lead.low is None:
        sureness = "No episode had another result, so there is no interval."
    else:
        verdict = "The lead is clear" if lead.low > 0 else "The lead could be chance"
        if lead.seeds == 1 and lead.low > 0:
            verdict += ", but from one seed"
        sureness = f"{verdict} (95 % interval {span(lead.low, lead.high)})."
    margin = percent(lead.difference) if lead.difference >= 0.0005 else "less than 0.1"
    return (
        f"{lead.row} leads with {percent(lead.mean)} % {place}, "
        f"{margin} {points} ahead of {lead.against}. {sureness}"
    )


def _without_rivals(board: Leaderboard) -> list[str]:
    """Return the result of each ranked row that shares no environment with another."""
    alone = [row for row in board.rows if row.rank is not None and not row.rivals]
    sentences = []
    for row in alone[:_MOST_LEADS]:
        columns = [column for column in board.environments if column.name in finished(row)]
        if (mean := macro_mean(row, columns)) is not None:
            place = _place(board, [column.name for column in columns])
            sentences.append(
                f"{row.label} has {percent(mean.mean)} % {place}. "
                "No other ranked row played these tasks."
            )
    return sentences


def _place(board: Leaderboard, environments: Sequence[str]) -> str:
    names = _listed([board.short_names[name] for name in environments], "environments")
    return f"on {names}" if len(environments) == 1 else f"on average over {names}"


def _training(board: Leaderboard) -> str:
    trained = [comparison for comparison in board.comparisons if comparison.kind == "trained"]
    said = {(lead.row, lead.against, lead.environments) for lead in board.leads[:_MOST_LEADS]}
    if all((c.row, c.against, (c.environment,)) in said for c in trained):
        return ""
    gains = [c for c in trained if c.stands_out and c.difference > 0]
    losses = sum(c.stands_out and c.difference < 0 for c in trained)
    best = max(gains or trained, key=lambda comparison: comparison.difference)
    change = (
        f"{best.row} on {board.short_names[best.environment]}, {signed(best.difference)} points "
        f"against {best.against}"
    )
    if best.low is not None:
        change += f" (95 % interval {span(best.low, best.high)})"
    if len(trained) == 1:
        verdict = "helped" if gains else "lowered the score" if losses else "made no clear change"
        return f"Training {verdict}: {change}."
    lowered = f" and lowered the score in {losses}" if losses else ""
    return (
        f"Training clearly helped in {len(gains)} of {len(trained)} comparisons with the starting "
        f"model{lowered}. {'Largest gain' if gains else 'Best case'}: {change}."
    )


def _below_random(board: Leaderboard) -> str:
    names = []
    for column in board.environments:
        ranked = [(row, s.value or 0.0) for row, s in board.results(column) if s.status == "ranked"]
        floor = [v for row, v in ranked if row.algorithm == "random" and not row.earlier_tasks]
        values = [value for row, value in ranked if row.competes]
        if floor and values and max(values) <= floor[0]:
            names.append(column.short)
    return f"No ranked row beats random on {_listed(names, 'environments')}." if names else ""


def _missing(board: Leaderboard) -> str:
    statuses = [score.status for row in board.rows for score in row.scores]
    statuses += ["not_run" for row in board.rows for _ in row.unselected]
    parts = [
        f"{statuses.count(status)} {words}"
        for status, words in (("not_run", "not run"), ("unranked", "not ranked"))
        if status in statuses
    ]
    return f"Of {len(statuses)} planned scores: {' and '.join(parts)}." if parts else ""


def notes(board: Leaderboard, columns: Sequence[Environment]) -> list[str]:
    """Return the footnotes of a first table that shows ``columns``."""
    sentences = []
    if len(columns) < len(board.columns):
        sentences.append(
            f"Shown: the {len(columns)} of {len(board.columns)} environments that most rows "
            "played. Ranks use all of them; the full table is below."
        )
    sentences.append(" ".join(_legend(board, columns)))
    sentences += points_notes(board)
    if is_pairwise(board):
        sentences.append(
            "Rows played different environments. Each pair is compared on those it shares, so "
            "several rows can have the same rank."
        )
    marked = {row.earlier_tasks for row in board.rows}
    sentences += [
        f"{EARLIER_MARK}: {describe_task_set(name)}. Never ranked against the other rows."
        if name in marked
        else f"This table has cells {describe_task_set(name)}. New cells are not comparable."
        for name in board.task_sets
    ]
    sentences += [f"{column.short}: {column.stand_in}" for column in columns if column.stand_in]
    if choosing := [column.short for column in columns if column.choose]:
        sentences.append(
            f"{', '.join(choosing)}: language models chose among the admissible commands."
        )
    if any(row.tiny for row in board.rows):
        sentences.append(f"{scores.TINY_LABEL}.")
    sentences += filter(None, (" ".join(_sample_sizes(board)), *warnings(board)))
    return sentences


def _legend(board: Leaderboard, columns: Sequence[Environment]) -> Iterator[str]:
    """Yield what the signs in the table mean."""
    places = [(row, column.name) for row in board.rows for column in columns]
    shown = [score for row, name in places if (score := row.score(name)) is not None]
    absent = [name in row.unselected for row, name in places if row.score(name) is None]
    unit = "Game points" if board.in_points else "Percent"
    yield f"{unit} ± the larger side of the 95 % interval."
    if bare := [s for s in shown if s.value is not None and s.low == s.high]:
        single = [score.episodes for score in bare if score.low is None]
        causes = [f"every {'seed' if board.in_points else 'episode'} had the same result"]
        causes += ["there was only one"] if 1 in single else []
        causes += ["one training seed played one game"] if max(single, default=0) > 1 else []
        yield f"No ±: {', or '.join(causes)}."
    if any(score.failures for score in shown):
        yield "A failed episode counts as 0."
    if kinds := sorted({_REFERENCES[row.algorithm] for row in board.rows if row.anchor}):
        yield f"{REFERENCE}: a reference without a rank ({', '.join(kinds)})."
    if any(score.on_training_data for score in shown) and not board.in_points:
        yield f"{TRAINING_DATA_MARK}: scored on training data (the same game or tasks)."
    if not all(absent):
        yield f"{ABSENT}: not in the matrix."
    if any(absent) or any(score.status == "not_run" for score in shown):
        yield f"{NOT_RUN}: in the matrix, and not measured."
    in_parentheses = [score for score in shown if score.status == "unranked"]
    in_parentheses += [score for row in board.rows if row.too_few for score in row.scores]
    if any(score.value is not None for score in in_parentheses):
        yield "In parentheses: not ranked; the reason is below."


def _sample_sizes(board: Leaderboard) -> Iterator[str]:
    """Yield on how many tasks and seeds the numbers stand, and where turn limits differ."""
    if not board.in_points and (tasks := _by_environment(board, lambda score: score.tasks)):
        yield f"Different tasks played: {tasks}."
    if seeds := [len(score.seeds) for row in board.rows for score in row.scores if score.seeds]:
        yield f"Seeds: {number_range(seeds)}."
    uneven = [
        column.short
        for column in board.environments
        if len({score.max_turns for _, score in board.results(column) if score.episodes}) > 1
    ]
    if uneven:
        yield f"Rows had different turn limits on {_listed(uneven, 'environments')}."


def _by_environment(board: Leaderboard, count: Callable[[Score], int]) -> str:
    """Return each count with the environments that have it."""
    names: dict[str, list[str]] = {}
    for column in board.environments:
        if counts := [count(score) for _, score in board.results(column) if count(score)]:
            names.setdefault(number_range(counts), []).append(column.short)
    return "; ".join(f"{text} ({_listed(group, 'environments')})" for text, group in names.items())


def warnings(board: Leaderboard) -> list[str]:
    """Return one sentence for each limit that has decided scores, with the rows that met it."""
    limits: tuple[tuple[str, Callable[[Score], float]], ...] = (
        ("replies that reached max_new_tokens", lambda score: score.cut_replies or 0.0),
        ("episodes that reached max_tokens", lambda score: dict(score.truncated).get("tokens", 0)),
        ("episodes that reached max_seconds", lambda score: dict(score.truncated).get("time", 0)),
    )
    short = board.short_names
    sentences = []
    for words, share in limits:
        parts = []
        for row in board.rows:
            if cut := [score for score in row.scores if share(score) >= MANY_CUT]:
                low, high = (percent(pick(map(share, cut))) for pick in (min, max))
                names = _listed([short[score.environment] for score in cut], "environments")
                parts.append(
                    f"{row.label}, {low if low == high else f'{low} to {high}'} % on {names}"
                )
        if parts:
            more = len(parts) - _MOST_NAMES
            tail = f"; {more} more in the tables of the environments" if more > 0 else ""
            sentences.append(f"Cut short, {words}: {'; '.join(parts[:_MOST_NAMES])}{tail}.")
    return sentences


def curves_caption(board: Leaderboard) -> str:
    """Return how to read the learning curves."""
    if board.held_out_curves:
        return (
            "Lines: evaluation episodes during training, without exploration, as a mean over "
            "seeds. Dots: the scores in the table. Bands: from the lowest to the highest seed."
        )
    sentences = ["Lines: training episodes, smoothed."]
    if any(curve.seeds > 1 for curve in board.curves):
        sentences.append("Bands: from the lowest to the highest seed.")
    if any(curve.evaluations for curve in board.curves):
        sentences.append("Diamonds: evaluations, on held-out tasks where the environment has any.")
    if any(curve.turn_limit for curve in board.curves):
        sentences.append("Where training had fewer turns, a line can lie far below its diamond.")
    return " ".join(sentences)


def _listed(names: Sequence[str], plural: str) -> str:
    """Return "a, b and c", or the number of the names where they are many."""
    if len(names) > _MOST_NAMES:
        return f"{len(names)} {plural}"
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
