"""The sparse features of a turn: how each command relates to the instruction and the episode.

Every feature has a name, and is hashed, so no vocabulary grows. None names a game or a verb.
``instruction.py`` explains shapes. Stored policies depend on these names and values.
"""

import zlib
from array import array
from collections import Counter
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_agents.planner.warm_start.instruction import Instruction, Phrase, Words, split_words

BUCKETS = 2**20
CROSSED = 4
"""The first so many features of a command are also multiplied with each feature of the state."""

# The untrained policy, tuned on ALFWorld and WebShop.
OVERLAP_NATS = 3.0
REPEAT_NATS = 1.0
LOOP_NATS = 2.0

_MAX_COUNT = 3
_MAX_MARKS = 5
_MAX_RANK = 5
_MAX_MATCHES = 8
_MAX_WORDS = 32


class TurnFeatures(NamedTuple):
    """A state with A commands.

    commands: [A, F] and state: [S] the buckets of their features.
    overlap, penalty: [A] the untrained logits, for the instruction's words and against repeats.
    """

    commands: NDArray[np.int32]
    state: NDArray[np.int32]
    overlap: NDArray[np.float64]
    penalty: NDArray[np.float64]


@dataclass(frozen=True, slots=True)
class Command:
    """A command as it is in a whole episode.

    roles: its shape, with each phrase's role.
    target: its first shared word; empty without one.
    quote: all after its first word, between blanks, if that is one shared phrase.
    ending: its last two words, between blanks. overlap: its untrained logit.
    crossed, plain: its features, packed.
    """

    shape: str
    roles: str
    target: str
    quote: str
    ending: str
    bigrams: frozenset[object]
    overlap: float
    crossed: bytes
    plain: bytes


RELATIONS = (
    "plays",  # how often the episode has played the command
    "plays_here",  # how often it has, with this list of commands
    "shape_plays",  # how often it has played any command of its shape
    "rank",  # among the listed commands of its shape that were not played yet
    "follows",  # the last command's shape, if both name the same thing
    "target_status",  # the shape of the last command with its target that changed the list
    "is_partial",  # whether its quote is part of another command's
    "mention_matches",  # the goal words after its mention in the observation; -1 without one
    "mention_gap",  # by how many matches the best untried command of its shape leads
)
"""The features of a command in one turn. Each is joined with the command's shape."""


@lru_cache(2**16, typed=True)
def hash_feature(name: str, *values: str | int) -> int:
    """Return a feature's bucket. Bucket 0 is never trained, so an ablation can use it."""
    return 1 + zlib.crc32(ascii((name, *values)).encode()) % (BUCKETS - 1)


def _pack(*buckets: int) -> bytes:
    return array("i", buckets).tobytes()


@lru_cache(2**15)
def _describe(words: Words, phrases: tuple[Phrase, ...], is_verb_shared: bool) -> Command:
    verb, arguments = words[0], words[1:]
    marks: list[str] = []
    for index, word in enumerate(arguments, 1):
        phrase = next((one for one in phrases if one.start <= index < one.end), None)
        if phrase is None and not word.isdigit() and marks[-1:] != ["_"]:
            marks.append("_")
        elif phrase is not None and phrase.start == index:
            marks.append(f"G:{phrase.role}")
    shape = " ".join([verb, *(mark[0] for mark in marks[:_MAX_MARKS])])
    roles = " ".join([verb, *marks[:_MAX_MARKS]])
    stem = " ".join([verb, *([word for word in arguments if not word.isdigit()] or arguments)])
    shared = [word for phrase in phrases for word in words[phrase.start : phrase.end]]
    is_quote = len(marks) == len(phrases) == 1
    return Command(
        shape=shape,
        roles=roles,
        target=shared[0] if shared else "",
        quote=f" {' '.join(shared)} " if is_quote else "",
        ending=f" {' '.join(arguments[-2:] or words)} ",
        bigrams=frozenset(pairwise(arguments)) or frozenset(arguments),
        overlap=OVERLAP_NATS * (bool(phrases) + is_quote),
        crossed=_pack(
            hash_feature("shape", shape), hash_feature("roles", roles), hash_feature("stem", stem)
        ),
        plain=_pack(
            hash_feature("shared_verb", is_verb_shared, bool(phrases)),
            hash_feature("overlap", bool(phrases), is_quote),
            hash_feature("borders", shape, *(phrases[-1].borders if phrases else ())),
            hash_feature("text", *words),
        ),
    )


@lru_cache(2**15)
def _relate(shape: str, *values: str | int) -> bytes:
    """Return the packed features of a command whose ``RELATIONS`` have these values."""
    relations = dict(zip(RELATIONS, values, strict=True))
    return _pack(
        hash_feature("is_new", shape, not relations["plays"]),  # the last of those that are crossed
        *(hash_feature(name, relations[name]) for name in ("plays", "plays_here", "shape_plays")),
        *(hash_feature(name, shape, value) for name, value in relations.items()),
    )


