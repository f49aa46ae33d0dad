"""Lessons in recovery: the tutor plays with mistakes, and its probabilities are the targets.

The mistakes are its own samples, and commands that the game does not list. A language model makes
both kinds, and would otherwise never have seen what to do next.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from pz_agents.acting.actor import Choice, Position
from pz_agents.acting.collector import Played
from pz_agents.acting.root_prior import PriorInput
from pz_agents.acting.settings import PlaySettings
from pz_agents.planner.distill.shortening import PlayTasks, read_best
from pz_agents.planner.replay import Episode
from pz_agents.planner.warm_start.actor import WarmActor
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.texts import Texts
from pz_envs.textenv import known_commands

_TARGET_TEMPERATURE = 0.5

_UNLISTED_SHARE = 0.12
"""Of a lesson's turns."""

_OWN_TASK_SHARE = 2 / 3
"""Of the unlisted commands. They are right at another time; the others are of another task."""


class Lesson(NamedTuple):
    """An episode, and each turn's target [A] over its list; without them, the played commands."""

    episode: Episode
    targets: Sequence[Floats] = ()


class TutorActor(WarmActor):
    """Samples from the targets, which are the choices' ``policy``."""

    plays_inline = True

    def __init__(self, tutor: WarmPolicy, settings: PlaySettings) -> None:
        super().__init__(tutor, Texts(), settings, settings.slots)

    def _choose(self, state: PriorInput, rng: np.random.Generator) -> Choice:
        target = _sharpen(self._prior.predict(state))
        command = state.commands[rng.choice(len(target), p=target)]
        return Choice(self._texts.intern(command), target, 0.0)


class _ErringActor(TutorActor):
    """Samples at temperature 1, and at times sends an unlisted command of the ``solutions``.

    The tutor does not read such a turn if the list stays the same. It would count the command as
    done.
    """

    def __init__(
        self, tutor: WarmPolicy, settings: PlaySettings, solutions: Sequence[Episode]
    ) -> None:
        super().__init__(tutor, settings)
        self._by_instruction = {episode.instruction: episode.commands for episode in solutions}
        self._all_commands = [command for episode in solutions for command in episode.commands]
        self._states: dict[int, PriorInput] = {}

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        if before is not None:
            state = self._states[slot]
            is_unchanged = set(known_commands(info) or ()) == set(state.commands)
            if is_unchanged and self._texts.string(before) not in state.commands:
                return Position(slot, 0, (), before, replace(state, observation=observation))
        position = super().position(slot, observation, info, before)
        self._states[slot] = position.prior_input
        return position

    def _choose(self, state: PriorInput, rng: np.random.Generator) -> Choice:
        probs = self._prior.predict(self._states[state.slot])
        command = state.commands[rng.choice(len(probs), p=probs)]
        if rng.random() < _UNLISTED_SHARE:
            own = self._by_instruction.get(state.instruction)
            pool = own if own and rng.random() < _OWN_TASK_SHARE else self._all_commands
            if unlisted := [other for other in pool if other not in state.commands]:
                command = unlisted[rng.integers(len(unlisted))]
        return Choice(self._texts.intern(command), _sharpen(probs), 0.0)


def play_lessons(
    play: PlayTasks,
    tutor: WarmPolicy,
    settings: PlaySettings,
    seeds: Sequence[int],
    solutions: Sequence[Episode],
) -> list[Lesson]:
    """Return the best episodes with mistakes. The ``solutions`` supply the unlisted commands.

    If one of these ends a game, there is no recovery to learn, and the tasks are played without.
    """
    actor = _ErringActor(tutor, settings, solutions)
    played = play(actor, seeds)
    if solutions and any(_is_forfeit(episode, actor.texts) for episode in played):
        return play_lessons(play, tutor, settings, seeds, solutions=())
    targets = {one.env_seed: [choice.policy for choice in one.choices] for one in played}
    return [
        Lesson(episode, targets[seed]) for episode, seed in read_best(played, actor.texts).items()
    ]


def _is_forfeit(episode: Played, texts: Texts) -> bool:
    """Return whether the game has failed, or was lost by an unlisted command."""
    if episode.error is not None:
        return True
    is_listed = (
        texts.string(episode.choices[-1].command) in episode.positions[-2].prior_input.commands
    )
    return episode.terminated and not episode.won and not is_listed


def _sharpen(probs: Floats) -> Floats:
    weights: Floats = probs ** (1 / _TARGET_TEMPERATURE)
    return weights / float(weights.sum())
