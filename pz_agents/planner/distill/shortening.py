"""Cuts the loops out of an episode before a language model imitates it.

A loop leads back to the same list of commands or, where the list never changes, to the same text.
It may still have changed something unseen, so each cut is played again in the game, and is kept
only if the outcome is as good. A loop in which the player found something out stays: without it,
the model would learn to guess.
"""

import statistics
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position
from pz_agents.acting.collector import Played
from pz_agents.acting.settings import PlaySettings
from pz_agents.planner.lessons import find_imitation_bar
from pz_agents.planner.replay import Episode
from pz_agents.worldmodel.texts import Texts

MAX_REPLAYS = 12
"""Of one episode."""

_MAX_LENGTH = 2.0
"""A shortened episode is left out if it has over so many times the median turns."""

PlayTasks = Callable[[BaseActor, Sequence[int]], list[Played]]
"""Lets an actor play the training tasks with these seeds."""


class ReplayActor(BaseActor):
    """Plays ``commands`` in one episode, and ends it at the first that is not listed."""

    plays_inline = True

    def __init__(self, commands: Sequence[str], settings: PlaySettings) -> None:
        super().__init__(Texts(), settings, settings.slots)
        self._commands = commands

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Add a turn to the episode, without giving its texts numbers."""
        return Position(
            slot, 0, (), before, self._build_prior_input(slot, observation, info, before)
        )

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        """Return whether the next command can be played."""
        state = position.prior_input
        return state.turn < len(self._commands) and self._commands[state.turn] in state.commands

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command."""
        commands = (self._commands[position.prior_input.turn] for position in positions)
        return [Choice(self._texts.intern(command), np.zeros(0), 0.0) for command in commands]


def read_episode(played: Played, texts: Texts) -> Episode:
    """Return a whole episode as plain text; ``texts`` are those of its actor."""
    states = [position.prior_input for position in played.positions]
    return Episode(
        instruction=states[0].instruction,
        observations=[state.observation for state in states],
        lists=[state.commands for state in states],
        commands=[texts.string(choice.command) for choice in played.choices],
        rewards=list(played.rewards),
        terminated=played.terminated,
        won=bool(played.success),
    )


def replay_task(
    play: PlayTasks, settings: PlaySettings, seed: int, commands: list[str]
) -> Episode | None:
    """Play ``commands`` in the task of ``seed``; None if the game fails."""
    actor = ReplayActor(commands, settings)
    [played] = play(actor, [seed])
    return None if played.error else read_episode(played, actor.texts)


def read_best(played: Sequence[Played], texts: Texts) -> dict[Episode, int]:
    """Return the episodes of ``select_best``, each with its task's seed."""
    seeds = {read_episode(one, texts): one.env_seed for one in played if one.error is None}
    return {episode: seeds[episode] for episode in select_best(list(seeds))}


def shorten_best(
    play: PlayTasks, settings: PlaySettings, played: Sequence[Played], texts: Texts
) -> Iterator[Episode]:
    """Yield the best episodes without their loops."""
    best = read_best(played, texts)
    revealing = find_revealing(read_episode(one, texts) for one in played if one.error is None)
    lengths = [len(episode.commands) for episode in best]
    for episode, seed in best.items():
        shorter = shorten(episode, revealing, partial(replay_task, play, settings, seed))
        if len(shorter.commands) <= _MAX_LENGTH * statistics.median(lengths):
            yield shorter


def select_best(episodes: Sequence[Episode]) -> list[Episode]:
    """Return the won episodes; without any, those that earned most, unless none earned anything."""
    if won := [episode for episode in episodes if episode.won]:
        return won
    returns = [sum(episode.rewards) for episode in episodes]
    if not any(returns):
        return []
    bar = find_imitation_bar(returns)
    return [episode for episode, value in zip(episodes, returns, strict=True) if value >= bar]


def find_revealing(episodes: Iterable[Episode]) -> set[str]:
    """Return the commands that got different answers."""
    answers = defaultdict(set)
    for episode in episodes:
        for command, answer in zip(episode.commands, episode.observations[1:-1], strict=False):
            answers[command].add(answer)
    return {command for command, seen in answers.items() if len(seen) > 1}


def shorten(
    episode: Episode, revealing: Collection[str], replay: Callable[[list[str]], Episode | None]
) -> Episode:
    """Return ``episode`` without the loops that it can do without.

    Args:
        episode: as it was played.
        revealing: see ``find_revealing``.
        replay: plays commands in the episode's task; None if the game fails.
    """
    needed: set[tuple[str, ...]] = set()
    for _ in range(MAX_REPLAYS):
        cuts = _list_cuts(episode, revealing)
        cut = next((cut for cut in cuts if tuple(episode.commands[cut]) not in needed), None)
        if cut is None:
            break
        shorter = replay(episode.commands[: cut.start] + episode.commands[cut.stop :])
        if shorter is not None and is_as_good(shorter, episode):
            episode = shorter
        else:
            needed.add(tuple(episode.commands[cut]))
    return episode


def is_as_good(new: Episode, old: Episode) -> bool:
    """Return whether ``new`` keeps the win and the return of ``old``."""
    return new.won >= old.won and sum(new.rewards) >= sum(old.rewards) - 1e-9


def _list_cuts(episode: Episode, revealing: Collection[str]) -> Iterator[slice]:
    """Yield the loops, the longest first, and then single commands that were played before.

    A loop is first tried together with the move that led to it.
    """
    commands, lists = episode.commands, [*map(frozenset, episode.lists[:-1])]
    situations: Sequence[object] = lists if len(set(lists)) > 1 else episode.observations
    loops = []
    for start in range(len(commands)):
        for end in range(start + 1, len(commands)):
            last = commands[end - 1]
            if last in revealing and last not in commands[:start]:
                break
            if situations[end] == situations[start]:
                loops.append((start, end))
    for start, end in sorted(loops, key=lambda loop: loop[0] - loop[1]):
        if start and lists[start - 1] != lists[start] and commands[end] in lists[start - 1]:
            yield slice(start - 1, end)
        yield slice(start, end)
    for turn in range(1, len(commands) - 1):
        if (
            commands[turn] in commands[:turn]
            and commands[turn + 1] in lists[turn] != lists[turn + 1]
        ):
            yield slice(turn, turn + 1)
