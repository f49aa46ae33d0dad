"""Describes commands and states by their relations to the instruction, observation and episode.

``take mug 1 from shelf 2`` becomes "take, then a word of the instruction, never played before".
That holds for other objects too, so what is learned carries over to new tasks. Each feature is a
short string, hashed into a bucket that has a learned embedding. No rule names an environment, but
a command is assumed to begin with its verb.
"""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

from pz_agents.acting.hand_rule import words

Features = tuple[str, ...]

_MAX_ARGUMENTS = 8
"""Words after the verb that are described one by one."""

_CONTEXT_WORDS = 30
"""Words of the observation, after a command's mention, that are compared with the instruction."""

_AFTER = "Goal after "
"""Begins the feature that has the word before a command's first word of the instruction."""


_MAX_LOOPS = 12
"""A feature stands once for each time that a command was played from the same list, up to so many.
Sampled episodes seldom loop for long, so what is learned from one repeat must grow with more."""

_REMEMBERED = 3
"""So many of a command's first features stay part of the state after it was played."""


class PastTurn(NamedTuple):
    """A command that was played, its features, and the list that it was chosen from."""

    command: str
    features: Features
    listed: tuple[str, ...]

    @property
    def shape(self) -> str:
        """The command's shape."""
        return self.features[0]


class _Reading(NamedTuple):
    """What a command is in every turn of an episode.

    phrase: its arguments as one text. names: those of them that are no numbers, by place.
    features: its relations to the instruction.
    """

    verb: str
    shape: str
    phrase: str
    names: tuple[tuple[int, str], ...]
    pairs: tuple[tuple[int, tuple[str, str]], ...]
    features: Features


@lru_cache(2**12)
def _read(instruction: str, command: str) -> _Reading:
    word_before, goal_text = _read_instruction(instruction)
    verb, *arguments = words(command)
    phrase, arguments = _spaced(arguments), arguments[:_MAX_ARGUMENTS]
    marks = " ".join("GOAL" if word in word_before else "_" for word in (verb, *arguments))
    shape = f"{verb} QUOTE" if arguments and phrase in goal_text else f"{verb} {marks}"
    names = tuple((place, word) for place, word in enumerate(arguments) if word.isalpha())
    wanted = [(n, word_before[word]) for n, word in enumerate(arguments) if word in word_before]
    features = [f"{verb} {place} goal {before}" for place, before in wanted]
    features += [f"{_AFTER}{before}" for _, before in wanted[:1]]
    if len(names) == len(arguments):  # a button or a direction, not a numbered object
        features.append(f"{verb} names{phrase}")
    return _Reading(verb, shape, phrase, names, (*enumerate(pairwise(arguments)),), (*features,))


@lru_cache(2**8)
def _read_instruction(instruction: str) -> tuple[dict[str, str], str]:
    """Return the word before each word of an instruction, and its words as one text."""
    parts = words(instruction)
    return {word: before for before, word in pairwise(("", *parts))}, _spaced(parts)


def describe_commands(
    instruction: str, observation: str, commands: tuple[str, ...], past: Sequence[PastTurn]
) -> list[Features]:
    """Return the features of each command. The first is its shape, such as ``take GOAL _ _``.

    Where its arguments stand in the instruction as one phrase, the shape is like ``click QUOTE``.
    """
    goal, seen_text = _read_instruction(instruction)[0].keys(), _spaced(words(observation))
    played = Counter(turn.command for turn in past)
    played_here = Counter(turn.command for turn in past if turn.listed == commands)
    uses = Counter(word for turn in past for word in words(turn.command))
    last_verb = {
        pair: words(turn.command)[0] for turn in past for pair in pairwise(words(turn.command))
    }
    ranks: dict[tuple[str, bool], int] = {}
    described = []
    for command in commands:
        verb, shape, phrase, names, pairs, features = _read(instruction, command)
        count, context = played.get(command, 0), None
        rank = ranks[shape, count > 0] = ranks.get((shape, count > 0), -1) + 1
        if phrase in seen_text:
            following = seen_text.rpartition(phrase)[2].split(maxsplit=_CONTEXT_WORDS)
            context = min(len(goal & following[:_CONTEXT_WORDS]), 6)
        repeats = f"played {min(count, 2)}", f"here {command in played_here}"
        described.append(
            (
                shape,
                # Relations to the list and to the observation.
                f"{shape} rank {min(rank, 3)}",
                f"{shape} context {context}",
                # Relations to the episode.
                *repeats,
                *[f"{verb} {tag}" for tag in repeats],
                *[f"{verb} {n} used {min(uses.get(w, 0).bit_length(), 3)}" for n, w in names],
                *[f"{verb} {n} last {last_verb.get(pair)}" for n, pair in pairs],
                *["loop"] * min(played_here.get(command, 0), _MAX_LOOPS),
                *features,
            )
        )
    return described


def describe_state(
    observation: str, commands: Sequence[Features], past: Sequence[PastTurn]
) -> Features:
    """Return the features of a state: the shapes of the commands that can be and were played.

    The word before a named goal tells the kind of task, so "put two mugs" and "put a mug" differ.
    The text itself is read only where no command has an argument, as on a board. Elsewhere it lets
    the model memorize episodes.
    """
    done = Counter(turn.shape for turn in past)
    tags = {f"can {features[0]}" for features in commands}
    tags |= {f"did {shape} {min(count, 3)}" for shape, count in done.items()}
    tags |= {f"did {tag}" for turn in past for tag in turn.features[1:_REMEMBERED]}
    tags |= {tag for features in commands for tag in features if tag.startswith(_AFTER)}
    if all(features[0].split()[1:] in (["_"], ["GOAL"]) for features in commands):
        tags |= {f"line {n} {line}" for n, line in enumerate(observation.splitlines())}
    return tuple(sorted(tags))


def _spaced(parts: Sequence[str]) -> str:
    """Join words, with a space at both ends, so that ``in`` finds whole words only."""
    return f" {' '.join(parts)} "
