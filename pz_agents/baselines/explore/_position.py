"""``Position``: a state of the search, with what it takes to play on from there."""

from dataclasses import dataclass

from pz_agents.baselines.explore.knowledge import State
from pz_envs.textenv import World

Commands = dict[str, float]
"""Admissible commands, each with the prior's weight; their mean is 1."""


@dataclass(slots=True, eq=False)
class Position:
    """A state to play on from: ``saved`` is its snapshot once it is kept."""

    state: State
    world: World
    saved: bytes = b""
    commands: Commands | None = None
