"""What the networks read of an episode: the instruction, the observation and earlier turns.

Memory is a fixed function of the history. It holds each earlier sentence and command once, with the
turns at which it occurred. Over a limit of tokens, the sentences that share rare words with the
present are kept first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import chain
from typing import NamedTuple

from pz_agents.reader.tokens import (
    LINE_END,
    ROW_END,
    Kind,
    Tokens,
    kind_of,
    split_sentences,
    tokenize,
    tokenize_line,
)

MAX_OBSERVATION_TOKENS = 768
MAX_INSTRUCTION_TOKENS = 256
MAX_MEMORY_TOKENS = 128


class Recollection(NamedTuple):
    """An earlier sentence or command.

    ages: bit n is set if it occurred n turns ago. A command has the age of the observation that
        followed it, so the last command has bit 0.
    """

    tokens: Tokens
    ages: int
    is_command: bool


class State(NamedTuple):
    """All that the networks read but the commands. Without memory, ``turn`` is 0."""

    instruction: Tokens
    observation: Tokens
    memory: tuple[Recollection, ...] = ()
    turn: int = 0

    @property
    def size(self) -> int:
        """The number of its tokens."""
        remembered = sum(len(entry.tokens) for entry in self.memory)
        return len(self.instruction) + len(self.observation) + remembered


class History:
    """Turns one episode's observations into states, one after another.

    Args:
        common: sentences of the instruction to leave out, since every task has them.
        remembers: whether states have a memory.
    """

    def __init__(self, instruction: str, common: Collection[Tokens], *, remembers: bool) -> None:
        sentences = [part for part in split_sentences(tokenize(instruction)) if part not in common]
        self._instruction = tuple(chain.from_iterable(sentences))[:MAX_INSTRUCTION_TOKENS]
        self._remembers = remembers
        self._turn = 0
        self._ages: dict[tuple[Tokens, bool], int] = {}  # the most recent is last

    def add_command(self, command: str, reward: float) -> None:
        """Note the command that was played, and the sign of its reward."""
        if not self._remembers:
            return
        self._turn += 1
        self._ages = {key: ages << 1 for key, ages in self._ages.items()}
        sign = ("<gain>",) if reward > 0 else ("<loss>",) if reward < 0 else ()
        self._note(tokenize_line(command)[:-1] + sign or (LINE_END,), is_command=True)

    def observe(self, observation: str, commands: Sequence[str]) -> State:
        """Return the state in which ``observation`` is shown."""
        tokens = tokenize(observation) or (LINE_END,)
        if len(tokens) > MAX_OBSERVATION_TOKENS:
            tokens = self._shorten(tokens, commands)
        if not self._remembers:
            return State(self._instruction, tokens)
        sentences = split_sentences(tokens)
        shown = [_without_line_end(sentence) for sentence in sentences]
        memory = self._recall(tokens, set(shown), commands)
        for sentence in shown:
            self._note(sentence, is_command=False)
        return State(self._instruction, tokens, memory, self._turn)

    def _note(self, tokens: Tokens, *, is_command: bool) -> None:
        self._ages[tokens, is_command] = self._ages.pop((tokens, is_command), 0) | 1

    def _recall(
        self, tokens: Tokens, shown: Collection[Tokens], commands: Sequence[str]
    ) -> tuple[Recollection, ...]:
        """Return the memory, without what was always shown and without earlier boards."""
        always, shows_board = (2 << self._turn) - 2, ROW_END in tokens
        memory = [
            Recollection(part, ages, is_command)
            for (part, is_command), ages in self._ages.items()
            if not (ages == always and part in shown) and not (shows_board and part[-1] == ROW_END)
        ]
        if sum(len(entry.tokens) for entry in memory) <= MAX_MEMORY_TOKENS:
            return tuple(memory)
        parts = [entry.tokens for entry in memory]
        scores = _relevance(parts, commands, tokens + self._instruction)
        for number, entry in enumerate(memory):
            is_first = entry.ages >> self._turn
            scores[number] += 1 / (entry.ages & -entry.ages).bit_length() + 0.5 * is_first
        return tuple(memory[number] for number in _select(parts, scores, MAX_MEMORY_TOKENS))

    def _shorten(self, tokens: Tokens, commands: Sequence[str]) -> Tokens:
        """Return the most relevant sentences of a text that is too long."""
        sentences = split_sentences(tokens)
        scores = _relevance(sentences, commands, self._instruction)
        kept = _select(sentences, scores, MAX_OBSERVATION_TOKENS)
        shortened = tuple(chain.from_iterable(sentences[number] for number in kept))
        return shortened or tokens[:MAX_OBSERVATION_TOKENS]


def _without_line_end(sentence: Tokens) -> Tokens:
    return sentence[:-1] if len(sentence) > 1 and sentence[-1] == LINE_END else sentence


def _relevance(
    sentences: Sequence[Tokens], commands: Sequence[str], context: Tokens
) -> list[float]:
    """Score each sentence by its rarest word that a command, or else ``context``, has too."""
    weights = dict.fromkeys(context, 0.5)
    weights |= dict.fromkeys(chain.from_iterable(map(tokenize_line, commands)), 2.0)
    shared = [
        [token for token in weights.keys() & sentence if kind_of(token) == Kind.WORD]
        for sentence in sentences
    ]
    counts = Counter(chain.from_iterable(shared))
    return [max((weights[word] / counts[word] for word in words), default=0.0) for words in shared]


def _select(sentences: Sequence[Tokens], scores: Sequence[float], limit: int) -> list[int]:
    """Return, in their order, the places of the best sentences that fit into ``limit`` tokens."""
    kept = []
    for number in sorted(range(len(sentences)), key=lambda number: -scores[number]):
        if len(sentences[number]) <= limit:
            kept.append(number)
            limit -= len(sentences[number])
    return sorted(kept)
