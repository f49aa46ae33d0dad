"""The turns before a branch, for an agent that must show them in its prompt."""

from collections.abc import Iterator
from dataclasses import replace

from pz_agents.types import Step, Turn


def list_resumed_turns(turn: Turn) -> Iterator[tuple[Turn, Step]]:
    """Yield each of the episode's ``resumed_steps``, after the turn in which it was played.

    What a step does not record of ``info`` is that of ``turn``.
    """
    valid, reward = True, 0.0
    for index, step in enumerate(turn.episode.resumed_steps):
        info = {**turn.info, "valid": valid, "admissible_commands": step.admissible_commands}
        past = replace(turn, index=index, observation=step.observation, info=info, reward=reward)
        yield past, step
        valid, reward = step.valid, step.reward
