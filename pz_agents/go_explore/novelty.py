"""Estimates what a command does in a place where it is untried: find something new, or kill.

Both chances are learned from first tries elsewhere, with hierarchical shrinkage. A command belongs
to three nested groups: its verb, its form with any known thing, and its text. With ``k`` events in
``n`` tries of a group, and the estimate ``p`` of the group around it, the group's estimate is
``(k + 2 p) / (n + 2)``.
"""

import itertools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Container

from pz_agents.go_explore.places import Outcomes
from pz_agents.go_explore.states import State, is_dark

NOVEL = 0.1
"""From this novelty on, a command justifies a return or a longer episode."""

_PSEUDO_TRIES = 2.0
"""Pseudo-count of the parent group's rate."""
_PSEUDO_FINDS = 4.0
"""Pseudo-count of the finds that the language model expects."""
_FIRST_NOVELTY = 0.5

_OPPOSITES = (
    *(("north", "south"), ("east", "west"), ("up", "down"), ("in", "out")),
    *(("northeast", "southwest"), ("northwest", "southeast"), ("ne", "sw"), ("nw", "se")),
)
WAYS_BACK = {
    prefix + there: prefix + back
    for pair in _OPPOSITES
    for there, back in (pair, pair[::-1])
    for prefix in ("", "go ")
}
_RIDDING = re.compile(r"(drop|discard|put|insert|throw|close|exting\w*|(turn|switch) off)\b")


def gets_rid(command: str) -> bool:
    """Return whether a command gives up a thing, closes it or turns it off."""
    return _RIDDING.match(command) is not None


def kinds_of(command: str, state: State, things: Container[str]) -> tuple[str, ...]:
    """Return a command's groups, widest first. In the dark they are other groups.

    ``things`` are the words of all that was ever held. Moving these about seldom finds anything, so
    a verb has one group for them and another for the rest.
    """
    verb, *words = ("*" if word in things else word for word in command.split(" "))
    light = "dark" if is_dark(state.place) else "lit"
    form = " ".join([verb, *words])
    is_known = words[-1:] == ["*"]
    return f"{light} {verb} {is_known}", f"{light}: {form}", f"{light}: {form}: {command}"


class Novelty:
    """Counts first tries, their finds and their deaths, by group and by a language model's advice.

    Args:
        prior_power: the advice to this power is the factor on a novelty at first. The factor then
            follows what commands with similar advice have found, so bad advice does little harm.
        undo_weight: the factor on the novelty of a command that undoes something.
        death_weight: how much the deaths of similar commands count against an untried one. Below 1,
            it stays ahead of a command that has killed here.
    """

    def __init__(
        self, prior_power: float, undo_weight: float = 1.0, death_weight: float = 0.5
    ) -> None:
        self._power, self._undo_weight, self._death_weight = prior_power, undo_weight, death_weight
        self._tries: Counter[str] = Counter()
        self._finds: Counter[str] = Counter()
        self._deaths: Counter[str] = Counter()
        self._expected: dict[int, float] = defaultdict(float)
        self._advised: Counter[int] = Counter()
        self._estimates: dict[tuple[str, ...], tuple[float, float]] = {}

    def __call__(self, outcomes: Outcomes) -> float:
        """Return the chance of a find."""
        chance = self._estimate(outcomes.kinds)[0] * (self._undo_weight if outcomes.undoes else 1)
        if outcomes.advice is None:
            return chance
        grade = _grade(outcomes.advice)
        finds = self._advised[grade] + _PSEUDO_FINDS * math.exp(grade * self._power)
        return min(chance * finds / (self._expected[grade] + _PSEUDO_FINDS), 1.0)

    def safety(self, outcomes: Outcomes) -> float:
        """Return a factor for a command's danger: by its own tries here, else by its groups."""
        if outcomes.tries:
            return outcomes.safety
        return 1 - self._estimate(outcomes.kinds)[1] * self._death_weight

    def count(self, outcomes: Outcomes, *, found: bool, died: bool) -> None:
        """Record a command's first try in its place."""
        if outcomes.advice is not None:
            self._expected[_grade(outcomes.advice)] += self._estimate(outcomes.kinds)[0]
            self._advised[_grade(outcomes.advice)] += found
        for kind in outcomes.kinds:
            self._tries[kind] += 1
            self._finds[kind] += found
            self._deaths[kind] += died
        self._estimates.clear()

    def _estimate(self, kinds: tuple[str, ...]) -> tuple[float, float]:
        """Return the chances of a find and of a death."""
        if kinds not in self._estimates:
            finds = self._rate(kinds, self._finds, _FIRST_NOVELTY)
            self._estimates[kinds] = finds, self._rate(kinds, self._deaths, 0.0)
        return self._estimates[kinds]

    def _rate(self, kinds: tuple[str, ...], events: Counter[str], rate: float) -> float:
        # A try counts once, in the narrowest group that it shares with the command.
        for kind, narrower in itertools.zip_longest(kinds, kinds[1:], fillvalue=""):
            tries = self._tries[kind] - self._tries[narrower]
            rate = (events[kind] - events[narrower] + _PSEUDO_TRIES * rate) / (
                tries + _PSEUDO_TRIES
            )
        return rate


def _grade(advice: float) -> int:
    """Return the rounded logarithm of an advice, from -3 to 2."""
    return round(math.log(min(max(advice, 0.05), 7.0)))
