"""What the rules know of a run's games: their kind, and the bundled model that is for them."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from pz_agents.algorithms import learns_from_rewards
from pz_agents.settings.presets import read_table
from pz_agents.settings.probe import has_unlisted_turns, probe_traits
from pz_envs import catalog

Game = tuple[str, Mapping[str, Any]]
"""An environment and its arguments."""


class Start(NamedTuple):
    """The bundled models for a game, and what works there; see ``tables/games.toml``."""

    model: str = "mini"
    prior: str = ""
    max_turns: int = 0
    rl: Mapping[str, Any] = {}
    match: str = ""
    when: Mapping[str, Any] = {}
    needs: Mapping[str, Any] = {}
    lists: Mapping[str, Any] = {}
    is_new: bool = False
    fresh_steps: int = 0
    without_chance: Mapping[str, Any] = {}

    def fits(self, env: str, kwargs: Mapping[str, Any]) -> bool:
        """Return whether this start is for the game."""
        row = catalog.find(env)
        kwargs = {**row.kwargs, **kwargs}
        agrees = all(kwargs.get(name) in (None, value) for name, value in self.when.items())
        return agrees and self.match == row.family and self.needs.items() <= kwargs.items()


class Games(list[Game]):
    """The games of a run, each with one attempt; none for a run on files."""

    attempts = 1
    """The most that one of them has in the run."""

    @property
    def are_fixed(self) -> bool:
        """Whether every episode of each game is the same task."""
        return bool(self) and all(probe_traits(*game).is_fixed for game in self)

    @property
    def have_lists(self) -> bool:
        """Whether each game has admissible commands."""
        return bool(self) and all(lists_commands(*game) for game in self)

    @property
    def always_list(self) -> bool:
        """Whether each game has them in every turn."""
        return self.have_lists and not any(has_unlisted_turns(*game) for game in self)

    @property
    def are_bundled(self) -> bool:
        """Whether all games are pz's."""
        return all(catalog.find(env).id.startswith("pz/") for env, _ in self)

    @property
    def start(self) -> Start:
        """The first bundled start that is for all games; else one without a ``match``."""
        starts = (Start(**entry) for entry in read_table("games", "start") if self)
        fitting = (start for start in starts if all(start.fits(*game) for game in self))
        return next(fitting, Start(is_new=True))

    @property
    def prior(self) -> str:
        """The bundled model that guides a search in these games."""
        if not self.start.match and self.are_fixed:
            return "mini-prior"
        return self.start.prior or self.start.model


def list_games(env: str, kwargs: Mapping[str, Any], shares: Any, *, is_search: bool) -> Games:
    """Return the games of `env`, `env_kwargs` and `envs`. A search gives all the same arguments."""
    given = [(env, kwargs)]
    for share in shares if isinstance(shares, list | tuple) else [shares]:
        entry: dict[str, Any] = {"env": share} if isinstance(share, str) else dict(share)
        shared = kwargs if is_search or entry["env"] == env else {}
        given.append((entry["env"], {**shared, **entry.get("env_kwargs", {})}))
    games = Games()
    for name, arguments in given:
        attempts, own = catalog.split_attempts(name, arguments)
        games.append((name, own))
        games.attempts = max(games.attempts, attempts)
    return games


def lists_commands(env: str, kwargs: Mapping[str, Any]) -> bool:
    """Return whether a game has admissible commands."""
    is_hidden = kwargs.get("admissible_commands") is False
    return not is_hidden and probe_traits(env, kwargs).lists_commands


def find_obstacle(algorithm: str, agent: str, games: Games, *, probes: bool) -> str | None:
    """Return why a run cannot return to states; None if it can. ``probes`` plays its game."""
    if not learns_from_rewards(algorithm):
        return "the algorithm does not learn from rewards"
    if agent != "zeroshot":
        return "only the agent `zeroshot` can replay an episode"
    if len(games) != 1:
        return "the run has several games" if games else "the run has no game"
    if games.attempts > 1:
        return "the game begins again after a loss"
    if not probes:
        return None
    traits = probe_traits(*games[0], for_route=True)
    if not traits.can_snapshot:
        return "the game has no snapshots"
    return None if traits.is_fixed else "the game has chance, or differs between episodes"
