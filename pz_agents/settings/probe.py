"""A short, deterministic look at an environment: its commands and how long its episodes are.

It plays a few training tasks with fixed seeds, by the expert where there is one and by random
commands. No model is loaded. A game that is slow to load has its lists in ``tables/games.toml``.
"""

import functools
import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.settings import DATA_ENV
from pz_agents.rollout.probe import Move, Script, make_random_script, play_script
from pz_agents.settings.presets import read_table
from pz_envs import catalog
from pz_envs._inspection import find_turn_limit
from pz_envs.errors import DataError
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import Info, TextEnv, known_commands

_EPISODES = 12
_TURNS = 200
"""No further episode is begun after so many turns."""

_EXPERT_TURNS = 60
"""Turns that an expert may take where the catalogue allows fewer."""

_COMPARED_TURNS, _ROUTE_TURNS = 10, 60
"""Turns in which a game has to answer alike under every seed, to count as fixed; for a route."""

_SHAPED_TURNS = 4

_FEWEST_TURNS, _USUAL_TURNS = 10, 30

_LISTED_TURNS = 3
"""Turns of each episode whose commands are listed beside an expert; listing can be slow."""


@dataclass(frozen=True, slots=True)
class Probe:
    """What was seen of an environment.

    Attributes:
        limit: the turn limit of its catalogue row, or more if the expert needs more.
        tag: what its replies are wrapped in.
        lists: the admissible commands of each state that was listed; empty where it has none.
        replies: what the expert said.
        expert_turns: of the expert's longest episode; 0 without an expert.
        random_turns: of the longest episode of random commands; 0 with an expert.
    """

    limit: int
    tag: str = "answer"
    lists: tuple[tuple[str, ...], ...] = ()
    replies: tuple[str, ...] = ()
    expert_turns: int = 0
    random_turns: int = 0


def probe_environment(env: str, env_kwargs: Mapping[str, Any]) -> Probe:
    """Return what a few episodes show; of one that cannot be made here, only its turn limit.

    Raises:
        ConfigError: there is no such environment, or it does not take these arguments.
    """
    if env in (DATA_ENV, QUESTIONS_ENV):
        return Probe(limit=1)
    row = catalog.find(env)
    modes = read_table("games", "known_lists").get(row.family, {})
    if known := modes.get(str(env_kwargs.get("admissible_mode", "all"))):
        commands = tuple(known["commands"])
        is_listed = env_kwargs.get("admissible_commands") is not False
        return Probe(row.max_turns, "action", (commands * known["times"] * is_listed,), commands)
    return _look(_probe, env, env_kwargs) or Probe(row.max_turns)


def choose_turn_limit(probe: Probe) -> int:
    """Return about three times the expert's longest episode, or without an expert a usual limit."""
    if probe.expert_turns:
        turns = min(max(3 * probe.expert_turns, _FEWEST_TURNS), max(probe.expert_turns + 10, 50))
        return 1 if probe.expert_turns == 1 else min(turns, probe.limit)
    # Random play may lose long before good play wins, so its episodes only raise the limit.
    ended = probe.random_turns if probe.random_turns < probe.limit else 0
    return min(max(ended, _USUAL_TURNS), probe.limit)


@dataclass(frozen=True, slots=True)
class GameTraits:
    """What kind of game an environment is.

    Attributes:
        is_fixed: every episode is the same task, so that a path can be replayed.
        lists_commands: it has admissible commands.
        is_shaped: several turns of one random episode paid other than their gain in score.
        can_snapshot: False if it was played, and has no snapshots.
    """

    is_fixed: bool
    lists_commands: bool
    is_shaped: bool = False
    can_snapshot: bool = True


def probe_traits(env: str, env_kwargs: Mapping[str, Any], *, for_route: bool = False) -> GameTraits:
    """Return a game's traits: from its catalogue row where that says enough, else by playing.

    ``for_route`` always plays, and for longer.

    Raises:
        ConfigError: there is no such environment, or it does not take these arguments.
    """
    if env in (DATA_ENV, QUESTIONS_ENV):
        return GameTraits(is_fixed=False, lists_commands=False, can_snapshot=False)
    row = catalog.find(env)
    family = catalog.find_family(row.family)
    has_splits = bool(row.train_kwargs or row.eval_kwargs)
    declared = GameTraits(family.has_rooms and not has_splits, family.lists_commands)
    # An adventure's arguments may name one story in place of its splits.
    if row.family in catalog.families() and has_splits != family.has_rooms and not for_route:
        return declared
    turns = _ROUTE_TURNS if for_route else _COMPARED_TURNS
    return _look(_probe_traits, env, env_kwargs, turns) or declared


