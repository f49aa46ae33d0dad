"""A short, deterministic look at an environment: its commands and how long its episodes are.

It plays a few training tasks with fixed seeds, by the expert where there is one and by random
commands. No model is loaded, and no rule here knows any environment.
"""

from __future__ import annotations

import functools
import json
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from operator import itemgetter
from typing import Any

from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.settings import DATA_ENV
from pz_agents.rollout.probe import Move, Script, make_random_script, play_script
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

_COMPARED_TURNS = 10
"""Turns in which a game has to answer alike under every seed, to count as fixed."""

_ROUTE_TURNS = 60
"""The same, to count as a game without chance."""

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
        instruction: that of the first episode.
        observations: those of the states in ``lists``.
    """

    limit: int
    tag: str = "answer"
    lists: tuple[tuple[str, ...], ...] = ()
    replies: tuple[str, ...] = ()
    expert_turns: int = 0
    random_turns: int = 0
    instruction: str = ""
    observations: tuple[str, ...] = ()


def probe_environment(env: str, env_kwargs: Mapping[str, Any]) -> Probe:
    """Return what a few episodes show; of one that cannot be made here, only its turn limit.

    Raises:
        ConfigError: there is no such environment, or it does not take these arguments.
    """
    if env in (DATA_ENV, QUESTIONS_ENV):
        return Probe(limit=1)
    row = catalog.find(env)
    if catalog.missing(row) is not None:
        return Probe(row.max_turns)
    try:
        return _probe(*_cache_key(row.id, env_kwargs))
    except DataError:  # the run's own check says which file is missing
        return Probe(row.max_turns)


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
        can_snapshot: it was played, and has snapshots.
    """

    is_fixed: bool
    lists_commands: bool
    is_shaped: bool = False
    can_snapshot: bool = False


def declared_traits(env: str) -> GameTraits:
    """Return the traits that a game's catalogue row suggests; the game is not made."""
    if env in (DATA_ENV, QUESTIONS_ENV):
        return GameTraits(is_fixed=False, lists_commands=False)
    row = catalog.find(env)
    family = catalog.find_family(row.family)
    has_splits = bool(row.train_kwargs or row.eval_kwargs)
    return GameTraits(family.has_rooms and not has_splits, family.lists_commands)


def probe_traits(env: str, env_kwargs: Mapping[str, Any]) -> GameTraits:
    """Return a game's traits: from its catalogue row where that says enough, else by playing.

    Raises:
        ConfigError: there is no such environment, or it does not take these arguments.
    """
    declared = declared_traits(env)
    if env in (DATA_ENV, QUESTIONS_ENV):
        return declared
    row = catalog.find(env)
    family = catalog.find_family(row.family)
    has_splits = bool(row.train_kwargs or row.eval_kwargs)
    # An adventure's arguments may name one story in place of its splits.
    is_declared = row.family in catalog.families() and has_splits != family.has_rooms
    if is_declared or catalog.missing(row) is not None:
        return declared
    try:
        return _probe_traits(*_cache_key(row.id, env_kwargs), _COMPARED_TURNS)
    except DataError:  # the run's own check says which file is missing
        return declared


def probe_one_game(env: str, env_kwargs: Mapping[str, Any]) -> GameTraits | None:
    """Return the traits that longer play shows; None for a game that cannot be made here."""
    if env in (DATA_ENV, QUESTIONS_ENV):
        return declared_traits(env)
    row = catalog.find(env)
    if catalog.missing(row) is not None:
        return None
    try:
        return _probe_traits(*_cache_key(row.id, env_kwargs), _ROUTE_TURNS)
    except DataError:  # the run's own check says which file is missing
        return None


def has_unlisted_turns(env: str, env_kwargs: Mapping[str, Any]) -> bool:
    """Return whether random play meets a turn without a list. pz's own families are not played."""
    row = catalog.find(env)
    if row.family in catalog.families() or catalog.missing(row) is not None:
        return False
    try:
        return _meets_unlisted_turn(*_cache_key(row.id, env_kwargs), row.max_turns)
    except DataError:  # the run's own check says which file is missing
        return False


