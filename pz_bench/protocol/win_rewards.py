"""The reward functions of `alfworld-rl` and `webshop-rl`. An edit gives their cells new ids."""

from collections.abc import Sequence

from pz_agents.types import Trajectory


def ten_for_a_win(trajectories: Sequence[Trajectory]) -> list[float]:
    """Return 10 for each episode that was won, and 0 for a partial score."""
    return [10.0 * trajectory.success for trajectory in trajectories]


def no_bonus(trajectories: Sequence[Trajectory]) -> list[float]:
    """Return 0 for each episode, so that `env_reward` alone scales the game's reward."""
    return [0.0] * len(trajectories)