def has_unlisted_turns(env: str, env_kwargs: Mapping[str, Any]) -> bool:
    """Return whether random play meets a turn without a list. pz's own families are not played."""
    is_own = catalog.find(env).family in catalog.families()
    return not is_own and bool(_look(_meets_unlisted_turn, env, env_kwargs))


def _look(play: Callable[..., Any], env: str, env_kwargs: Mapping[str, Any], *args: int) -> Any:
    """Return what ``play`` sees of a game, once for each edit of its file; None if it is absent."""
    row = catalog.find(env)
    if catalog.missing(row) is not None:
        return None
    file = row.id.rpartition(":")[0]
    edited = os.stat(file).st_mtime_ns if os.path.isfile(file) else 0
    kwargs = json.dumps(dict(env_kwargs), sort_keys=True, default=str)
    try:
        return _look_once(play, row.id, kwargs, edited, *args)
    except DataError, OSError:  # the run's own check says which file is missing
        return None


@functools.lru_cache(maxsize=256)
def _look_once(play: Callable[..., Any], env_id: str, kwargs: str, edited: int, *args: int) -> Any:
    return play(env_id, json.loads(kwargs), *args)


def _open(env_id: str, kwargs: Mapping[str, Any], *, listing: bool = True) -> closing[TextEnv]:
    kwargs = {"admissible_commands": listing, **kwargs}
    return closing(catalog.make_env(env_id, purpose="train", **kwargs))


def _meets_unlisted_turn(env_id: str, kwargs: Mapping[str, Any]) -> bool:
    script, turns_left = _make_sorted_script(), _TURNS
    with _open(env_id, kwargs) as env:
        for number in range(_EPISODES):
            # A run survives an episode in which the game fails, so its probe must too.
            with suppress(Exception):
                turns = min(catalog.find(env_id).max_turns, turns_left)
                for move in play_script(env, script, _seed(number), turns):
                    if known_commands(move.info) is None:
                        return True
                    turns_left -= move.command is not None
            if not turns_left:
                break
    return False


def _probe_traits(env_id: str, kwargs: Mapping[str, Any], turns: int) -> GameTraits:
    """Play the same random commands under several seeds; a fixed game answers alike."""
    transcripts = set()
    with _open(env_id, kwargs) as env:
        for number in range(_EPISODES):
            moves = list(play_script(env, _make_sorted_script(), _seed(number), turns))
            first = moves[0]
            opening = (first.info["task_id"], first.info["instruction"], first.observation)
            played = [move for move in moves if move.command is not None]
            transcripts.add((*opening, *((move.result, move.reward) for move in played)))
            if len(transcripts) > 1:
                break
    shaped = (m.reward not in (0, m.next_info["score"] - m.info["score"]) for m in played)
    return GameTraits(
        is_fixed=len(transcripts) == 1,
        lists_commands=first.info["admissible_commands"] is not None,
        is_shaped=sum(shaped) >= _SHAPED_TURNS,
        can_snapshot=env.can_snapshot,
    )


def _probe(env_id: str, kwargs: Mapping[str, Any]) -> Probe:
    limit = find_turn_limit(env_id, kwargs)
    with _open(env_id, kwargs, listing=False) as env:
        tag, solved = env.reply_tag, list(_play(env, max(limit, _EXPERT_TURNS), by_expert=True))
    replies = tuple(move.command for episode in solved for move in episode if move.command)
    with _open(env_id, kwargs) as env:
        listed = list(_play(env, _LISTED_TURNS if replies else limit, by_expert=bool(replies)))
    moves = (move for episode in listed for move in episode)
    lists = tuple(tuple(move.info["admissible_commands"] or ()) for move in moves)
    longest = max(map(len, solved if replies else listed))
    if longest > limit:  # its arguments have made the tasks longer
        limit = 2 * longest
    return Probe(
        limit=limit,
        tag=tag,
        lists=lists,
        replies=replies,
        expert_turns=longest if replies else 0,
        random_turns=0 if replies else longest,
    )


def _play(env: TextEnv, max_turns: int, *, by_expert: bool) -> Iterator[list[Move]]:
    """Yield the episodes of the teacher, or of random commands."""
    turns = 0
    for number in range(_EPISODES):
        by_chance = make_random_script(env, generator(0, "probe", number))
        script = (lambda info: env.teacher_action()) if by_expert else by_chance
        episode = list(play_script(env, script, _seed(number), max_turns, for_expert=by_expert))
        yield episode
        turns += len(episode)
        if turns >= _TURNS:
            return


def _make_sorted_script() -> Script:
    """Return a script that draws from a turn's commands, whatever their order."""
    rng = generator(0, "probe")

    def choose(info: Info) -> str | None:
        commands = sorted(info["admissible_commands"] or ())
        return commands[rng.integers(len(commands))] if commands else None

    return choose


def _seed(number: int) -> int:
    return derive_seed(0, "probe", number) % 2**31
