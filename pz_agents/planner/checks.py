"""Checks before a run that the planner can play its environment."""

import contextlib

from pz_agents.planner.settings import PlannerSettings
from pz_envs.catalog import make_env
from pz_envs.errors import ConfigError
from pz_envs.textenv import TextEnv, known_commands


def check_environment(name: str, settings: PlannerSettings) -> None:
    """Raise a ``ConfigError`` if the game ``name`` lists no commands, or may not be searched."""
    made = make_env(name, purpose="train", **{"admissible_commands": True, **settings.env_kwargs})
    with contextlib.closing(made) as env:
        if known_commands(env.reset(seed=0)[1]) is None:
            raise ConfigError(
                f"the planner chooses from a list of commands, and {name} lists none. "
                "Return them as `admissible_commands` at every turn, or train a language model, "
                "which writes its replies: --algorithm grpo"
            )
        if settings.search == "environment":
            check_searchable(env, settings)


def check_searchable(env: TextEnv | None, settings: PlannerSettings) -> None:
    """Raise a ``ConfigError`` unless a search of the true ``env`` learns only its rules."""
    if env is None or not (env.fully_observed and env.can_snapshot):
        raise ConfigError(
            "`search=environment` needs an environment with `can_snapshot` and `fully_observed`, "
            f"which {env.family if env else settings.env} is not: snapshots would show the search "
            "hidden cards or dice. Take `search=model`"
        )
    if conflict := settings.explain_search_conflict():  # a player may change the run's search
        raise ConfigError(conflict)
