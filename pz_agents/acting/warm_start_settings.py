"""Settings of the warm start, for both world models."""

from typing import Annotated

from pydantic import BeforeValidator, Field

from pz_agents.config import Settings


class WarmStartSettings(Settings):
    """A linear policy that learns from rewards, and then is the prior of the search."""

    steps: int = Field(default=44, ge=0)
    """The most steps of the run that train it. The search gets the others."""

    stop_early: bool = True
    """Whether its phase ends once its returns have stopped rising."""

    learning_rate: float = Field(default=0.25, gt=0, allow_inf_nan=False)
    """Learning rate of AdaGrad."""

    novelty: float = Field(default=1.0, ge=0, allow_inf_nan=False)
    """Initial weight of the count-based exploration bonus."""

    anchor: float = Field(default=0.1, ge=0, allow_inf_nan=False)
    """Initial weight of the cross-entropy to the untrained policy."""

    validation_share: float = Field(default=0.2, ge=0, le=0.4)
    """The share of a later step's episodes in which the search is compared with the warm start.
    0: there is no comparison, and the search always plays."""


OptionalWarmStart = Annotated[
    WarmStartSettings | None, BeforeValidator(lambda value: None if value == "none" else value)
]
