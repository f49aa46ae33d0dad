"""The columns of the table that each environment has, one for each number of a ``Score``."""

from collections.abc import Callable
from dataclasses import dataclass

from pz_agents.types import STOPPED
from pz_bench.scores.summary import Score
from pz_bench.texttable import (
    ABSENT,
    Cell,
    Header,
    amount,
    number,
    percent,
    share,
)


@dataclass(frozen=True, slots=True)
class Column:
    """A column of the table that each environment has.

    ``{turns}`` in its head is what the environment calls its turns. It is left out where no row has
    ``shown``.
    """

    header: Header
    cell: Callable[[Score], Cell]
    shown: Callable[[Score], bool] = lambda score: True


def _amount(value: Callable[[Score], float | None]) -> Callable[[Score], Cell]:
    """Return what makes the cell of a count or a mean."""
    return lambda score: number(amount(value(score)), value(score))


def dollars(usd: float | None) -> str:
    """Return an amount of dollars; one below a dollar has four decimals."""
    return ABSENT if usd is None else f"${usd:,.{2 if usd >= 1 else 4}f}"


def _billed(title: str, meaning: str, value: Callable[[Score], int | None]) -> Column:
    """Return a column that only tables with an API model have."""
    header = Header(title, f"{meaning}, over all seeds")
    return Column(header, _amount(value), lambda score: value(score) is not None)


def _cut_episodes(score: Score) -> Cell:
    total = sum(part for limit, part in score.truncated if limit != "stopped")
    names = {"stopped": STOPPED}
    parts = ", ".join(
        f"{names.get(limit, limit)} {percent(part)}" for limit, part in score.truncated
    )
    return number(f"{percent(total)} ({parts})" if parts else percent(total), total)


def _improve(score: Score) -> Cell:
    if score.improve is None or score.improve_per_base is None:
        return Cell(ABSENT, None, "No retries", "missing")
    text = f"{percent(score.improve)} ({percent(score.improve_per_base)})"
    return number(text, score.improve)


IMPROVE = Column(
    Header(
        "Improve",
        "Share of retries that bettered the attempt they repeat while training, percent; in "
        "parentheses the share of all base attempts",
    ),
    _improve,
    lambda score: score.improve is not None,
)


COLUMNS = (
    Column(
        Header("Success", "Share of episodes that succeed, percent"),
        lambda score: share(score.success_rate, "Not told"),
    ),
    Column(
        Header("Score", "Mean of the family's own score, of the most there is"),
        lambda s: number(f"{amount(s.score, 2)} of {amount(s.max_score)}", s.score),
        lambda score: not score.by_return,
    ),
    Column(
        Header("Searched", "Share of moves that the search chose, percent"),
        lambda score: share(score.searched, "No search"),
        lambda score: score.searched is not None,
    ),
    Column(
        Header(
            "Best in 100",
            "Highest score within 100 steps of consecutive episodes, mean; the player remembers "
            "nothing of an earlier episode",
        ),
        lambda score: number(amount(score.best, 2), score.best),
        lambda score: score.best is not None,
    ),
    Column(Header("{turns}", "Turns, mean an episode"), _amount(lambda s: s.turns)),
    IMPROVE,
    Column(
        Header("Invalid", "Share of turns whose action was not legal, percent"),
        lambda score: share(score.invalid_share or 0.0),
    ),
    Column(
        Header(
            "Cut replies",
            "Share of the model's replies that were cut at their greatest length, percent",
        ),
        lambda score: share(score.cut_replies, "No model's replies"),
    ),
    Column(
        Header("Cut episodes", "Share of episodes that a limit ended, percent, and which"),
        _cut_episodes,
    ),
    Column(Header("Sampled tokens", "Mean an episode"), _amount(lambda s: s.sampled_tokens)),
    Column(
        Header("Prompt tokens", "Mean an episode, counted once a request"),
        _amount(lambda score: score.prompt_tokens),
    ),
    Column(
        Header("Dollars", "What the API has billed for all seeds, unfinished episodes included"),
        lambda score: number(dollars(score.usd), score.usd),
        lambda score: score.usd is not None,
    ),
    Column(
        Header("Training dollars", "The part of the dollars that the training has cost"),
        lambda score: number(dollars(score.training_usd), score.training_usd),
        lambda score: score.training_usd is not None,
    ),
    _billed("Requests", "Requests to the API", lambda score: score.requests),
    _billed("Cached tokens", "Prompt tokens from the API's cache", lambda s: s.cached_tokens),
    _billed("Reasoning tokens", "Sampled tokens spent on reasoning", lambda s: s.reasoning_tokens),
    Column(
        Header("Failed", "Failed episodes; each counts as 0"),
        lambda score: number(str(score.failures), score.failures),
    ),
    Column(Header("Tasks", "Different tasks played"), _amount(lambda s: s.tasks)),
    Column(Header("Episodes", "Episodes played, over all seeds"), _amount(lambda s: s.episodes)),
    Column(Header("Seeds", "How many seeds"), _amount(lambda s: len(s.seeds))),
)
