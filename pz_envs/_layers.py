"""The Gymnasium wrappers around a game, and what each of them changes."""

from typing import Any

import gymnasium
from gymnasium.wrappers import OrderEnforcing, PassiveEnvChecker, RecordEpisodeStatistics

_PASSIVE = (OrderEnforcing, PassiveEnvChecker, RecordEpisodeStatistics)


def list_wrappers(env: object) -> list[Any]:
    """Return the wrappers that may change an episode, the outermost first."""
    wrappers = []
    while isinstance(env, gymnasium.Wrapper):
        if type(env) not in _PASSIVE:
            wrappers.append(env)
        env = env.env
    return wrappers


def overrides(wrapper: object, method: str) -> bool:
    """Return whether a wrapper has a ``method`` that is not one of Gymnasium's."""
    return not getattr(type(wrapper), method).__module__.startswith("gymnasium.")


def changes_observations(wrapper: Any) -> bool:
    """Return whether a wrapper is an ``ObservationWrapper``, or has its own observation space."""
    has_own_space = getattr(wrapper, "_observation_space", None) is not None
    return has_own_space or isinstance(wrapper, gymnasium.ObservationWrapper)
