"""What the rules know of a run's games: their kind, their episodes, and the bundled model for them.

A probe plays a few training tasks with fixed seeds, by the expert where there is one and by random
commands. No model is loaded. A game that is slow to load has its lists in ``tables/games.toml``.
In a slow game, a run with `minutes` probes less (``limit_probes``).
"""

import contextvars
import functools
import json
import math
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, suppress
from typing import Any, NamedTuple

from pz_agents.algorithms import TRAINERS, learns_from_rewards
from pz_agents.config import Settings, parse_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.rollout.probe import Move, make_random_script, play_script
from pz_agents.settings.presets import read_table
from pz_agents.training.settings import EnvShare
from pz_envs import catalog
from pz_envs._inspection import find_turn_limit
from pz_envs.errors import ConfigError, DataError
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import Info, TextEnv, known_commands

_SEEDS = tuple(derive_seed(0, "probe", number) % 2**31 for number in range(12))
_TURNS = 200
"""No further episode is begun after so many turns."""

_EXPERT_TURNS = 60
"""Turns that an expert may take where the catalogue allows fewer."""

_COMPARED_TURNS, _ROUTE_TURNS = 10, 60
"""Turns in which a game has to answer alike under every seed, to count as fixed; for a route."""

_LISTED_TURNS = 3
"""Turns of each episode whose commands are listed beside an expert; listing can be slow."""

_WORD, _TURN_WORDS = re.compile(r"\w+|[^\w\s]"), 12
"""For a small model, playing a turn costs as much as reading so many words."""

_SHAPED_TURNS = 4
_FEWEST_TURNS, _USUAL_TURNS = 10, 30

_BUDGET_SHARE, _LEAST_SECONDS = 0.1, 3.0
"""How long probes may take: this share of `minutes`, and enough for any quick game."""

_probing_end = contextvars.ContextVar("probing_end", default=math.inf)


def limit_probes(minutes: object) -> AbstractContextManager[object]:
    """Let the block's probes play only the least that they need, once they have had their time."""
    seconds = 60 * minutes if isinstance(minutes, int | float) and minutes else math.inf
    return _probing_end.set(time.monotonic() + max(_BUDGET_SHARE * seconds, _LEAST_SECONDS))


def _is_late() -> bool:
    return time.monotonic() >= _probing_end.get()


class Probe(NamedTuple):
    """What was seen of a game's episodes.

    Attributes:
        limit: the turn limit of its catalogue row, or more if the expert needs more.
        tag: what its replies are wrapped in.
        lists: the admissible commands of each state that was listed; empty where it has none.
        replies: what the expert said.
        needed_turns: about three times the expert's longest episode, or else a usual limit.
        random_turns: of the longest episode of random commands; 0 with an expert.
    """

    limit: int
    tag: str = "answer"
    lists: tuple[tuple[str, ...], ...] = ()
    replies: tuple[str, ...] = ()
    needed_turns: int = _USUAL_TURNS
    random_turns: int = 0


class Traits(NamedTuple):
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


