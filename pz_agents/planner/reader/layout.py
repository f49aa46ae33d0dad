"""Lays the tokens of several states and their commands out in flat arrays, without padding."""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any

import numpy as np
from numpy.typing import NDArray

from pz_agents.planner.reader.kernels import Ints, number_distinct
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.tokens import (
    RECORD,
    TOKENIZER,
    Kind,
    Tokenizer,
    Tokens,
    pack,
)

Mask = NDArray[np.bool_]

AGE_BITS = 62


class Zone(IntEnum):
    """The part of a text that a token stands in."""

    INSTRUCTION = 0
    OBSERVATION = 1
    PAST_SENTENCE = 2
    PAST_COMMAND = 3
    COMMAND = 4


_ZONES = [*map(int, Zone)]  # numpy reads plain integers much faster
_PRESENT, _PAST, _COMMAND = _ZONES[:2], _ZONES[2:4], _ZONES[4]
_NO_PAST = (), (), ()


class Units:
    """Runs of tokens, such as sentences, numbered through the whole batch.

    Attributes:
        of: [T] the unit of each token.
        starts, sizes: [U] the first token and the length of each unit.
        place: [T] the place of each token in its unit.
    """

    def __init__(self, is_last: Mask) -> None:
        ends = np.flatnonzero(is_last) + 1
        self.starts: Ints = np.concatenate([[0], ends[:-1]])
        self.sizes: Ints = ends - self.starts
        self.of: Ints = np.repeat(np.arange(len(ends)), self.sizes)
        self.place: Ints = np.arange(len(is_last)) - self.starts[self.of]

    def __len__(self) -> int:
        """Return how many units there are."""
        return len(self.starts)


class Layout:
    """Where each token of a batch stands. A text is a state with its commands.

    A span is an instruction, an observation, a memory entry or a command. The entries of one turn
    make a line. A command is one clause, sentence and line.

    Attributes:
        word, kind, value: [T] of each token; see ``tokens.RECORD``.
        text, zone: [T] of each token.
        is_present, is_past, is_command: [T] by zone.
        stem: [T] equal for the tokens of one text that match, from 0 to ``stems`` - 1.
        ages: [spans] the bits of ``MemoryEntry.ages``.
        turns: [B] the turn of each state.
        commands: [C] the first token of each command.
    """

    def __init__(
        self,
        states: Sequence[State],
        lists: Sequence[Sequence[str]],
        tokenizer: Tokenizer = TOKENIZER,
    ) -> None:
        parts: list[Tokens] = []
        zone_list: list[int] = []
        age_list: list[int] = []
        counts: list[int] = []
        for state, commands in zip(states, lists, strict=True):
            present = state[:2] if state.instruction else state[1:2]
            past, ages, are_commands = zip(*state.memory, strict=True) if state.memory else _NO_PAST
            parts += (*present, *past, *tokenizer.commands(tuple(commands)))
            zone_list += _PRESENT[-len(present) :]
            zone_list += map(_PAST.__getitem__, are_commands)
            zone_list += [_COMMAND] * len(commands)
            age_list += ages if state.turn < AGE_BITS else map(_limit_ages, ages)
            counts.append(len(present) + len(past) + len(commands))
        records = np.frombuffer(b"".join(map(pack, parts)), RECORD)
        texts, zones = np.repeat(np.arange(len(states)), counts), np.array(zone_list, np.int64)
        self.ages: Ints = np.zeros(len(parts), np.int64)
        self.ages[(zones > Zone.OBSERVATION) & (zones < Zone.COMMAND)] = age_list
        self.size, self.texts = len(records), len(states)
        self.turns = np.array([state.turn for state in states])
        self.word, self.kind, self.value = records["word"], records["kind"], records["value"]
        span_ends = np.cumsum([*map(len, parts)]) - 1
        ends_span = np.zeros(self.size, bool)
        ends_span[span_ends] = True
        self.spans = Units(ends_span)
        self.text: Ints = texts[self.spans.of]
        self.zone: Ints = zones[self.spans.of]
        self.is_present, self.is_command = self.zone <= Zone.OBSERVATION, self.zone == Zone.COMMAND
        self.is_past = ~(self.is_present | self.is_command)
        self.commands: Ints = self.spans.starts[zones == Zone.COMMAND]

        may_end = ~self.is_command
        may_end[:-1] &= self.kind[1:] != Kind.LINE_END
        self.clauses = Units(ends_span | (may_end & (self.kind >= Kind.CLAUSE_END)))
        self.sentences = Units(ends_span | (may_end & (self.kind >= Kind.SENTENCE_END)))
        ends_line = ends_span | (self.is_present & (self.kind >= Kind.LINE_END))
        newest = self.ages & -self.ages
        ends_line[span_ends[:-1][(newest[:-1] == newest[1:]) & (newest[1:] > 0)]] = False
        self.lines = Units(ends_line)

        self.stem: Ints = np.empty(self.size, np.int64)
        self.stems = number_distinct(self.text << 32 | records["stem"], self.stem)

    def count_stems(self, among: Mask) -> Ints:
        """Return [T]: how many of the tokens ``among`` match each token, itself included."""
        return np.bincount(self.stem[among], minlength=self.stems)[self.stem]


def _limit_ages(ages: int) -> int:
    """Return ``ages`` within 64 bits; the highest bit stands for all older turns."""
    return ages if ages >> AGE_BITS == 0 else ages & ((1 << AGE_BITS) - 1) | 1 << AGE_BITS


def expand_ranges(starts: NDArray[Any], sizes: NDArray[Any]) -> tuple[Ints, Ints]:
    """Return, for every member of every range, the number of its range and the member."""
    owners = np.repeat(np.arange(len(starts)), sizes)
    return owners, np.arange(len(owners)) + (starts - np.cumsum(sizes) + sizes)[owners]
