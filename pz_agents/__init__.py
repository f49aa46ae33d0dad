"""Agents for text environments: language models, rollouts, algorithms, trainers, and an SDK."""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pz_agents.algorithms import Algorithm
    from pz_agents.entrance import train
    from pz_agents.evaluation.runs import evaluate
    from pz_agents.models import load_model
    from pz_agents.protocols import Agent
    from pz_agents.rollout.evaluate import play_held_out
    from pz_agents.sdk.loading import load_agent

    __version__: str

__all__ = ["Agent", "Algorithm", "evaluate", "load_agent", "load_model", "play_held_out", "train"]

_MODULES = {
    "Agent": "protocols",
    "Algorithm": "algorithms",
    "evaluate": "evaluation.runs",
    "load_agent": "sdk.loading",
    "load_model": "models",
    "play_held_out": "rollout.evaluate",
    "train": "entrance",
}


def __getattr__(name: str) -> Any:
    """Import the public names when they are first used, so that ``--help`` is quick."""
    if name == "__version__":
        from pz_envs._version import VERSION

        return VERSION
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__, "__version__"})