class Game(NamedTuple):
    """An environment and its arguments. What cannot be made here is judged by its catalogue row."""

    env: str
    kwargs: Mapping[str, Any]

    def probe(self) -> Probe:
        """Return what a few episodes show."""
        if self.env == QUESTIONS_ENV:
            return Probe(limit=1)
        row = catalog.find(self.env)
        modes = read_table("games", "known_lists").get(row.family, {})
        if known := modes.get(str(self.kwargs.get("admissible_mode", "all"))):
            commands = tuple(known["commands"])
            times = 0 if self.kwargs.get("admissible_commands") is False else known["times"]
            return Probe(row.max_turns, "action", (commands * times,), commands)
        return self._look(_probe) or Probe(row.max_turns)

    def find_traits(self, *, for_route: bool = False) -> Traits:
        """Return the traits; play where the row says too little, and longer ``for_route``."""
        if self.env == QUESTIONS_ENV:
            return Traits(is_fixed=False, lists_commands=False, can_snapshot=False)
        row = catalog.find(self.env)
        family = catalog.find_family(row.family)
        has_splits = bool(row.train_kwargs or row.eval_kwargs)
        traits = Traits(family.has_rooms and not has_splits, family.lists_commands)
        # An adventure's arguments may name one story in place of its splits.
        if for_route or row.family not in catalog.families() or has_splits == family.has_rooms:
            turns = _ROUTE_TURNS if for_route else _COMPARED_TURNS
            traits = self._look(_probe_traits, turns) or traits
        is_hidden = self.kwargs.get("admissible_commands") is False
        return traits._replace(lists_commands=False) if is_hidden else traits

    def has_unlisted_turns(self) -> bool:
        """Return whether random play meets a turn without a list. pz's families are not played."""
        is_own = catalog.find(self.env).family in catalog.families()
        return not is_own and bool(self._look(_meets_unlisted_turn))

    def count_work(self, max_turns: int) -> int:
        """Return the highest cost of a few random episodes for a small model, in words."""
        return self._look(_count_work, max_turns) or _TURN_WORDS

    def open(self, *, listing: bool = True) -> closing[TextEnv]:
        """Make the game with its training tasks."""
        kwargs = {"admissible_commands": listing, **self.kwargs}
        return closing(catalog.make_env(self.env, purpose="train", **kwargs))

    def _look(self, play: Callable[..., Any], *args: int) -> Any:
        """Return what ``play`` sees, once for each edit of the game's file; None without a game."""
        row = catalog.find(self.env)
        file = row.id.rpartition(":")[0]
        edited = os.stat(file).st_mtime_ns if os.path.isfile(file) else 0
        kwargs = json.dumps(dict(self.kwargs), sort_keys=True, default=str)
        version = edited, _probing_end.get()  # what a limit has cut holds for no other run
        try:
            if catalog.missing(row):
                return None
            return _look_once(play, row.id, kwargs, version, *args)
        except DataError, OSError:  # the run's own check says which file is missing
            return None


@functools.lru_cache(maxsize=256)
def _look_once(play: Callable[..., Any], env: str, kwargs: str, version: object, *args: int) -> Any:
    return play(Game(env, json.loads(kwargs)), *args)


def _meets_unlisted_turn(game: Game) -> bool:
    script, turns_left = functools.partial(_draw_command, generator(0, "probe")), _TURNS
    with game.open() as env:
        for seed in _SEEDS:
            # A run survives an episode in which the game fails, so its probe must too.
            with suppress(Exception):
                turns = min(catalog.find(game.env).max_turns, turns_left)
                for move in play_script(env, script, seed, turns):
                    if known_commands(move.info) is None:
                        return True
                    turns_left -= move.command is not None
                    if _is_late():
                        return False
    return False


def _count_work(game: Game, max_turns: int) -> int:
    most = 0
    with game.open() as env, suppress(Exception):  # as in ``_meets_unlisted_turn``
        for moves in _play(env, max_turns, by_expert=False):
            words = (len(_WORD.findall(move.observation)) + _TURN_WORDS for move in moves)
            most = max(most, sum(words))
    return most


def _probe_traits(game: Game, turns: int) -> Traits:
    """Play the same random commands under several seeds; a fixed game answers alike."""
    transcripts = set()
    with game.open() as env:
        for seed in _SEEDS:
            script = functools.partial(_draw_command, generator(0, "probe"))
            moves = list(play_script(env, script, seed, turns))
            first = moves[0]
            opening = (first.info["task_id"], first.info["instruction"], first.observation)
            played = [move for move in moves if move.command is not None]
            transcripts.add((*opening, *((move.result, move.reward) for move in played)))
            if len(transcripts) > 1 or (_is_late() and seed != _SEEDS[0]):
                break
    shaped = (m.reward not in (0, m.next_info["score"] - m.info["score"]) for m in played)
    return Traits(
        is_fixed=len(transcripts) == 1,
        lists_commands=first.info["admissible_commands"] is not None,
        is_shaped=sum(shaped) >= _SHAPED_TURNS,
        can_snapshot=env.can_snapshot,
    )


