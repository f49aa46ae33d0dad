"""Rules for a run's tasks, lists of commands and turn limit. None changes a game's rules."""

from collections.abc import Iterator
from typing import Any

from pz_agents.config import set_nested
from pz_agents.models._recipes import is_fresh
from pz_agents.models._specs import SPECIALISTS
from pz_agents.policy_records.play import PlayRecord, drop_task_draw, read_play_record
from pz_agents.settings.draft import Choice, Draft
from pz_agents.settings.games import Game, Games
from pz_agents.settings.presets import NONE, read_table
from pz_agents.settings.probe import choose_turn_limit, probe_environment
from pz_envs import catalog
from pz_envs._fetching import fetch_if_free
from pz_envs._inspection import find_declared_limit
from pz_envs.errors import ConfigError

RECORDED = "the model's play record"

ROUTE_MODELS = ("mini", "mini-prior")
"""The models that the table's `route` is for; the last is taken where none is named."""

_PAPER_TURNS, _PAPER_TURNS_BY_GAME = 100, {"zork1": 500, "acorncourt": 50}


def is_fitted_search(run: Draft) -> bool:
    """Return whether a run has a warm start, or one of pz's own variants."""
    return run["warm_start"] is not None or run["variant"] not in (None, "plain")


def read_record(run: Draft) -> PlayRecord:
    """Return how the model that RL starts from plays; a prior's record says nothing here."""
    if run.kind.own_algorithm:
        return PlayRecord()
    return read_play_record(run["model"]) if run.record is None else run.record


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


def model_tasks(run: Draft) -> Iterator[Choice]:
    """A bundled model keeps its easy tasks, and any other those that it was trained on."""
    if not (games := run.games):
        return
    model, is_default = run.model, NONE not in run.presets
    is_specialist = is_default and model in SPECIALISTS and len(games) == 1 and games.start.match
    if is_specialist and run.record is None:
        easy = read_table("games", "easy_tasks").get(catalog.find(run["env"]).id)
        yield Choice("tasks that small models can learn", {"env_kwargs": easy} if easy else {})
    is_bundled = is_default and model == games.start.model
    if not is_bundled and (kwargs := read_record(run).in_env(run["env"]).env_kwargs):
        yield Choice(RECORDED, {"env_kwargs": kwargs})


def command_lists(run: Draft) -> Iterator[Choice]:
    """A game gets lists of commands that are quick, and that can win its tasks."""
    games = run.games
    if lists := games.start.lists:
        yield Choice("full lists of commands are slow", {"env_kwargs": lists})
    if len(games) != 1:
        return
    env, kwargs = catalog.find(run["env"]).id, run["env_kwargs"]
    whole = read_table("games", "whole_set").get(env)
    if not whole or kwargs.get("task") or kwargs.get("admissible_commands") is False:
        return
    if run.record is None and not (run.model or run["start_from"]):
        kwargs = {**whole, **kwargs}
    if kwargs.get("admissible_mode") == whole["admissible_mode"]:
        whole = drop_task_draw(env, whole) if run.peek("eval_episodes") == "all" else whole
        yield Choice("for learning all of this game's tasks", {"env_kwargs": whole})


def adventure_lists(run: Draft) -> Iterator[Choice]:
    """The search for adventures needs Jericho's wide lists."""
    is_adventure = run.peek("exploring.adventure_rules") or run.peek("frontier.adventure_rules")
    if is_adventure and all(catalog.find(env).family == "jericho" for env, _ in run.games):
        yield Choice(
            "an adventure needs rare commands", {"env_kwargs": {"admissible_mode": "wide"}}
        )


def paper_turns(run: Draft) -> Iterator[Choice]:
    """The preset `paper` has a turn limit for each game."""
    if "paper" in run.presets:
        limits = (n for game, n in _PAPER_TURNS_BY_GAME.items() if game in run["env"].lower())
        yield Choice("as in PriorZero's paper", {"max_turns": next(limits, _PAPER_TURNS)})


def turn_limit(run: Draft) -> Iterator[Choice]:
    """The model's record or the game says how long an episode is; else a few episodes show it."""
    games = run.games
    if not (run.is_open("max_turns") or games[1:]):
        return
    if not games or (choice := _choose_limit(run, games)) is None:
        return
    yield choice
    if run.kind.own_algorithm or run["max_turns"] != choice.values["max_turns"]:
        return  # another limit holds for all games
    for number, game in enumerate(games[1:]):
        if own := _choose_limit(run, Games([game])):
            yield Choice(own.reason, {"envs": {number: own.values}})


def turn_growth(run: Draft) -> Iterator[Choice]:
    """Go-Explore's episodes outgrow only the usual turn limit."""
    section = "frontier" if run["algorithm"] == "graph" else "exploring"
    if run.is_open("max_turns") or not (section == "frontier" or run["variant"] == "adventure"):
        return
    usual = _choose_limit(run, run.games)
    if run["max_turns"] != (usual.values["max_turns"] if usual else _PAPER_TURNS):
        yield Choice("another `max_turns` holds for all episodes", {section: {"grow_to": 0}})


def _choose_limit(run: Draft, games: Games) -> Choice | None:
    start, is_policy = games.start, not run.kind.own_algorithm
    reason = "the game's own limit"
    if turns := read_record(run).in_env(games[0][0]).max_turns:
        reason = RECORDED
    elif start.max_turns and run["warm_start"] is not None:
        turns = max(catalog.find(env).max_turns for env, _ in games)
    elif start.max_turns:
        reason = "the usual limit in this game"
        turns = max(start.max_turns, *(int(kwargs.get("tries", 1)) for _, kwargs in games))
    elif is_policy and games[1:]:
        return _choose_limit(run, Games(games[:1]))
    elif not games[1:] and (declared := find_declared_limit(*games[0])):
        turns = declared
    elif is_policy and games.are_fixed and _plays_whole_game(run):
        turns = probe_environment(*games[0]).limit
    elif is_policy or (is_fitted_search(run) and not games.are_fixed):
        reason, turns = "the length of a few probed episodes", max(map(_probe_limit, games))
    return Choice(reason, {"max_turns": turns}) if turns else None


def _plays_whole_game(run: Draft) -> bool:
    return is_fresh(run["model"]) or (run["return_to_states"] and run["model"] in ROUTE_MODELS)


def _probe_limit(game: Game) -> int:
    fetch_if_free(*game)
    return find_declared_limit(*game) or choose_turn_limit(probe_environment(*game))
