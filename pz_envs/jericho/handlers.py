"""Finds the actions that each object's own code handles, by disassembling its routines.

Inform and ZIL both keep the current action's number in a global variable, and an object's routines
compare that variable with constants. Such a comparison shows that the object may respond to the
action, also where the response needs a certain place or an earlier event. Instructions are decoded
as the Z-Machine Standards Document 1.1 describes them in sections 4 and 14.
"""

import functools
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field

from pz_envs.jericho.objects import ObjectTable, read_word

# An opcode is its form's base plus its number.
_TWO, _ONE, _ZERO, _VAR, _EXTENDED = 0, 128, 176, 224, 256
_JE, _JUMP, _CALL_1N = 1, _ONE + 12, _ONE + 15
_STORES = frozenset((8, 9, *range(15, 26), 129, 130, 131, 132, 136, 142, 224, 231, 236, 246, 247))
_STORES |= {248, *(_EXTENDED + number for number in (0, 1, 2, 3, 4, 9, 10, 12))}
_BRANCHES = frozenset((*range(1, 8), 10, 128, 129, 130, 189, 191, 247, 255))
_CALLS = frozenset((25, 26, 136, 224, 236, 249, 250))
_ENDS = frozenset((139, _JUMP, 176, 177, 179, 183, 184, 186))
_PRINTS = (178, 179)
_LARGE, _VARIABLE, _OMITTED = 0, 2, 3
_FIRST_GLOBAL = 16
_MOST_ACTIONS = 24
"""A called routine that tests for more actions is the library's, not the object's."""


@dataclass(slots=True)
class _Routine:
    """The (global variable, constant) pairs that a routine compares, and the routines it calls.

    ``local_comparisons`` are those of its local variables and of the stack.
    """

    comparisons: set[tuple[int, int]] = field(default_factory=set)
    local_comparisons: set[tuple[int, int]] = field(default_factory=set)
    calls: set[int] = field(default_factory=set)


def read_handled_actions(story: bytes, variables: Collection[int]) -> dict[int, frozenset[int]]:
    """Return, by object, the actions that its routines and those they call test for.

    Args:
        story: the whole story file.
        variables: globals known to hold the action. The one that objects compare most is added,
            since Inform's ``before`` and ``after`` rules test a copy.
    """
    addresses, own = _read_routines(story)
    counts = Counter(variable for routine in own.values() for variable, _ in routine.comparisons)
    tested = {*variables, *sorted(counts, key=lambda variable: (-counts[variable], variable))[:1]}

    def actions(routine: _Routine) -> set[int]:
        return {constant for variable, constant in routine.comparisons if variable in tested}

    called = {address for routine in own.values() for address in routine.calls}
    helpers = {address: actions(_disassemble(story, address)) for address in called}
    handled = {
        address: actions(routine).union(
            *(helpers[call] for call in routine.calls if len(helpers[call]) <= _MOST_ACTIONS)
        )
        for address, routine in own.items()
    }
    return {
        number: frozenset().union(*(handled[address] for address in routines))
        for number, routines in addresses.items()
    }


def read_constants(story: bytes, variables: Collection[int]) -> dict[int, frozenset[int]]:
    """Return, by object, the constants that its routines compare with: objects, words and numbers.

    Comparisons with ``variables``, the globals that hold the action, are left out.
    """
    addresses, own = _read_routines(story)
    return {
        number: frozenset(
            constant
            for address in routines
            for variable, constant in own[address].comparisons | own[address].local_comparisons
            if variable not in variables
        )
        for number, routines in addresses.items()
    }


@functools.lru_cache(maxsize=1)
def _read_routines(story: bytes) -> tuple[dict[int, set[int]], dict[int, _Routine]]:
    """Return each object's property words, and the routine at each of these."""
    table = ObjectTable(story)
    addresses = {number: set(table.property_words(number)) for number in range(1, table.count + 1)}
    return addresses, {at: _disassemble(story, at) for at in set().union(*addresses.values())}


def _disassemble(story: bytes, packed: int) -> _Routine:
    """Read the routine at a packed address. What is no routine has no comparisons or calls."""
    version = story[0]
    at = packed * (2 if version <= 3 else 4 if version <= 5 else 8)
    if not read_word(story, 4) <= at < len(story) or story[at] > 15:
        return _Routine()
    at += 1 + (2 * story[at] if version <= 4 else 0)
    routine, furthest = _Routine(), at
    try:
        while True:
            opcode, operands, at, target = _decode(story, at)
            kind, first = operands[0] if operands else (_OMITTED, 0)
            if opcode == _JE and kind == _VARIABLE:
                pairs = routine.comparisons if first >= _FIRST_GLOBAL else routine.local_comparisons
                pairs |= {(first, n) for k, n in operands[1:] if k != _VARIABLE}
            elif kind == _LARGE and (opcode in _CALLS or (opcode == _CALL_1N and version >= 5)):
                routine.calls.add(first)
            furthest = max(furthest, target)
            if opcode in _ENDS and at > furthest:
                return routine
    except IndexError, ValueError:
        return _Routine()


def _decode(story: bytes, at: int) -> tuple[int, list[tuple[int, int]], int, int]:
    """Return an instruction's opcode, (kind, value) operands, end, and jump target or 0.

    Raises:
        ValueError: no instruction stands here.
    """
    version, head = story[0], story[at]
    at += 1
    if head < 0x80:
        opcode, kinds = head & 31, [2 if head & 0x40 else 1, 2 if head & 0x20 else 1]
    elif head < 0xC0 and head != 0xBE:
        opcode, kinds = (_ONE if head < 0xB0 else _ZERO) + (head & 15), [head >> 4 & 3]
    else:
        opcode = (_TWO if head < 0xE0 else _VAR) + (head & 31)
        if head == 0xBE:
            opcode, at = _EXTENDED + story[at], at + 1
        size = 2 if opcode in (236, 250) else 1
        kinds = [byte >> shift & 3 for byte in story[at : at + size] for shift in (6, 4, 2, 0)]
        at += size
    if opcode in (0, 29, 30, 31):
        raise ValueError(f"opcode {opcode} does not exist")
    operands = []
    for kind in kinds:
        if kind == _OMITTED:
            break
        operands.append((kind, read_word(story, at) if kind == _LARGE else story[at]))
        at += 2 if kind == _LARGE else 1
    is_save = opcode in (181, 182)
    stores_too = (228, 185) if version >= 5 else (_CALL_1N,)
    at += opcode in _STORES or opcode in stores_too or (is_save and version == 4)
    target = 0
    if opcode in _BRANCHES or (is_save and version <= 3):
        is_short, offset = story[at] & 0x40, story[at] & 0x3F
        if not is_short:
            offset = ((offset << 8 | story[at + 1]) ^ 0x2000) - 0x2000
        at += 1 if is_short else 2
        target = at + offset - 2
    elif opcode == _JUMP and operands:
        target = at + ((operands[0][1] ^ 0x8000) - 0x8000) - 2
    elif opcode in _PRINTS:
        while not story[at] & 0x80:
            at += 2
        at += 2
    return opcode, operands, at, target
