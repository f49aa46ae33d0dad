"""The planner's warm start as the prior of a latent run. pz chooses this for no new run.

It is here so that stored runs play and resume. No other file of this folder imports the planner.
"""

from collections.abc import Callable
from pathlib import Path

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector
from pz_agents.acting.phases import Phase
from pz_agents.acting.policy_files import find_start
from pz_agents.planner.warm_start.actor import WarmActor as WarmActor
from pz_agents.planner.warm_start.actor import WarmPrior as WarmPrior
from pz_agents.planner.warm_start.actor import warn_of_mode
from pz_agents.planner.warm_start.phases import SearchAfterWarmUp, WarmUp
from pz_agents.planner.warm_start.policy import WarmPolicy as WarmPolicy
from pz_agents.planner.warm_start.state import WarmStart as WarmStart
from pz_agents.unizero.settings import LatentSettings


def open_warm_start(
    settings: LatentSettings, resumed: Path | None, build_search: Callable[[Collector], BaseActor]
) -> tuple[WarmStart, list[Phase]]:
    """Return the warm start of a run that has one, and the run's phases."""
    assert settings.warm_start is not None
    warm_start = WarmStart(settings, settings.warm_start, resumed, find_start(settings))
    search = SearchAfterWarmUp(warm_start, build_search, stop_early=settings.stop_early)
    return warm_start, [WarmUp(warm_start), search]


def load_warm_policy(policy: Path, mode: str, simulations: int | None) -> WarmPolicy:
    """Return a stored warm start. It never plays in place of a search that was asked for."""
    warn_of_mode(mode)
    warm_policy = WarmPolicy.load(policy)
    warm_policy.plays_alone &= simulations in (None, 1)
    return warm_policy