class EpisodeReader:
    """Reads one episode: ``read`` each state, and then ``play`` its command."""

    def __init__(self, instruction: Instruction) -> None:
        self._instruction = instruction
        self._goal_words = frozenset(instruction.goal_words)
        self._commands: dict[str, Command] = {}
        self._plays: dict[str, int] = {}
        self._shape_plays: dict[str, int] = {}
        self._plays_by_list: dict[Words, dict[str, int]] = {}
        self._plays_here: dict[str, int] = {}
        self._loops: Counter[tuple[str, Words, str]] = Counter()
        self._statuses: dict[str, str] = {}
        self._last: Command | None = None
        self._observation = ""
        self._has_targets = False
        self._listed: Words = ()

    def describe(self, text: str) -> Command:
        """Return a command's shape and its lasting features."""
        command = self._commands.get(text)
        if command is None:
            words, instruction = split_words(text), self._instruction
            is_verb_shared = words[0] in instruction.goal_words
            command = _describe(words, instruction.find_phrases(words), is_verb_shared)
            self._commands[text] = command
            self._has_targets |= bool(command.target)
        return command

    def read(self, observation: str, listed: Words) -> TurnFeatures:
        """Return the features of the next state, which lists at least one command."""
        last = self._last
        if last and last.target and listed != self._listed:
            self._statuses[last.target] = last.shape
        self._observation, self._listed = observation, listed
        self._plays_here = self._plays_by_list.setdefault(listed, {})
        commands = [self._commands.get(text) or self.describe(text) for text in listed]
        quotes = {command.quote for command in commands if command.quote}
        partial = {part for part in quotes for whole in quotes if part in whole and part != whole}
        packed = self._read_commands(commands, partial)
        state = self._read_progress(commands, partial) + self._read_text()
        return TurnFeatures(
            commands=np.frombuffer(packed, np.int32).reshape(len(listed), -1),
            state=np.array([bucket for bucket in dict.fromkeys(state) if bucket], np.int32),
            overlap=np.array([command.overlap for command in commands]),
            penalty=self._penalize_repeats(),
        )

    def play(self, text: str, gain: float) -> None:
        """Note the command of the state that was read last, and its ``gain`` in score."""
        command = self._last = self.describe(text)
        _count(self._plays, text)
        _count(self._plays_here, text)
        _count(self._shape_plays, command.shape)
        self._loops[self._observation, self._listed, text] += 1
        if gain > 0:
            self._loops.clear()

    def _penalize_repeats(self) -> NDArray[np.float64]:
        penalty = np.zeros(len(self._listed))
        for index, text in enumerate(self._listed):
            if text not in self._plays:
                continue
            penalty[index] = REPEAT_NATS * self._plays[text]
            if text in self._plays_here:
                loops = self._loops[self._observation, self._listed, text]
                penalty[index] += REPEAT_NATS * self._plays_here[text] + LOOP_NATS * loops
        return penalty

    def _read_commands(self, commands: list[Command], partial: set[str]) -> bytes:
        """Return the packed features of all commands. ``partial`` quotes are parts of others."""
        rows = list(zip(self._listed, commands, self._match_mentions(commands), strict=True))
        best: dict[str, int] = {}
        for text, command, matches in rows:
            if matches > 0 and text not in self._plays_here:
                best[command.shape] = max(matches, best.get(command.shape, 0))
        last = self._last
        ranks: dict[str, int] = {}
        packed: list[bytes] = []
        for text, command, matches in rows:
            shape, plays, rank = command.shape, self._plays.get(text, 0), -1
            if not plays:
                rank = ranks.get(shape, 0)
                ranks[shape] = rank + (rank < _MAX_RANK)
            relations = _relate(
                shape,
                plays,
                self._plays_here.get(text, 0),
                self._shape_plays.get(shape, 0),
                rank,
                last.shape if last and not command.bigrams.isdisjoint(last.bigrams) else "",
                self._statuses.get(command.target, ""),
                command.quote in partial,
                matches,
                "" if matches < 0 else min(best.get(shape, 0) - matches, _MAX_COUNT),
            )
            packed += command.crossed, relations, command.plain
        return b"".join(packed)

    def _match_mentions(self, commands: list[Command]) -> list[int]:
        """Count the goal words from each command's last mention to that of another command."""
        text = f" {' '.join(split_words(self._observation))} "
        starts = [text.rfind(command.ending) for command in commands]
        mentions = {-1: -1}
        for start, end in pairwise(sorted({*starts, len(text)} - {-1})):
            matches = len(self._goal_words.intersection(text[start:end].split()[:_MAX_WORDS]))
            mentions[start] = min(matches, _MAX_MATCHES)
        return [mentions[start] for start in starts]

    def _read_progress(self, commands: list[Command], partial: set[str]) -> list[int]:
        """Return the state's features of what can be done for the goal, and what has been."""
        goal_words = tuple(self._instruction.goal_words)[-_MAX_WORDS:]
        buckets = [hash_feature("last_shape", self._last.shape if self._last else "")]
        for text, command in zip(self._listed, commands, strict=True):
            if (command.target or not goal_words) and command.quote not in partial:
                buckets.append(hash_feature("offered", command.shape))
                if command.quote:
                    buckets.append(hash_feature("offered", command.roles, text in self._plays_here))
        for shape, count in self._shape_plays.items():
            if " G" in shape or not goal_words:
                buckets.append(hash_feature("done", shape, count > 1))
        for status in ("any", *(self._statuses.values() or ["none"])):
            buckets += _cross_goal(status, goal_words)
        return buckets

    def _read_text(self) -> list[int]:
        """Return the observation's features, where commands cannot be told by the instruction."""
        if self._has_targets:
            return []
        words = list(dict.fromkeys(split_words(self._observation)))[-_MAX_WORDS:]
        return [hash_feature("word", word) for word in words]


@lru_cache(2**8)
def _cross_goal(status: str, goal_words: Words) -> list[int]:
    return [hash_feature("goal_word", status, word) for word in ("", *goal_words)]


def _count(counts: dict[str, int], key: str) -> None:
    counts[key] = min(counts.get(key, 0) + 1, _MAX_COUNT)
