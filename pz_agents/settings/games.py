"""What the rules know of a run's games: their kind, and the bundled model that is for them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from pz_agents.algorithms import learns_from_rewards
from pz_agents.config import set_nested
from pz_agents.models._specs import SPECIALISTS
from pz_agents.settings.draft import Choice, Draft
from pz_agents.settings.presets import read_table
from pz_agents.settings.probe import probe_one_game, probe_traits
from pz_envs import catalog
from pz_envs.errors import ConfigError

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
    without_chance: Mapping[str, Any] = {}


def list_games(run: Draft) -> list[Game]:
    """Return a run's games, with the arguments that they have so far; none for a run on files."""
    if run["datasets"]:
        return []
    env, kwargs, shares = run["env"], run["env_kwargs"], run.peek("envs") or ()
    games = [(env, kwargs)]
    for share in shares if isinstance(shares, list | tuple) else [shares]:
        entry: dict[str, Any] = {"env": share} if isinstance(share, str) else dict(share)
        shared = kwargs if run.kind.own_algorithm or entry["env"] == env else {}
        games.append((entry["env"], {**shared, **entry.get("env_kwargs", {})}))
    return games


def is_fixed(games: list[Game]) -> bool:
    """Return whether every episode of each game is the same task."""
    return bool(games) and all(probe_traits(*game).is_fixed for game in games)


def lists_commands(games: list[Game]) -> bool:
    """Return whether each game has admissible commands."""
    is_hidden = any(kwargs.get("admissible_commands") is False for _, kwargs in games)
    return bool(games) and not is_hidden and all(probe_traits(*g).lists_commands for g in games)


def has_own_game(games: list[Game]) -> bool:
    """Return whether a game is not one of pz's."""
    return not all(catalog.find(env).id.startswith("pz/") for env, _ in games)


def find_start(games: list[Game]) -> Start:
    """Return the first bundled start that is for all ``games``; else one without a ``match``."""

    def fits(start: Start, env: str, kwargs: Mapping[str, Any]) -> bool:
        row = catalog.find(env)
        kwargs = {**row.kwargs, **kwargs}
        agrees = all(kwargs.get(name) in (None, value) for name, value in start.when.items())
        return agrees and start.match == row.family and start.needs.items() <= kwargs.items()

    for entry in read_table("games")["start"] if games else ():
        if all(fits(Start(**entry), *game) for game in games):
            return Start(**entry)
    return Start(is_new=True)


def find_easy_tasks(run: Draft, model: str) -> dict[str, Any]:
    """Return the arguments of the tasks that ``model`` knows, if it is a bundled specialist."""
    games = list_games(run)
    if run.record is not None or model not in SPECIALISTS or len(games) != 1:
        return {}
    easy = read_table("games")["easy_tasks"].get(catalog.find(run["env"]).id, {})
    return dict(easy) if find_start(games).match else {}


def choose_prior(games: list[Game]) -> str:
    """Return the bundled model that guides a search in these games."""
    start = find_start(games)
    if not start.match and is_fixed(games):
        return "mini-prior"
    return start.prior or start.model


def require_bundled_model(run: Draft, key: str, model: str) -> Iterator[Choice]:
    """Refuse a run on free text that names no model under ``key``; a smoke run takes ``model``."""
    values: dict[str, Any] = {}
    set_nested(values, key, model if run["smoke_run"] else "")
    yield Choice("any model can show that a run works", values)
    if not run[key]:
        raise ConfigError(
            "these tasks list no commands, and no bundled model can write replies to them. Name a "
            "pretrained model, e.g. --model smollm2"
        )


def find_obstacle(algorithm: str, agent: str, games: list[Game], *, probes: bool) -> str | None:
    """Return why a run cannot return to states; None if it can. ``probes`` plays its game."""
    if not learns_from_rewards(algorithm):
        return "the algorithm does not learn from rewards"
    if agent != "zeroshot":
        return "only the agent `zeroshot` can replay an episode"
    if len(games) != 1:
        return "the run has several games" if games else "the run has no game"
    if not probes or (traits := probe_one_game(*games[0])) is None:
        return None
    if not traits.can_snapshot:
        return "the game has no snapshots"
    return None if traits.is_fixed else "the game has chance, or differs between episodes"
