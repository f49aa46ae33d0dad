"""Learns how likely a command is to find something new in a place where it was not tried yet."""

from __future__ import annotations

import itertools
import math
from collections import Counter, defaultdict

from pz_agents.unizero.frontier.places import Outcomes
from pz_agents.unizero.frontier.states import State, is_dark

PROMISING = 0.1
"""From this chance on, a command is worth a return or a longer episode."""

_WIDER_TRIES = 2.0
"""What is known of the wider kind counts as so many tries of a kind."""
_ADVISED_FINDS = 4.0
"""What the language model expects counts as so many finds."""


def kinds_of(command: str, state: State) -> tuple[str, ...]:
    """Return a command's verb, its form with any held thing, and itself; others in the dark."""
    words = command.split(" ")
    form = " ".join("*" if word in state.held else word for word in words)
    light = "dark" if is_dark(state.place) else "lit"
    return f"{light} {words[0]}", f"{light}: {form}", f"{light}: {form}: {command}"


class Promise:
    """Counts first tries and their finds, by kind of command and by the language model's advice.

    Args:
        prior_power: the advice to this power is the factor on a chance at first. The factor then
            follows what the commands with like advice have found, so bad advice does little harm.
    """

    def __init__(self, prior_power: float) -> None:
        self._power = prior_power
        self._tried: Counter[str] = Counter()
        self._found: Counter[str] = Counter()
        self._expected: dict[int, float] = defaultdict(float)
        self._advised: Counter[int] = Counter()

    def __call__(self, outcomes: Outcomes) -> float:
        """Return the chance of a find."""
        chance = self._by_kinds(outcomes.kinds)
        if outcomes.advice is None:
            return chance
        grade = _grade(outcomes.advice)
        found = self._advised[grade] + _ADVISED_FINDS * math.exp(grade * self._power)
        return min(chance * found / (self._expected[grade] + _ADVISED_FINDS), 1.0)

    def count(self, outcomes: Outcomes, *, found: bool) -> None:
        """Record a command's first try in its place."""
        if outcomes.advice is not None:
            self._expected[_grade(outcomes.advice)] += self._by_kinds(outcomes.kinds)
            self._advised[_grade(outcomes.advice)] += found
        for kind in outcomes.kinds:
            self._tried[kind] += 1
            self._found[kind] += found

    def _by_kinds(self, kinds: tuple[str, ...]) -> float:
        chance = 0.5
        for kind, narrower in itertools.zip_longest(kinds, kinds[1:], fillvalue=""):
            found = self._found[kind] - self._found[narrower]
            tried = self._tried[kind] - self._tried[narrower]
            chance = (found + _WIDER_TRIES * chance) / (tried + _WIDER_TRIES)
        return chance


def _grade(advice: float) -> int:
    """Return the rounded logarithm of an advice, from -3 to 2."""
    return round(math.log(min(max(advice, 0.05), 7.0)))
