"""What the memory plan needs to know of a run, whatever its algorithm."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from pz_agents.training.settings import TrainSettings

USED_TURNS = 0.5
"""Share of the turns an episode may take that it takes."""


class Workload(NamedTuple):
    """A run's language model, and what stands beside it.

    training: the settings of its learner and its engines.
    prompt_tokens: the tokens that a row begins with; 0: not known.
    is_frozen: it is not trained.
    copies: further copies of it that sample in the run's process.
    world_model_bytes: what a world model takes of the first GPU.
    names: the run's own dotted names for settings of ``training``, where they differ.
    slots: the episodes whose prompts a prior keeps in its prefix cache; 0: it is no prior.
    reads_states: the run's process reads every state itself, also beside engines.
    keeps_rounded: its learner uses ``keep_rounded_weights``.
    """

    training: TrainSettings
    prompt_tokens: int = 0
    is_frozen: bool = False
    copies: int = 0
    world_model_bytes: int = 0
    names: Mapping[str, str] = {}
    slots: int = 0
    reads_states: bool = False
    keeps_rounded: bool = False


def find_workload(settings: Any) -> Workload | None:
    """Return the workload of a run; None if it has no language model that a plan covers."""
    if isinstance(settings, TrainSettings):
        return Workload(settings)
    workload: Workload | None = settings.workload() if hasattr(settings, "workload") else None
    return workload
