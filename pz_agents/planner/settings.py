"""Settings of the planner. The defaults are meant for every game, and need no preset."""

from __future__ import annotations

from typing import Any, ClassVar, Literal

from pydantic import Field

from pz_agents.acting.settings import PlaySettings
from pz_envs.catalog import find

Search = Literal["model", "none", "environment"]

MAX_TURNS = 50
"""The highest turn limit that a run takes without being told to."""


class PlannerSettings(PlaySettings):
    """What a run of the planner depends on."""

    own_algorithm: ClassVar[str] = "planner"

    algorithm: str = "planner"
    """The training algorithm."""

    steps: int = Field(default=30, ge=1)
    """Training steps; each collects episodes and learns from them."""

    episodes_per_step: int = Field(default=32, ge=1)
    """Episodes collected a step."""

    slots: int = Field(default=32, ge=1)
    """Episodes alive at once; their searches are one batch."""

    max_turns: int = Field(default=MAX_TURNS, ge=1)
    """Turn limit of an episode. Where it is not given: the environment's own, at most 50."""

    read_instruction: bool = True
    """Whether the networks read the sentences of the instruction that differ between tasks."""

    search: Search = "model"
    """Where to search: in the learned `model`; `none`, the control; or in the true `environment`,
    a reference that takes extra steps and needs a fully observed environment with snapshots."""

    expansions: int = Field(default=32, ge=1)
    """New edges that the search tries before each move, about. A training episode tries fewer once
    its graph has as many states."""

    memory: Literal["auto", "always", "never"] = "auto"
    """Whether the critic reads earlier turns. `auto`: once the observation alone fails to explain
    what happens. With memory there is no search in the model."""

    width: int = Field(default=32, ge=4)
    """Features of a token, in both networks."""

    layers: int = Field(default=3, ge=1)
    """Rounds of message passing, in both networks."""

    learning_rate: float = Field(default=4e-3, gt=0, allow_inf_nan=False)
    """Learning rate of AdamW."""

    updates: int = Field(default=32, ge=1)
    """Most updates of each network a step; one that predicts new episodes well takes fewer."""

    batch_size: int = Field(default=32, ge=1)
    """States that an update learns from; fewer if they are long."""

    capacity: int = Field(default=4096, ge=1)
    """Episodes that the replay keeps; the oldest are forgotten."""

    @classmethod
    def _complete(cls, values: dict[str, Any]) -> dict[str, Any]:
        if "max_turns" in values or not isinstance(values.get("env"), str):
            return values
        return {**values, "max_turns": min(find(values["env"]).max_turns, MAX_TURNS)}
