"""The settings that all methods share which choose from lists of commands."""

from __future__ import annotations

import pydantic

from pz_agents.training.settings import RunSettings


class PlaySettings(RunSettings):
    """How a trainer that chooses from lists of commands collects its episodes."""

    episodes_per_step: int = pydantic.Field(default=8, ge=1)
    """Episodes collected a step, of each game."""

    turns_per_step: int = pydantic.Field(default=0, ge=0)
    """Environment steps collected a step, of each game, in place of `episodes_per_step`. A run then
    takes exactly `steps` times as many. 0: whole episodes are counted."""

    slots: int = pydantic.Field(default=8, ge=1)
    """Episodes of a game alive at once; their searches are one batch."""

    read_instruction: bool = False
    """Whether a state's text begins with the task's instruction; for families whose goal stands
    nowhere else."""

    read_room: bool = False
    """Whether a state's text begins with the score and the heading of the player's room."""

    @property
    def games(self) -> tuple[str, ...]:
        """All games, each once."""
        return (self.env,)