def _probe(game: Game) -> Probe:
    limit = find_turn_limit(*game)
    with game.open(listing=False) as env:
        tag, solved = env.reply_tag, list(_play(env, max(limit, _EXPERT_TURNS), by_expert=True))
    replies = tuple(move.command for episode in solved for move in episode if move.command)
    with game.open() as env:
        listed = list(_play(env, _LISTED_TURNS if replies else limit, by_expert=bool(replies)))
    lists = tuple(tuple(m.info["admissible_commands"] or ()) for moves in listed for m in moves)
    longest = max(map(len, solved if replies else listed))
    if longest > limit:  # its arguments have made the tasks longer
        limit = 2 * longest
    if replies:
        turns = min(max(3 * longest, _FEWEST_TURNS), max(longest + 10, 50))
        return Probe(limit, tag, lists, replies, needed_turns=1 if longest == 1 else turns)
    # Random play may lose long before good play wins, so its episodes only raise the limit.
    turns = max(longest if longest < limit else 0, _USUAL_TURNS)
    return Probe(limit, tag, lists, needed_turns=turns, random_turns=longest)


def _play(env: TextEnv, max_turns: int, *, by_expert: bool) -> Iterator[list[Move]]:
    """Yield the episodes of the teacher, or of random commands."""
    turns = 0
    for number, seed in enumerate(_SEEDS):
        by_chance = make_random_script(env, generator(0, "probe", number))
        script = (lambda info: env.teacher_action()) if by_expert else by_chance
        episode = []
        for move in play_script(env, script, seed, max_turns, for_expert=by_expert):
            episode.append(move)
            if _is_late() and not by_expert:  # the expert's whole episode decides the turn limit
                break
        yield episode
        turns += len(episode)
        if turns >= _TURNS or _is_late():
            return


def _draw_command(rng: Any, info: Info) -> str | None:
    """Return a random one of a turn's commands, whatever their order."""
    commands = sorted(info["admissible_commands"] or ())
    return commands[rng.integers(len(commands))] if commands else None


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
        return bool(self) and all(game.find_traits().is_fixed for game in self)

    @property
    def have_lists(self) -> bool:
        """Whether each game has admissible commands."""
        return bool(self) and all(game.find_traits().lists_commands for game in self)

    @property
    def always_list(self) -> bool:
        """Whether each game has them in every turn."""
        return self.have_lists and not any(game.has_unlisted_turns() for game in self)

    @property
    def are_bundled(self) -> bool:
        """Whether all games are pz's."""
        return all(catalog.find(env).id.startswith("pz/") for env, _ in self)

    @property
    def probes(self) -> list[Probe]:
        """What a few episodes of each game show; the rows of files take one turn."""
        return [game.probe() for game in self] or [Probe(limit=1)]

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


class _Tasks(Settings):
    env: str
    env_kwargs: Mapping[str, Any] = {}
    envs: tuple[EnvShare, ...] = ()


def list_games(values: Mapping[str, Any]) -> Games:
    """Return the games in a run's settings; raise ConfigError if they have no games or data."""
    games = Games()
    if values.get("datasets"):
        return games
    if not values.get("env"):
        raise ConfigError(
            "no environment to train on. Name one: --env pz/Countdown-v0; all ids: pz-envs list"
        )
    named = {name: values[name] for name in _Tasks.model_fields if name in values}
    tasks = parse_settings(_Tasks, named, "settings")
    is_search = values.get("algorithm") in TRAINERS  # it gives all games the same arguments
    for share in (EnvShare(env=tasks.env), *tasks.envs):
        shared = tasks.env_kwargs if is_search or share.env == tasks.env else {}
        attempts, kwargs = catalog.split_attempts(share.env, {**shared, **share.env_kwargs})
        games.append(Game(share.env, kwargs))
        games.attempts = max(games.attempts, attempts)
    return games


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
    traits = games[0].find_traits(for_route=True)
    if not traits.can_snapshot:
        return "the game has no snapshots"
    return None if traits.is_fixed else "the game has chance, or differs between episodes"
