"""What the networks read of an episode: the instruction, the observation and earlier turns.

Memory is a fixed function of the history. It holds each earlier sentence and command once, with the
turns at which it occurred. Over a limit of tokens, the sentences that share rare words with the
present are kept first. What a command revealed, such as a recipe or a map, has a limit of its own.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import chain
from typing import NamedTuple

from pz_agents.planner.reader.display import split_display
from pz_agents.planner.reader.tokens import (
    LINE_END,
    ROW_END,
    TOKENIZER,
    Kind,
    Tokenizer,
    Tokens,
    kind_of,
    split_sentences,
    tokenize_line,
)

MAX_OBSERVATION_TOKENS = 768
MAX_INSTRUCTION_TOKENS = 256
MAX_MEMORY_TOKENS = 128

_MIN_MEMORY_TOKENS = 48
"""What is left for the rest of the memory beside long revealed text."""

_MIN_REVEALED_TOKENS = 20


class MemoryEntry(NamedTuple):
    """An earlier sentence or command.

    ages: bit n is set if it occurred n turns ago. A command has the age of the observation that
        followed it, so the last command has bit 0.
    """

    tokens: Tokens
    ages: int
    is_command: bool


class State(NamedTuple):
    """All that the networks read but the commands. Without memory, ``turn`` is 0.

    tries: the commands that were played since the return last reached a new high, with how often
        that was from this list of commands, and from this observation. Only with memory.
    """

    instruction: Tokens
    observation: Tokens
    memory: tuple[MemoryEntry, ...] = ()
    turn: int = 0
    tries: tuple[tuple[str, int, int], ...] = ()

    @property
    def size(self) -> int:
        """The number of its tokens."""
        remembered = sum([len(tokens) for tokens, _, _ in self.memory])
        return len(self.instruction) + len(self.observation) + remembered


def is_revealing(new: Sequence[Tokens], before: Collection[str], after: Collection[str]) -> bool:
    """Return whether a step showed much ``new`` text and left the list of commands as it was."""
    return sum(map(len, new)) >= _MIN_REVEALED_TOKENS and set(before) == set(after)


class History:
    """Turns one episode's observations into states, one after another.

    Args:
        common: sentences of the instruction to leave out, since every task has them.
        remembers: whether states have a memory.
        drops_messages: whether states have only the display of an observation (``display.py``).
        revealed_tokens: the room in memory for what commands revealed.

    Attributes:
        was_cut: whether the instruction or an observation was too long to be read whole.
    """

    def __init__(
        self,
        instruction: str,
        common: Collection[Tokens],
        *,
        remembers: bool,
        drops_messages: bool = False,
        revealed_tokens: int = 0,
        tokenizer: Tokenizer = TOKENIZER,
    ) -> None:
        self._tokenizer = tokenizer
        parts = split_sentences(tokenizer.text(instruction))
        sentences = [part for part in parts if part not in common]
        tokens, half = tuple(chain.from_iterable(sentences)), MAX_INSTRUCTION_TOKENS // 2
        self.was_cut = len(tokens) > MAX_INSTRUCTION_TOKENS
        self._instruction = tokens[:half] + tokens[-half:] if self.was_cut else tokens
        self._remembers, self._drops_messages = remembers, drops_messages
        self._revealed_tokens = revealed_tokens
        self._turn = 0
        self._told = {*map(_without_line_end, parts)} if revealed_tokens else set()
        self._ages: dict[tuple[Tokens, bool], int] = {}  # the most recent is last
        self._revealed: set[Tokens] = set()
        self._listed: frozenset[str] = frozenset()
        self._shown: Tokens = ()
        self._tries: dict[frozenset[str] | Tokens, Counter[str]] = {}
        self._deficit = 0.0  # how far the return is below its highest so far

    def add_command(self, command: str, reward: float) -> None:
        """Note the command that was played, and the sign of its reward."""
        if not self._remembers:
            return
        self._turn += 1
        self._ages = {key: ages << 1 for key, ages in self._ages.items()}
        sign = ("<gain>",) if reward > 0 else ("<loss>",) if reward < 0 else ()
        (tokens,) = self._tokenizer.commands((command,))
        self._note(tokens[:-1] + sign or (LINE_END,), is_command=True)
        for situation in (self._listed, self._shown):
            self._tries.setdefault(situation, Counter())[command] += 1
        self._deficit -= reward
        if self._deficit < -1e-9:
            self._deficit = 0.0
            self._tries.clear()

    def observe(self, observation: str, commands: Sequence[str]) -> State:
        """Return the state in which ``observation`` is shown."""
        tokens = split_display(observation, tuple(commands)).tokens if self._drops_messages else ()
        tokens = tokens or self._tokenizer.text(observation) or (LINE_END,)
        if len(tokens) > MAX_OBSERVATION_TOKENS:
            tokens, self.was_cut = self._shorten(tokens, commands), True
        if not self._remembers:
            return State(self._instruction, tokens)
        shown = [_without_line_end(sentence) for sentence in split_sentences(tokens)]
        memory = self._recall(tokens, set(shown), commands)
        shown = [sentence for sentence in shown if sentence not in self._told]
        new = [sentence for sentence in shown if (sentence, False) not in self._ages]
        if self._revealed_tokens and is_revealing(new, self._listed, commands):
            self._revealed.update(new)
        for sentence in shown:
            self._note(sentence, is_command=False)
        self._listed, self._shown = frozenset(commands), tokens
        from_list, from_text = (self._tries.get(key, Counter()) for key in (self._listed, tokens))
        tries = tuple((command, count, from_text[command]) for command, count in from_list.items())
        return State(self._instruction, tokens, memory, self._turn, tries)

    def _note(self, tokens: Tokens, *, is_command: bool) -> None:
        self._ages[tokens, is_command] = self._ages.pop((tokens, is_command), 0) | 1

    def _recall(
        self, tokens: Tokens, shown: Collection[Tokens], commands: Sequence[str]
    ) -> tuple[MemoryEntry, ...]:
        """Return the memory, without what was always shown and without earlier boards."""
        always, shows_board = (2 << self._turn) - 2, ROW_END in tokens
        memory = [
            MemoryEntry(part, ages, is_command)
            for (part, is_command), ages in self._ages.items()
            if not (ages == always and part in shown) and not (shows_board and part[-1] == ROW_END)
        ]
        parts = [entry.tokens for entry in memory]
        if sum(map(len, parts)) <= MAX_MEMORY_TOKENS:
            return tuple(memory)
        scores = _relevance(parts, commands, tokens + self._instruction)
        for number, (_, ages, _) in enumerate(memory):
            scores[number] += 1 / (ages & -ages).bit_length() + 0.5 * (ages >> self._turn)
        revealed = [
            n for n, part in enumerate(parts) if part in self._revealed and part not in shown
        ]
        kept = _select(parts, scores, revealed, self._revealed_tokens)
        left = max(MAX_MEMORY_TOKENS - sum(len(parts[n]) for n in kept), _MIN_MEMORY_TOKENS)
        kept += _select(parts, scores, [n for n in range(len(parts)) if n not in kept], left)
        return tuple(memory[number] for number in sorted(kept))

    def _shorten(self, tokens: Tokens, commands: Sequence[str]) -> Tokens:
        """Return the most relevant sentences of a text that is too long; of equals, the last."""
        sentences = split_sentences(tokens)
        scores = _relevance(sentences, commands, self._instruction)
        kept = _select(sentences, scores, range(len(sentences))[::-1], MAX_OBSERVATION_TOKENS)
        shortened = tuple(chain.from_iterable(sentences[number] for number in sorted(kept)))
        return shortened or tokens[-MAX_OBSERVATION_TOKENS:]


def _without_line_end(sentence: Tokens) -> Tokens:
    return sentence[:-1] if len(sentence) > 1 and sentence[-1] == LINE_END else sentence


def _relevance(
    sentences: Sequence[Tokens], commands: Sequence[str], context: Tokens
) -> list[float]:
    """Score each sentence by its rarest word that a command, or else ``context``, has too."""
    weights = dict.fromkeys(context, 0.5)
    weights |= dict.fromkeys(chain.from_iterable(map(tokenize_line, commands)), 2.0)
    shared = [*map(frozenset(weights).intersection, map(_distinct_words, sentences))]
    counts = Counter(chain.from_iterable(shared))
    find_score = {word: weights[word] / count for word, count in counts.items()}.__getitem__
    return [max(map(find_score, words)) if words else 0.0 for words in shared]


@lru_cache(2**14)
def _distinct_words(sentence: Tokens) -> frozenset[str]:
    return frozenset(token for token in sentence if kind_of(token) == Kind.WORD)


def _select(
    sentences: Sequence[Tokens], scores: Sequence[float], among: Sequence[int], limit: int
) -> list[int]:
    """Return the places ``among`` of the best sentences that fit into ``limit`` tokens."""
    kept = []
    for number in sorted(among, key=scores.__getitem__, reverse=True):
        if len(sentences[number]) <= limit:
            kept.append(number)
            limit -= len(sentences[number])
    return kept
