"""Gives workers the games that the run's own process has registered with Gymnasium."""

from collections.abc import Iterable

import gymnasium

from pz_agents.sdk.object_names import name_of
from pz_agents.training.settings import RunSettings
from pz_envs import catalog


def name_registrations(settings: RunSettings) -> list[str]:
    """Return a name that any process can load for each such registration among a run's games.

    Raises:
        ConfigError: a registration cannot be pickled.
    """
    shares = getattr(settings, "envs", ())
    envs = {settings.env, *(share.env for share in shares)} & gymnasium.registry.keys()
    specs = (gymnasium.spec(env) for env in sorted(envs) if catalog._is_users(catalog.find(env)))
    return [name_of(spec) for spec in specs if not str(spec.entry_point).startswith("gymnasium.")]


def register_games(names: Iterable[str]) -> None:
    """Register in this process what ``name_registrations`` has named."""
    for spec in map(catalog.load_object, names):
        gymnasium.registry.setdefault(spec.id, spec)
