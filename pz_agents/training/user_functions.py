"""Loads the functions that a run's settings name, and calls the one for `eval_metrics`."""

from collections.abc import Callable, Sequence
from typing import Any

from pz_agents.errors import AgentError
from pz_agents.sdk.loading import load_object
from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError


def load_function(spec: str) -> Callable[..., Any]:
    """Return the function that ``package.module:name`` or ``path/file.py:name`` names.

    Raises:
        ConfigError: ``spec`` is not of that form, or names something that cannot be called.
        AgentError: there is no such module, file or name.
    """
    if ":" not in spec:
        raise ConfigError(
            f"`{spec}` names no function; give package.module:name or path/file.py:name"
        )
    function = load_object(spec)
    if not callable(function):
        raise ConfigError(f"{spec} is a {type(function).__name__} and no function")
    return function  # type: ignore[no-any-return]  # callable


def call_metrics(spec: str, played: Sequence[Trajectory]) -> dict[str, float]:
    """Return what the function that ``spec`` names measures of episodes.

    Raises:
        ConfigError: ``spec`` names no function.
        AgentError: the function is not there, raised, or gave something else than numbers.
    """
    function = load_function(spec)
    try:
        answer = function(list(played))
        return {str(name): float(value) for name, value in dict(answer).items()}
    except Exception as error:  # foreign code: whatever it raises, there are no metrics
        raise AgentError(f"the metrics of {spec} raised {type(error).__name__}: {error}") from error
