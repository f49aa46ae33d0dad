"""Finds out whether a language model or its teacher plays new tasks better.

Only the training split is played. A task is new if it begins with a word that no player has learned
from. A new id, a new number or a new combination of known words is not enough: a player that has
memorised the words wins those too.

Where too few tasks are new, known ones are played. They cannot show what pretraining is worth, so a
pretrained model gets the ties there. Any other tie goes to the teacher, which is cheaper.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass

import numpy as np

from pz_agents.acting.actor import BaseActor, Position
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.root_prior import RootPrior
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.warm_start.validation import is_clear_lead
from pz_agents.priorzero.text.trial import STOP_Z, TASKS, Trial, find_leads, is_behind, play_rounds
from pz_envs.seeding import derive_seed

FAIR_TASKS = 64
"""The most that the model plays. They are chosen among twice as many of the teacher."""

_TIE_SHARE = 1 / 32
"""A tie allows a net loss of this share of the tasks. Against a flawless teacher, a model that wins
90 % of the known tasks then ties in 4 % of the trials."""

_CERTAIN_Z = 3.0
"""With this lead the model need not play on: it has won ten tasks that the teacher has lost."""

_WORD = re.compile(r"\b[^\W\d]+\b")


@dataclass(frozen=True)
class FairTrial(Trial):
    """A trial that says whether the model's tasks ``are_new``, and whether it ``is_pretrained``."""

    are_new: bool
    is_pretrained: bool

    @property
    def prefers_model(self) -> bool:
        """Whether the model is the better choice for new tasks."""
        return is_clear_lead(find_leads(self.compare()), STOP_Z) or self._gets_tie

    @property
    def _gets_tie(self) -> bool:
        leads = find_leads(self.compare())
        if self.are_new or not self.is_pretrained or not leads:
            return False
        if is_behind(leads) or is_clear_lead(leads, STOP_Z):
            return False
        return bool(np.sign(leads).mean() >= -_TIE_SHARE)

    def describe(self, stage: str) -> str:
        """Also say which tasks were played."""
        text = super().describe(stage)
        if self.are_new:
            return f"{text} Each had a word that neither has learned from."
        if self._gets_tie:
            return f"{text} Too few tasks have new words, so the pretrained model gets the tie."
        return text


def play_fair_trial(
    game: Collector,
    settings: PlaySettings,
    teacher: BaseActor,
    prior: RootPrior,
    *,
    known_words: Set[str],
    key: str,
    is_pretrained: bool,
) -> FairTrial:
    """Let the ``teacher`` play the tasks of ``key``, and the ``prior`` as many as it takes."""
    seeds = [derive_seed(settings.seed, "trial", key, n) % 2**31 for n in range(2 * FAIR_TASKS)]
    played = game.play_tasks(teacher, seeds)
    whole = [episode for episode in played if episode.error is None]
    # Later texts depend on the teacher's moves, and would select the tasks that it has lost.
    new = [episode for episode in whole if find_words(episode.positions[:1]) - known_words]
    are_new = len(new) >= TASKS
    compared = put_repeats_last(new if are_new else whole)[:FAIR_TASKS]
    by_teacher = compared + [episode for episode in played if episode not in compared]
    trial = FairTrial(by_teacher, [], are_new=are_new, is_pretrained=is_pretrained)
    seeds = [episode.env_seed for episode in compared]
    play_rounds(game, settings, trial, seeds, prior, is_decided=_is_decided)
    return trial


def put_repeats_last(episodes: Sequence[Played]) -> list[Played]:
    """Return one episode of each first state, and then the others, so that few tasks are missed."""
    by_start: dict[object, Played] = {}
    for episode in episodes:
        state = episode.positions[0].moment
        by_start.setdefault((state.instruction, state.observation), episode)
    firsts = set(by_start.values())
    return sorted(episodes, key=lambda episode: episode not in firsts)


def find_words(positions: Iterable[Position]) -> set[str]:
    """Return the words of the instructions, observations and commands; none that has a digit."""
    texts: set[str] = set()
    for position in positions:
        state = position.moment
        texts.update((state.instruction, state.observation), state.commands)
    return set(_WORD.findall("\n".join(texts).lower()))


def _is_decided(leads: list[float]) -> bool:
    return is_behind(leads) or is_clear_lead(leads, _CERTAIN_Z)
