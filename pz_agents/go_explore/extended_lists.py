"""Adds the commands of ``missing_commands`` to the lists that actors choose from.

A policy keeps only those that its best paths play: its network has learned little of the others.
It never searches for more.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position
from pz_agents.acting.settings import PlaySettings
from pz_agents.go_explore.explorer import state_of
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.paths import moves_of
from pz_agents.training._run_files import read_json, write_json
from pz_agents.worldmodel.texts import Texts
from pz_envs.textenv import TextEnv

_FILE = "missing_commands.json"

CommandsByPlace = Mapping[str, Sequence[str]]


def extend_list(position: Position, commands: Sequence[str], texts: Texts) -> Position:
    """Return a position with ``commands`` at the end of its list. Its text stays the same."""
    if not commands:
        return position
    return replace(
        position,
        commands=(*position.commands, *map(texts.intern, commands)),
        prior_input=replace(
            position.prior_input, commands=(*position.prior_input.commands, *commands)
        ),
        unlisted=len(commands),
    )


def find_needed_commands(graphs: Iterable[StateGraph]) -> CommandsByPlace:
    """Return the unlisted commands that the best paths play."""
    needed: dict[str, set[str]] = {}
    searched = [graph for graph in graphs if graph.missing.searches]
    for end in (end for graph in searched for end in graph.committed_ends):
        for state, command in moves_of(end.path()):
            if command in state.unlisted:
                needed.setdefault(state.place, set()).add(command)
    return {place: sorted(commands) for place, commands in needed.items()}


def save_needed_commands(graphs: Iterable[StateGraph], policy: Path) -> None:
    """Write the unlisted commands of the best paths into a policy's folder, if they have any."""
    if needed := find_needed_commands(graphs):
        write_json(policy / _FILE, {"commands": needed})


def read_needed_commands(policy: Path) -> CommandsByPlace:
    """Return the unlisted commands of a stored policy."""
    return dict(read_json(policy / _FILE)["commands"]) if (policy / _FILE).exists() else {}


def offer_commands(player: BaseActor, needed: CommandsByPlace, settings: PlaySettings) -> BaseActor:
    """Return an actor that lets ``player`` also choose the ``needed`` commands."""
    return _ExtendingActor(player, needed, settings) if needed else player


class _ExtendingActor(BaseActor):
    def __init__(self, player: BaseActor, needed: CommandsByPlace, settings: PlaySettings) -> None:
        super().__init__(player.texts, settings, slots=0)  # the player keeps the episodes
        self._player, self._needed = player, needed
        self._envs: dict[int, TextEnv | None] = {}

    def note_step(self, slot: int, env: TextEnv | None, reward: float) -> None:
        self._envs[slot] = env
        self._player.game = self.game
        self._player.note_step(slot, env, reward)

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        position = self._player.position(slot, observation, info, before)
        needed = self._needed.get(state_of(position, by_room=True).place)
        env = self._envs.get(slot)
        if not needed or env is None or position.prior_input.offer:
            return position
        return extend_list(position, env.find_unlisted_commands(needed), self._texts)

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        return self._player.choose(positions, rngs)
