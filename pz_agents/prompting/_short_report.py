"""R3L's report in a form that a model of a million weights can write and follow.

The request continues the episode's own conversation. The report quotes the first wrong command and
names a better one, since such a model can copy a command but cannot count steps. Advice follows the
observation of the turn that is retried. ``pz_agents.pretraining`` teaches these three texts.
"""

from __future__ import annotations

NOTHING_WRONG = "no mistake"
"""The report on an episode that needs no retry."""


def request_report(last_observation: str) -> str:
    """Return the message that ends an episode and asks for a report."""
    return f"{last_observation.strip()}\nReflect."


def write_report(wrong: str, better: str) -> str:
    """Return the report that the command ``wrong`` should have been ``better``."""
    return f"wrong:\n{wrong}\nbetter:\n{better}"


def add_advice(observation: str, command: str) -> str:
    """Return an observation with the advice to answer it with ``command``."""
    return f"{observation.strip()}\nAdvice:\n{command}"
