"""The order in which a search tries sentences, and which ones the parser's refusals rule out."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set

from pz_envs.jericho.grammar import ALL, Template

BATCH = 256
"""Commands tried between two looks at the clock."""
_EARLY_BATCH = 16
"""The same while every two-object sentence may teach something about the next."""
ENOUGH = 2
"""Equal refusals (of two templates, or beside two companions) before the rest is ruled out; after
one, a verb's own question ("What do you want to attack it with?") would count."""

Names = tuple[str, ...]
Attempt = tuple[Template, Names]
"""A template and the names that fill it."""


class Refusals:
    """What the parser's refusals in one state say about one signature's sentences not yet tried.

    A parser decides from the grammar's kinds of objects and the names alone, before any action
    runs. So when sentences of one signature are refused for some names in the same words, others of
    that signature are refused for them too; and a name that is refused beside companions that were
    accepted elsewhere is at fault itself, whatever stands beside it. A refusal is a reply that took
    no turn. Names refused in two ways are not ruled out.
    """

    def __init__(self) -> None:
        self._accepted: set[Names] = set()
        self._refused: dict[Names, tuple[object, int]] = {}
        self._ruled_out: set[Names] = set()
        # By hole, for sentences with two:
        self._good: tuple[set[str], set[str]] = (set(), set())
        self._companions: tuple[dict[str, tuple[object, set[str]]], ...] = ({}, {})
        self._doubtful: tuple[set[str], set[str]] = (set(), set())

    def filter(self, row: list[Names]) -> list[Names]:
        """Return the names of ``row`` that the parser is not known to refuse."""
        if not self._refused:
            return row
        names_left = [names for names in row if names not in self._ruled_out]
        if names_left and len(names_left[0]) == 2:
            first, second = self._at_fault(0), self._at_fault(1)
            if first or second:
                names_left = [
                    names
                    for names in names_left
                    if ALL in names or not (names[0] in first or names[1] in second)
                ]
        return names_left

    def accept(self, names: Names) -> None:
        """Record that the parser took ``names``."""
        self._accepted.add(names)
        if len(names) == 2:
            for hole in (0, 1):
                self._good[hole].add(names[hole])

    def refuse(self, names: Names, reply: object) -> None:
        """Record that the parser refused ``names`` with ``reply``."""
        before, count = self._refused.get(names, (reply, 0))
        if before != reply:
            self._accepted.add(names)
        self._refused[names] = (before, count + 1)
        if count + 1 >= ENOUGH and names not in self._accepted:
            self._ruled_out.add(names)
        if len(names) < 2 or ALL in names:
            return
        for hole in (0, 1):
            first_reply, companions = self._companions[hole].setdefault(names[hole], (reply, set()))
            if first_reply == reply:
                companions.add(names[1 - hole])
            else:
                self._doubtful[hole].add(names[hole])

    def _at_fault(self, hole: int) -> set[str]:
        """Return the names refused in one hole whatever stands in the other."""
        good = self._good[1 - hole]
        if len(good) < ENOUGH:
            return set()
        return {
            name
            for name, (_, companions) in self._companions[hole].items()
            if len(companions & good) >= ENOUGH
            and name not in self._good[hole]
            and name not in self._doubtful[hole]
        }


def batches(
    templates: Sequence[Template],
    in_reach: Mapping[str, bool],
    refusals: Mapping[int | None, Refusals],
    only: Set[str] | None,
) -> Iterator[list[Attempt]]:
    """Yield what to try, in batches; what one batch teaches is left out of the next.

    The first templates of each signature go ahead, since they teach most. ``refusals`` are by
    signature.
    """
    fillings = {many: _fillings(many, in_reach) for many in {item.many for item in templates}}
    for rows in fillings.values() if only is not None else ():
        rows[:] = [[x for x in row if only and not only.isdisjoint(x or [""])] for row in rows]
    for holes in range(3):
        waves: list[list[Template]] = [[] for _ in range(ENOUGH + 1)]
        seen: Counter[int] = Counter()
        for template in templates:
            if len(template.many) == holes:
                signature = -1 if template.signature is None else template.signature
                teaches = holes and signature >= 0 and seen[signature] < ENOUGH
                waves[seen[signature] if teaches else ENOUGH].append(template)
                seen[signature] += 1
        for number, wave in enumerate(waves):
            early = holes == 2 and number < ENOUGH
            batch: list[Attempt] = []
            for template in wave:
                refused = refusals[template.signature]
                for row in fillings[template.many]:
                    batch += [(template, names) for names in refused.filter(row)]
                    if len(batch) >= (_EARLY_BATCH if early else BATCH):
                        yield batch
                        batch = []
                if early and batch:
                    yield batch
                    batch = []
            if batch:
                yield batch


def _fillings(many: tuple[bool, ...], in_reach: Mapping[str, bool]) -> list[list[tuple[str, ...]]]:
    """Return the names to fill holes with, in rows with the same first name.

    Args:
        many: per hole, whether ``all`` may fill it.
        in_reach: names of things, and whether they are held.
    """
    if not many:
        return [[()]]
    names = list(in_reach)
    choices = [[*names, ALL] if takes_all else names for takes_all in many]
    if len(many) == 1:
        return [[(name,) for name in choices[0]]]
    return [[(one, two) for two in choices[1] if one != two] for one in choices[0]]
