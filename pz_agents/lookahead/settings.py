"""Settings of the world model for new tasks."""

from __future__ import annotations

from pydantic import Field

from pz_agents.config import Settings


class TaskSettings(Settings):
    """How far the search looks ahead, and how much it may change the policy."""

    depth: int = Field(default=2, ge=0, le=4)
    """Most turns that the search looks ahead. 0: the same network trains and plays without it."""

    max_gain: float = Field(default=2.0, gt=0, allow_inf_nan=False)
    """Most nats by which the search raises or lowers a command's logit."""

    value_per_nat: float = Field(default=0.15, gt=0, allow_inf_nan=False)
    """The advantage that is worth one nat, in standard deviations of the return."""

    goal_bonus: float = Field(default=0.0, allow_inf_nan=False)
    """A control: nats added to the prior's score for each word of the instruction in a command."""

    repeat_penalty: float = Field(default=0.0, allow_inf_nan=False)
    """A control: nats taken from the prior's score for each time that a command was played."""
