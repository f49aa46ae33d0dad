"""The two games of the matrix `models`: one choice, which needs the meaning of an English word.

The splits share no word that is asked about, so an agent that only memorises plays the test at
chance. Stored cells name this module, and depend on the order of its words and random draws.
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome, TextEnv

SPLITS = {"train": (0, 50), "dev": (50, 70), "test": (70, 100)}
"""Where each split begins and ends in a shuffled list of words, in percent."""

GOODS = {
    "red": """
        trout salmon cod tuna herring carp haddock sardine mackerel perch halibut catfish anchovy
        eel flounder sturgeon snapper minnow tilapia swordfish
    """,
    "blue": """
        hammer wrench pliers chisel saw drill screwdriver mallet crowbar shovel rake axe spanner
        trowel hatchet clamp hoe spade pickaxe sander
    """,
    "green": """
        shirt jacket scarf sock glove skirt sweater coat blouse vest cardigan parka tunic mitten
        hoodie robe gown blazer poncho raincoat
    """,
    "black": """
        apple pear mango banana cherry plum peach grape melon lemon apricot papaya fig guava lime
        pineapple raspberry tangerine nectarine coconut
    """,
    "white": """
        violin flute trumpet drum cello harp banjo oboe guitar piano clarinet tuba trombone
        accordion ukulele saxophone harmonica bassoon mandolin xylophone
    """,
    "grey": """
        sparrow eagle owl crow pigeon heron robin hawk parrot swan finch falcon raven stork pelican
        wren magpie goose vulture woodpecker
    """,
}
"""What each crate takes: fish, tools, clothes, fruit, instruments and birds."""

ANTONYMS = """
    hot/cold/warm big/small/large fast/slow/quick happy/sad/glad rich/poor/wealthy
    strong/weak/mighty wet/dry/damp loud/quiet/noisy clean/dirty/spotless early/late/premature
    hard/soft/firm full/empty/packed brave/cowardly/bold wide/narrow/broad thick/thin/dense
    heavy/light/weighty young/old/youthful cheap/expensive/affordable safe/dangerous/secure
    true/false/correct sharp/blunt/pointed smooth/rough/sleek deep/shallow/profound
    kind/cruel/gentle polite/rude/courteous near/far/close high/low/lofty tight/loose/snug
    sweet/sour/sugary beautiful/ugly/pretty smart/stupid/clever easy/difficult/simple
    alive/dead/living guilty/innocent/culpable win/lose/triumph buy/sell/purchase push/pull/shove
    love/hate/adore begin/end/start rise/fall/ascend laugh/cry/giggle remember/forget/recall
    accept/reject/approve attack/defend/assault build/destroy/construct arrive/depart/come
    expand/shrink/grow allow/forbid/permit friend/enemy/ally war/peace/battle top/bottom/summit
    question/answer/query success/failure/achievement entrance/exit/doorway always/never/forever
    before/after/prior inside/outside/within above/below/over generous/stingy/charitable
    permanent/temporary/lasting ancient/modern/antique public/private/communal sick/healthy/ill
    awake/asleep/alert common/rare/usual bright/dim/shiny proud/humble/arrogant freeze/melt/chill
    hide/reveal/conceal praise/blame/applaud increase/decrease/boost maximum/minimum/peak
"""
"""Entries of the form word/antonym/synonym."""


@dataclass(frozen=True, slots=True)
class Question:
    """A task: the word that it asks about, its observation, its commands and the one that wins."""

    word: str
    text: str
    commands: list[str]
    answer: str


class WordGame(TextEnv):
    """A game of one turn. The right command pays 1, and nothing tells which one it was."""

    family = "knowledge"
    train_kwargs: ClassVar[Mapping[str, str]] = {"split": "train"}
    eval_kwargs: ClassVar[Mapping[str, str]] = {"split": "test"}
    goal: ClassVar[str]

    def __init__(self, split: str = "train") -> None:
        if split not in SPLITS:
            raise ConfigError(f"split={split!r}: allowed are {', '.join(SPLITS)}")
        super().__init__()
        self.split = split

    def _draw_question(self, rng: random.Random) -> Question:
        raise NotImplementedError

    def _select_split(self, words: str) -> list[str]:
        """Return the entries of a word list that belong to this game's split."""
        entries = words.split()
        shuffled = random.Random(0).sample(entries, len(entries))
        start, stop = (len(entries) * percent // 100 for percent in SPLITS[self.split])
        return shuffled[start:stop]

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._instruction = self.goal
        self._question = self._draw_question(random.Random(seed))
        self._task_id = f"{type(self).__name__}/{self.split}/{self._question.word}"
        commands = tuple(sorted(self._question.commands))
        return Outcome(self._question.text, score=0.0, admissible_commands=commands)

    def _advance(self, command: str) -> Outcome:
        won = command == self._question.answer
        reward = float(won)
        return Outcome("The end.", score=reward, reward=reward, terminated=True, success=won)


class Crates(WordGame):
    """Put a thing into one of six crates. Only rewards show which colour takes which category."""

    goal = "Sort the goods."

    def _draw_question(self, rng: random.Random) -> Question:
        commands = {colour: f"use {colour} crate" for colour in GOODS}
        colour = rng.choice(list(GOODS))
        thing = rng.choice(self._select_split(GOODS[colour]))
        return Question(
            word=thing,
            text=f"The belt stops. Next: {thing}.",
            commands=list(commands.values()),
            answer=commands[colour],
        )


class Opposite(WordGame):
    """Say a word's antonym. The other choices are its synonym and two unrelated words."""

    goal = "Answer the guard with the opposite of his word."

    def _draw_question(self, rng: random.Random) -> Question:
        entry, other_entry = rng.sample(self._select_split(ANTONYMS), 2)
        word, antonym, synonym = entry.split("/")
        _, *distractors = other_entry.split("/")
        return Question(
            word=word,
            text=f"The guard says: {word}.",
            commands=[f"say {choice}" for choice in (antonym, synonym, *distractors)],
            answer=f"say {antonym}",
        )
