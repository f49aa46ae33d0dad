"""Finds the numbers in a game's text that change with every command, such as a move counter.

Where a place is the whole text, such a number would make a new place of every turn. A number is
known by the word beside it. It is a counter if no episode has shown the same value twice, and if
different commands in the same place have given it the same value. A number that alone tells the
places apart stays, since then it is the place.
"""

import logging
import re
from collections import Counter, defaultdict
from collections.abc import Collection

from pz_agents.go_explore.states import KeyedState, State
from pz_agents.go_explore.visits import Visit

_NUMBER = re.compile(r"(?:([^\W\d]+)[^\w.!?\n]*)?(\d+(?:[:.,]\d+)*)(?=[ %]*([^\W\d]*))")
_FEWEST_CHANGES = 12

_logger = logging.getLogger(__name__)


class Counters:
    """Watches the numbers in the places of a graph's visits. Unless it ``hides``, it only warns.

    Attributes:
        found: the labels of the hidden counters so far.
    """

    def __init__(self, *, hides: bool) -> None:
        self._hides, self._has_warned = hides, False
        self.found: tuple[str, ...] = ()
        self._ruled_out: set[str] = set()
        self._watched: defaultdict[str, _Evidence] = defaultdict(_Evidence)

    def add(self, visit: Visit) -> None:
        """Compare a visit's numbers with those before it in its episode."""
        if self._has_warned or visit.ending or isinstance(visit.state, KeyedState):
            return
        text = visit.state.place.partition(" ")[2]
        for label, match in _find_numbers(text).items():
            if label in self._ruled_out or label in self.found:
                continue
            evidence = self._watched[label]
            evidence.add(visit, match[2], hide_counters(text, (*self.found, label)))
            if evidence.has_repeated:
                self._ruled_out.add(label)
                del self._watched[label]
            elif evidence.is_enough and self._hides:
                self.found += (label,)
                del self._watched[label]
            elif evidence.is_enough:
                self._has_warned = True
                _logger.warning(
                    "the number in `%s` changes with every command, so each turn is a new place. "
                    "If it is a move counter, set frontier.ignore_counters=true, or with the "
                    "preset `exploring`, exploring.ignore_counters=true",
                    match[0],
                )
                return

    def hide(self, state: State) -> State:
        """Return a state as it is read now, which may have been recorded before a find."""
        if isinstance(state, KeyedState):
            return state
        task, space, text = state.place.partition(" ")
        return State(task + space + hide_counters(text, self.found), state.score, state.listed)


class _Evidence:
    """What speaks for and against one number being a counter."""

    def __init__(self) -> None:
        self.has_repeated = self._ignores_commands = False
        self._changes = 0
        self._values: set[tuple[int, str]] = set()
        self._commands: dict[tuple[str, str], str] = {}
        self._other_texts: set[str] = set()

    @property
    def is_enough(self) -> bool:
        has_places = len(self._other_texts) > 1
        return self._changes >= _FEWEST_CHANGES and self._ignores_commands and has_places

    def add(self, visit: Visit, value: str, other_text: str) -> None:
        self.has_repeated |= (visit.episode, value) in self._values
        self._values.add((visit.episode, value))
        if visit.before is not None:
            self._changes += 1
            self._other_texts.add(other_text)
            first = self._commands.setdefault((visit.before.state.place, value), visit.command)
            self._ignores_commands |= first != visit.command


def hide_counters(text: str, labels: Collection[str]) -> str:
    """Return a text with ``#`` in place of the numbers that have these labels."""
    numbers = _find_numbers(text) if labels else {}
    for label, match in reversed(numbers.items()):
        if label in labels:
            text = f"{text[: match.start(2)]}#{text[match.end(2) :]}"
    return text


def _find_numbers(text: str) -> dict[str, re.Match[str]]:
    """Return a text's numbers by label: the word before each in its sentence, else the next."""
    numbers: dict[str, re.Match[str]] = {}
    seen: Counter[str] = Counter()
    for match in _NUMBER.finditer(text):
        word = match[1] or match[3]
        seen[word] += 1
        numbers[word if seen[word] == 1 else f"{word} {seen[word]}"] = match
    return numbers