@functools.lru_cache(maxsize=64)
def _meets_unlisted_turn(env_id: str, env_kwargs: str, edited: int, max_turns: int) -> bool:
    kwargs = {"admissible_commands": True, **json.loads(env_kwargs)}
    script, turns_left = _make_sorted_script(known_commands), _TURNS
    with closing(catalog.make_env(env_id, purpose="train", **kwargs)) as env:
        for number in range(_EPISODES):
            # A run survives an episode in which the game fails, so its probe must too.
            with suppress(Exception):
                turns = min(max_turns, turns_left)
                for move in play_script(env, script, _seed(number), turns):
                    if known_commands(move.info) is None:
                        return True
                    turns_left -= move.command is not None
            if not turns_left:
                break
    return False


def _cache_key(env_id: str, env_kwargs: Mapping[str, Any]) -> tuple[str, str, int]:
    """Return a game's id, its arguments as JSON, and when its file was last edited."""
    file = env_id.rpartition(":")[0]
    edited = os.stat(file).st_mtime_ns if os.path.isfile(file) else 0
    return env_id, json.dumps(dict(env_kwargs), sort_keys=True, default=str), edited


@functools.lru_cache(maxsize=64)
def _probe_traits(env_id: str, env_kwargs: str, edited: int, turns: int) -> GameTraits:
    """Play the same random commands under several seeds; a fixed game answers alike."""
    kwargs = {"admissible_commands": True, **json.loads(env_kwargs)}
    transcripts = set()
    with closing(catalog.make_env(env_id, purpose="train", **kwargs)) as env:
        for number in range(_EPISODES):
            script = _make_sorted_script(itemgetter("admissible_commands"))
            moves = list(play_script(env, script, _seed(number), turns))
            first = moves[0]
            lists_commands = first.info["admissible_commands"] is not None
            opening = (first.info["task_id"], first.info["instruction"], first.observation)
            played = [move for move in moves if move.command is not None]
            shaped_turns = sum(
                move.reward not in (0, move.next_info["score"] - move.info["score"])
                for move in played
            )
            transcripts.add((*opening, *((move.result, move.reward) for move in played)))
            if len(transcripts) > 1:
                break
    return GameTraits(
        is_fixed=len(transcripts) == 1,
        lists_commands=lists_commands,
        is_shaped=shaped_turns >= _SHAPED_TURNS,
        can_snapshot=env.can_snapshot,
    )


@functools.lru_cache(maxsize=64)
def _probe(env_id: str, env_kwargs: str, edited: int) -> Probe:
    limit = find_turn_limit(env_id, json.loads(env_kwargs))

    def make(*, listing: bool) -> closing[TextEnv]:
        kwargs = {"admissible_commands": listing, **json.loads(env_kwargs)}
        return closing(catalog.make_env(env_id, purpose="train", **kwargs))

    with make(listing=False) as env:
        tag, solved = env.reply_tag, list(_play(env, max(limit, _EXPERT_TURNS), by_expert=True))
    replies = tuple(move.command for episode in solved for move in episode if move.command)
    with make(listing=True) as env:
        listed = list(_play(env, _LISTED_TURNS if replies else limit, by_expert=bool(replies)))
    moves = [move for episode in listed for move in episode]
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
        instruction=moves[0].info["instruction"],
        observations=tuple(move.observation for move in moves),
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


def _make_sorted_script(list_commands: Callable[[Info], Sequence[str] | None]) -> Script:
    """Return a script that draws from a turn's commands, whatever their order."""
    rng = generator(0, "probe")

    def choose(info: Info) -> str | None:
        commands = sorted(list_commands(info) or ())
        return commands[rng.integers(len(commands))] if commands else None

    return choose


def _seed(number: int) -> int:
    return derive_seed(0, "probe", number) % 2**31
