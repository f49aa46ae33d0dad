"""Rules for a run's tasks, lists of commands and turn limit. None changes a game's rules."""

from typing import Any

from pz_agents.models._recipes import is_fresh
from pz_agents.models._specs import SPECIALISTS
from pz_agents.policy_records.play import drop_task_draw
from pz_agents.settings.draft import Draft
from pz_agents.settings.games import Game, Games
from pz_agents.settings.presets import read_table
from pz_envs import catalog
from pz_envs._fetching import fetch_if_free
from pz_envs._inspection import find_declared_limit
from pz_envs.errors import ConfigError

RECORDED = "the model's play record"

ROUTE_MODELS = ("mini", "mini-prior")
"""The models that the table's `route` is for; the last is taken where none is named."""

_PAPER_TURNS, _PAPER_TURNS_BY_GAME = 100, {"zork1": 500, "acorncourt": 50}
_ADVENTURE_TURNS = 400


def require_model(run: Draft, **stand_in: Any) -> None:
    """Refuse a run on free text that has no model, even with a smoke run's ``stand_in``."""
    run.fill("any model can show that a run works", **stand_in)
    if not run.model:
        raise ConfigError(
            "these tasks list no commands, and no bundled model can write replies to them. Name a "
            "pretrained model, e.g. --model smollm2"
        )


def model_tasks(run: Draft) -> None:
    """A bundled model keeps its easy tasks, and any other those that it was trained on."""
    games = run.games
    is_specialist = run.model in SPECIALISTS and len(games) == 1 and games.start.match
    if is_specialist and run.record is None:
        easy = read_table("games", "easy_tasks").get(catalog.find(run["env"]).id, {})
        run.fill("tasks that small models can learn", env_kwargs=easy)
    if run.model != games.start.model:
        recorded_tasks(run)


def recorded_tasks(run: Draft) -> None:
    """A model keeps the tasks that it was trained on."""
    if run.games:
        run.fill(RECORDED, env_kwargs=run.play_record.in_env(run["env"]).env_kwargs)


def command_lists(run: Draft) -> None:
    """A game gets lists of commands that are quick, and that can win its tasks."""
    run.fill("full lists of commands are slow", env_kwargs=run.games.start.lists)
    if len(run.games) != 1:
        return
    env, kwargs = catalog.find(run["env"]).id, run["env_kwargs"]
    whole = read_table("games", "whole_set").get(env)
    if not whole or kwargs.get("task") or kwargs.get("admissible_commands") is False:
        return
    if run.record is None and not (run.model or run["start_from"]):
        kwargs = {**whole, **kwargs}
    if kwargs.get("admissible_mode") == whole["admissible_mode"]:
        whole = drop_task_draw(env, whole) if run.peek("eval_episodes") == "all" else whole
        run.fill("for learning all of this game's tasks", env_kwargs=whole)


def adventure_lists(run: Draft) -> None:
    """The search for adventures needs Jericho's wide lists."""
    is_adventure = run.peek("exploring.adventure_rules") or run.peek("frontier.adventure_rules")
    if is_adventure and all(catalog.find(env).family == "jericho" for env, _ in run.games):
        run.fill("an adventure needs rare commands", env_kwargs={"admissible_mode": "wide"})


def paper_turns(run: Draft) -> None:
    """The preset `paper` has a turn limit for each game."""
    limits = (n for game, n in _PAPER_TURNS_BY_GAME.items() if game in run["env"].lower())
    run.fill("as in PriorZero's paper", max_turns=next(limits, _PAPER_TURNS))


def turn_limit(run: Draft) -> None:
    """The model's record or the game says how long an episode is; else a few episodes show it."""
    games = run.games
    if not games or not (run.is_open("max_turns") or games[1:]):
        return
    turns, reason = _choose_limit(run, games)
    if turns:
        run.fill(reason, max_turns=turns)
    if run.kind.own_algorithm or run["max_turns"] != turns:
        return  # one limit holds for all games
    for number, game in enumerate(games[1:]):
        turns, reason = _choose_limit(run, Games([game]))
        run.fill(reason, envs={number: {"max_turns": turns}})


def adventure_turns(run: Draft) -> None:
    """Go-Explore gets long episodes, unless the game has a limit of its own."""
    if not (run.is_open("max_turns") and run.games):
        return
    explores = run["variant"] == "adventure" or run.peek("exploring.adventure_rules")
    explores = explores or (run["algorithm"] == "graph" and run.games.are_fixed)
    if explores and all(map(_is_open_ended, run.games)):
        run.fill("the best path may be long", max_turns=_ADVENTURE_TURNS)


def _is_open_ended(game: Game) -> bool:
    row = catalog.find(game.env)
    return row.family == "jericho" or not (row.id.startswith("pz/") or find_declared_limit(*game))


def _choose_limit(run: Draft, games: Games) -> tuple[int | None, str]:
    """Return a turn limit and its reason; None leaves a search its own."""
    start, is_policy = games.start, not run.kind.own_algorithm
    is_fitted = run["warm_start"] is not None or run["variant"] not in (None, "plain")
    is_route = run["return_to_states"] and run.model in ROUTE_MODELS
    reason = "the game's own limit"
    if turns := run.play_record.in_env(games[0][0]).max_turns:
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
    elif is_policy and games.are_fixed and (is_fresh(run.model) or is_route):
        turns = games[0].probe().limit
    elif is_policy or (is_fitted and not games.are_fixed):
        reason, turns = "the length of a few probed episodes", max(map(_probe_limit, games))
    return turns, reason


def _probe_limit(game: Game) -> int:
    fetch_if_free(*game)
    return find_declared_limit(*game) or min(game.probe().needed_turns, game.probe().limit)
