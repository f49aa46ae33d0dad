"""Names of earlier releases that ``pz_agents`` no longer has, built from their successors."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Protocol, runtime_checkable

import pydantic

from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError

C_BASE = 19652.0
NOISE_ALPHA = 0.3
EARLIER = frozenset({"plateau_patience", "kl_horizon"})


@runtime_checkable
class Learner(Protocol):
    """An agent that learns from finished episodes and can be saved."""

    def update(self, trajectories: Sequence[Trajectory]) -> Mapping[str, float]:
        """Learn from ``trajectories`` and return metrics."""

    def save(self, folder: Path) -> None:
        """Write everything that is needed to go on."""

    def load(self, folder: Path) -> None:
        """Go on from what ``save`` wrote."""


def _check_runtime(name: str) -> str:
    from pz_agents.training.settings import TrainSettings

    field = TrainSettings.model_fields["runtime"]
    return str(pydantic.TypeAdapter(field.rebuild_annotation()).validate_python(name))


RuntimeName = Annotated[str, pydantic.AfterValidator(_check_runtime)]


def resolved(settings: Any) -> Any:
    """Return every setting and every option of the algorithm as plain values."""
    return settings.resolved()


def train_world_model(
    settings: Any,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: Any = None,
    alter: Any = None,
    guide: Any = None,
) -> Path:
    """Train UniZero or PriorZero and return the folder of the final policy.

    Raises:
        ConfigError: ``guide`` is given; it had to be built from classes that were never public.
    """
    from pz_agents.training.run import train

    if guide is not None:
        raise ConfigError(
            "train(guide=) is no longer supported. Name a prior of your own in the settings: "
            "language.kind=./my_prior.py:Mine"
        )
    return train(settings, folder, resume=resume, on_progress=on_progress, alter=alter)


def train_hybrid(
    settings: Any,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: Any = None,
    runtime: Any = None,
) -> Path:
    """Train ``priorzero-ppo`` and return the folder of the final policy."""
    from pz_agents.training.run import train

    return train(settings, folder, resume=resume, on_progress=on_progress, runtime=runtime)
