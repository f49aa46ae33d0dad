"""The reward function of the matrix `alfworld-rl`. Stored cells name this module."""

from collections.abc import Sequence
from statistics import fmean
from typing import Any

from pz_agents.types import Trajectory

PENALTY = 0.1
"""What verl-agent takes from a turn with a malformed reply; a win pays 10."""


def penalize_malformed(trajectories: Sequence[Trajectory], **_: Any) -> list[float]:
    """Return minus ``PENALTY`` times each episode's share of malformed replies."""
    return [
        -PENALTY * fmean(bool(step.notes.get("malformed")) for step in trajectory.steps)
        for trajectory in trajectories
    ]
