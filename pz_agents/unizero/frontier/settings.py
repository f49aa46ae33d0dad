"""Settings of the preset `frontier`."""

from __future__ import annotations

from pydantic import Field

from pz_agents.config import Settings


class ExploreSettings(Settings):
    """How episodes return to recorded states and explore from there."""

    explore_turns: int = Field(default=40, ge=1)
    """Turns that an episode plays after its return, within `max_turns`."""

    top_share: float = Field(default=0.6, gt=0, le=1)
    """Chance of returning to the highest score. Each lower score gets this share of the rest."""


class FrontierSettings(ExploreSettings):
    """How episodes return and explore, and what the networks do beside the graph."""

    search_share: float = Field(default=0.1, ge=0, le=1)
    """Share of episodes in which the search plays after the return. It also plays every episode
    whose first state is new."""

    best_share: float = Field(default=0.6, ge=0, lt=1)
    """Share of every batch that comes from the best episodes, which the policy imitates."""

    prior_power: float = Field(default=0.5, ge=0)
    """While exploring, an untried command's weight is multiplied by its probability under the
    language model, relative to uniform, to this power."""
