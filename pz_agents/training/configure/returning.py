"""Says whether a run can use ``return_to_states``, and what `recommended` chooses with it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from pz_agents.algorithms import learns_from_rewards
from pz_agents.training.configure.cases import Start, explain, list_games
from pz_agents.training.configure.env_probe import probe_one_game
from pz_agents.training.configure.origins import Source

_CHANCE = "the game has chance, or differs between episodes"


class ReturningPlan(NamedTuple):
    """Whether a run returns to states, and the preset's sources that say so."""

    is_on: bool
    sources: list[Source]


def find_obstacle(given: Mapping[str, Any], *, probes: bool = True) -> str | None:
    """Return why a run with these settings cannot return to states; None if it can.

    With ``probes`` its game is played briefly.
    """
    algorithm, games = str(given.get("algorithm", "grpo")), list_games(given, "")
    if not learns_from_rewards(algorithm):
        return "the algorithm does not learn from rewards"
    if given.get("agent", "zeroshot") != "zeroshot":
        return "only the agent `zeroshot` can replay an episode"
    if len(games) != 1:
        return "the run has several games" if games else "the run has no game"
    if not probes or (traits := probe_one_game(*games[0])) is None:
        return None
    if not traits.can_snapshot:
        return "the game has no snapshots"
    return None if traits.is_fixed else _CHANCE


def plan_returning(given: Mapping[str, Any], start: Start, *, chooses_tasks: bool) -> ReturningPlan:
    """Return the plan of a run in a fixed game; with ``chooses_tasks`` it may fix its seed."""
    if given.get("return_to_states") is False or find_obstacle(given, probes=False):
        return ReturningPlan(False, [])
    sources, kwargs = [], given.get("env_kwargs", {})
    if start.without_chance and chooses_tasks:
        kwargs = {**start.without_chance, **kwargs}
        sources.append(explain("a route needs one game", {"env_kwargs": start.without_chance}))
    if not start.without_chance:
        obstacle = find_obstacle(given)
    elif start.without_chance.items() <= kwargs.items():
        obstacle = None
    else:
        needed = (f"env_kwargs.{name}={value}" for name, value in start.without_chance.items())
        obstacle = f"the game has chance without {' '.join(needed).lower()}"
    if obstacle:
        return ReturningPlan(False, [explain(obstacle, {"return_to_states": False})])
    sources.append(explain("every episode is the same game", {"return_to_states": True}))
    return ReturningPlan(True, sources)
