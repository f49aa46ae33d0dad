"""Plays scripted episodes of a game, so that plans and presets can see what it is like.

A script is the game's expert, or random commands from a seeded generator. No model is loaded, and
no rule here knows any environment.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from pz_envs.textenv import Info, TextEnv

Script = Callable[[Info], "str | None"]
"""From a turn's info to its command; None ends the episode."""


class Move(NamedTuple):
    """One turn of a scripted episode.

    Attributes:
        observation: what the script saw, with its ``info``.
        command: what it played. None: it had no command, and the game stayed as it was.
        result: the observation after the command, with ``next_info`` and ``reward``.
        is_last: the game ended the episode.
    """

    observation: str
    info: Info
    command: str | None
    result: str
    next_info: Info
    reward: float = 0.0
    is_last: bool = False


def play_script(
    env: TextEnv, script: Script, seed: int, max_turns: int, *, for_expert: bool = False
) -> Iterator[Move]:
    """Yield the moves of one episode; ``for_expert`` asks for the one that the expert knows."""
    observation, info = env.reset(seed=seed, options={"expert": True} if for_expert else None)
    for _ in range(max_turns):
        if (command := script(info)) is None:
            yield Move(observation, info, None, result=observation, next_info=info)
            return
        result, reward, terminated, truncated, next_info = env.step(command)
        is_last = terminated or truncated
        yield Move(observation, info, command, result, next_info, reward=reward, is_last=is_last)
        if is_last:
            return
        observation, info = result, next_info


def make_random_script(env: TextEnv, rng: np.random.Generator) -> Script:
    """Return a script that plays a listed command, or else the game's own random action."""

    def choose(info: Info) -> str | None:
        commands = info["admissible_commands"]
        return commands[rng.integers(len(commands))] if commands else env.random_action(rng)

    return choose
