"""R3L's report in a form that a model of a million weights can write and follow.

The request continues the episode's own conversation. The report quotes the first wrong command and
names a better one, since such a model can copy a command but cannot count steps. To blame a later
use of a command, it also quotes the commands before that use. Advice follows the observation of the
turn that is retried. ``pz_agents.pretraining`` teaches these three texts.
"""

from collections.abc import Sequence

NOTHING_WRONG = "no mistake"
"""The report on an episode that needs no retry."""

AFTER = "\nafter:\n"
"""Stands between a quoted command and the one that was played before it."""


def request_report(last_observation: str, reward: float | None = None) -> str:
    """Return the message that ends an episode and asks for a report; ``reward`` is its return."""
    told = "" if reward is None else f"\nReward: {reward:.3g}"
    return f"{last_observation.strip()}{told}\nReflect."


def write_report(wrong: str, better: str) -> str:
    """Return the report that the command ``wrong`` should have been ``better``."""
    return f"wrong:\n{wrong}\nbetter:\n{better}"


def quote_turn(played: Sequence[str], turn: int) -> str:
    """Return the command of ``turn``, with as many before it as ``find_turn`` needs to find it."""
    backwards = played[turn::-1]
    quotes = (backwards[:length] for length in range(1, turn + 2))
    return AFTER.join(next(quote for quote in quotes if find_turn(played, quote) == turn))


def find_turn(played: Sequence[str], quote: Sequence[str]) -> int | None:
    """Return the first turn that played ``quote[0]`` after ``quote[1]`` and so on, or None."""
    turns = range(len(played))
    return next((turn for turn in turns if [*played[turn::-1][: len(quote)]] == [*quote]), None)


def add_advice(observation: str, command: str) -> str:
    """Return an observation with the advice to answer it with ``command``."""
    return f"{observation.strip()}\nAdvice:\n{command}"
