"""The preset `recommended`: working settings for a method, by the game, the model and the machine.

It never changes the method. Each choice is a source with a reason, which ``--why`` prints. The
values are in ``../recommended.toml``. A language model that has none there for its game gets those
of the rules in ``auto.py``. On GPUs, a large one gets a published recipe (``recipes.py``).
``route.py`` chooses the world model and the warm start. No weights are loaded.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from pz_agents.algorithms import base_name, imitates, learns_from_rewards, load_algorithm
from pz_agents.errors import ModelError
from pz_agents.models import check_model
from pz_agents.models._recipes import FRESH, is_fresh
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.training.configure.auto import (
    LARGE_MODEL,
    REASONS,
    choose_native_limit,
    choose_turn_limit,
    suits_native,
)
from pz_agents.training.configure.cases import (
    ADAPTER_RANK,
    TRIALS,
    Start,
    choose_whole_set,
    explain,
    find_model,
    find_start,
    is_large,
    list_games,
    names_size,
    narrow_tasks,
    read_case,
    read_table,
)
from pz_agents.training.configure.default_rate import count_parameters, reinforcement_rate
from pz_agents.training.configure.env_probe import GameTraits, probe_environment, probe_traits
from pz_agents.training.configure.origins import MACHINE, Origin, Source, merge_sources
from pz_agents.training.configure.presets import (
    RECOMMENDED,
    layers,
    preset_names,
)
from pz_agents.training.configure.recipes import STUDY, Run, choose_game_rules, follow_recipe
from pz_agents.training.configure.returning import plan_returning
from pz_agents.training.configure.route import Route
from pz_agents.training.configure.warm_start import plan_warm_start
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs import catalog
from pz_envs._inspection import find_declared_limit

_GUIDED_MCTS = ("priorzero", "priorzero-ppo")
_MCTS = ("unizero", *_GUIDED_MCTS)


_SHORT_RUN = 100
"""Steps below which a large model gets LoRA as a policy, and so a far higher rate."""

_ROUTE_MODELS = ("", "mini", "mini-prior")
"""The models that the table's `route` is for; the last is taken where none is named."""

_NOT_FRESH = (
    *("backend", "learner_ranks", "offload", "lora_rank", "trained_layers", "template"),
    *("correction", "kl_reward", "reward_function", "reward_model"),
)
"""A run that changes one of these keeps the bundled model, unless it names the fresh one."""

_FRESH_TURNS, _FEWEST_FRESH_STEPS = 3000, 80
"""A fresh model's steps, times the turns of the longest random episode; and its fewest steps."""

_RAFT_UNIFORM_KL = 0.06

_TEXT_ENCODER = "sentence-transformers/all-MiniLM-L6-v2"


class Recommendation(NamedTuple):
    """The preset's sources, and whether ``auto.py`` and ``gpu_fit.py`` are to choose the rest."""

    sources: list[Source]
    needs_rules: bool = False
    has_recipe: bool = False


def recommend(
    given: Mapping[str, Any],
    trainer: str,
    route: Route,
    record: PlayRecord | None,
    *,
    stored_model: str = "",
) -> Recommendation:
    """Choose the settings of a run.

    Args:
        given: the run's settings from the user, from named presets and from ``--from``.
        trainer: its name; empty for the algorithms that train a language model alone.
        route: says whether the run has a warm start, and which model follows it.
        record: in a matrix, how the starting model plays; else None. A matrix decides the tasks
            itself, so its games are neither narrowed nor given a recipe's arguments.
        stored_model: that of the run which is resumed; empty for a new run.

    Raises:
        ConfigError: a game does not exist.
    """
    sources = [explain("so that a table shows the verdict's score", {"as_run": True})]
    model = find_model(given, trainer)
    if record is None and (tasks := narrow_tasks(given, model)):
        sources.append(explain("tasks that small models can learn", {"env_kwargs": tasks}))
        given = {**given, "env_kwargs": tasks}
    has_model = bool(model) or (model == "" and not route.has_warm_start)
    if arguments := choose_whole_set(given, chooses_list=record is None and not has_model):
        sources.append(explain("for learning all of this game's tasks", {"env_kwargs": arguments}))

    games = list_games(given, trainer)
    traits = [probe_traits(env, kwargs) for env, kwargs in games]
    is_fixed = bool(games) and all(game.is_fixed for game in traits)
    start = find_start(games) or Start("mini", "mini-prior" if is_fixed else "", is_new=True)
    if start.lists:
        sources.append(explain("full lists of commands are slow", {"env_kwargs": start.lists}))

    if not names_size(given, trainer):
        sources.append(read_case("fixed_game" if is_fixed else "new_tasks", trainer, given))
    if is_fixed and not trainer:
        returning = plan_returning(given, start, chooses_tasks=record is None)
        sources += returning.sources
        if returning.is_on and traits[0].lists_commands and model in _ROUTE_MODELS:
            start = _learn_route(start, model or _ROUTE_MODELS[-1], given)
    lists_commands = bool(games) and all(game.lists_commands for game in traits)
    if not trainer and lists_commands:
        is_open = not (model or start.match or start.learns_route) and stored_model in ("", FRESH)
        if is_fresh(model) or (is_open and _suits_fresh_model(given)):
            start = _start_fresh(model or FRESH, given)
    is_warm = route.has_warm_start
    if is_warm:
        model = route.pupil
        sources += plan_warm_start(given, trainer, model)
    elif trainer in _MCTS and given.get("max_env_steps"):
        sources.append(explain(route.warm_start_reason, {"warm_start": None}))
    if is_warm or trainer in _MCTS:
        sources += [read_case(case, trainer, given) for case in _list_cases(given, trainer, traits)]
        sources += _keep_head_inputs(given, merge_sources(sources).values)
    if TRIALS.intersection(preset_names(str(given.get("preset")), trainer)):
        sources.append(explain("a trial has no verdict", {"verdict_episodes": 0}))

    if model == "":
        model = (start.prior if trainer else "") or start.model
        reason = "the bundled model for this game" if start.match else "the general bundled model"
        if model == FRESH:
            reason = "no bundled model knows this game"
        values = {"language": {"model": model}} if trainer else {"model": model}
        sources.append(explain(reason, values))

    sources += _limit_turns(given, trainer, model, start, is_warm=is_warm, is_fixed=is_fixed)
    if model and trainer and suits_native(model):
        is_local_pupil = route.pupil and not model.startswith("openai:")
        is_scored = is_local_pupil and given["language"].get("kind", "own") == "own"
        sources.append(read_case("scored_pupil" if is_scored else "chat_prior", trainer, given))
    if model and (is_warm or trainer in ("", *_GUIDED_MCTS)) and is_large(model):
        description = str(given.get("preset_gpus") or describe_gpus())
        sources.append(Source(MACHINE, {"preset_gpus": description}))
    if model is None or trainer not in ("", *_GUIDED_MCTS):
        return Recommendation(sources)
    return _fit_model(sources, given, trainer, model, start, traits, record)


def _learn_route(start: Start, model: str, given: Mapping[str, Any]) -> Start:
    """Return ``start`` with the settings by which a small model learns one game's route."""
    return start._replace(model=model, rl=_read_rl("route", given), learns_route=True)


def _suits_fresh_model(given: Mapping[str, Any]) -> bool:
    """Return whether a run learns the user's games from rewards, as a fresh model can."""
    if not _has_own_game(given, "") or not _is_plain_rl(given):
        return False
    fields = TrainSettings.model_fields
    is_usual = all(given[name] == fields[name].default for name in given.keys() & _NOT_FRESH)
    chooses = given.get("choose", True) in (True, "true", "whole")
    return is_usual and chooses and learns_from_rewards(str(given.get("algorithm", "grpo")))


def _start_fresh(model: str, given: Mapping[str, Any]) -> Start:
    """Return the start of a fresh model, with as many steps as its turns allow."""
    values, probe = _read_rl("fresh", given), probe_environment(*list_games(given, "")[0])
    limit = int(given.get("max_turns") or choose_turn_limit(probe))
    turns = min(probe.random_turns or limit, limit)
    values["steps"] = min(values["steps"], max(_FRESH_TURNS // turns, _FEWEST_FRESH_STEPS))
    algorithm = str(given.get("algorithm", "grpo"))
    if getattr(load_algorithm(algorithm).defaults, "scale", None) == "group":
        # Divided by its group's deviation, a small cost weighs as much as a win.
        values["options"]["scale"] = "none"
    if base_name(algorithm) == "r3l":
        # A fixed advantage for each win has no baseline, so the first lucky command takes over.
        values["options"]["success_advantage"] = None
    if base_name(algorithm) == "raft":
        # It learns nothing from a defeat, so it needs more exploration to solve the harder tasks.
        values["uniform_kl"] = _RAFT_UNIFORM_KL
    if "steps" in given:
        del values["early_stopping"]
    return Start(model, rl=values, is_new=True)


def _read_rl(name: str, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return a table of settings for RL, with those of its options that the algorithm has."""
    table, algorithm = read_table()[name], str(given.get("algorithm", "grpo"))
    known = type(load_algorithm(algorithm).defaults).model_fields
    options = {name: value for name, value in table["options"].items() if name in known}
    if algorithm != "grpo":  # its relatives differ from it by their scale
        options.pop("scale", None)
    return {**table, "options": options}


def _keep_head_inputs(given: Mapping[str, Any], chosen: Mapping[str, Any]) -> Iterator[Source]:
    """Yield the features and the rewards that the heads of `start_from` were fitted to."""
    if not (given.get("start_from") and "improve" in chosen):
        return
    before = read_run_settings(str(given["start_from"])) or {}
    if before.get("root", {}).get("mode") == "improve":
        improve = before.get("improve", {})
        kept = {"quotes": improve.get("quotes", False), "win_bonus": improve.get("win_bonus", 0.0)}
        yield explain("as in the heads that it starts from", {"improve": kept})


def _limit_turns(
    given: Mapping[str, Any],
    trainer: str,
    model: str | None,
    start: Start,
    *,
    is_warm: bool,
    is_fixed: bool,
) -> Iterator[Source]:
    """Yield the turn limit, unless the model's record or the rules of ``auto.py`` decide it."""
    games = list_games(given, trainer)
    if start.max_turns and is_warm:
        turns = max(catalog.find(env).max_turns for env, _ in games)
        yield explain("the game's own limit", {"max_turns": turns})
    elif start.max_turns:
        turns = max(start.max_turns, *(int(kwargs.get("tries", 1)) for _, kwargs in games))
        if trainer or not read_play_record(model).in_env(given["env"]).max_turns:
            yield explain("the usual limit in this game", {"max_turns": turns})
    elif "max_turns" not in given and len(games) == 1 and (turns := find_declared_limit(*games[0])):
        yield explain("the game's own limit", {"max_turns": turns})
    elif (
        (is_warm or trainer in _MCTS or is_fresh(model))
        and not is_fixed
        and "max_turns" not in given
    ):
        turns = max(
            find_declared_limit(*game) or choose_turn_limit(probe_environment(*game))
            for game in games
        )
        yield explain(REASONS["max_turns"], {"max_turns": turns})
    elif (start.learns_route or is_fresh(model)) and "max_turns" not in given:
        yield explain("the game's own limit", {"max_turns": probe_environment(*games[0]).limit})


def _fit_model(
    sources: list[Source],
    given: Mapping[str, Any],
    trainer: str,
    model: str,
    start: Start,
    traits: list[GameTraits],
    record: PlayRecord | None,
) -> Recommendation:
    """Add to ``sources`` what a policy, or the prior of a latent model, needs on this machine."""
    names = set(preset_names(str(given.get("preset")), trainer))
    has_size = names_size(given, trainer)
    is_fixed = bool(traits) and all(game.is_fixed for game in traits)
    gpus = Machine.parse(merge_sources(sources).values.get("preset_gpus", "cpu")).gpus
    if trainer and not has_size:
        sources += _fit_prior(model, trainer, given, traits, has_gpu=gpus > 0)
        if gpus and not is_fixed:
            sources.append(read_case("prior_on_gpu", trainer, given))
        if start.is_new and not is_fixed and model in (*PRETRAINED, *TAUGHT_PRIORS):
            sources.append(read_case("unread_game", trainer, given))
    needs_rules = False
    if not trainer:
        policy = _fit_policy(model, start, given, traits)
        sources, needs_rules = [*sources, *policy.sources], policy.needs_rules
    if has_size:
        return Recommendation(sources, needs_rules)

    has_recipe = gpus > 0 and _suits_recipe(model, given, names)
    if has_recipe and trainer and is_fixed:
        sources.append(read_case("adventure_on_gpu", trainer, given))
    run = Run(
        given=given,
        chosen=merge_sources(sources).values,
        model=model,
        gpus=gpus,
        is_fixed=is_fixed,
        is_trial=bool(names & TRIALS),
        is_untrained=record in (None, PlayRecord()) and suits_native(model),
        chooses_tasks=record is None,
    )
    if run.is_untrained:
        sources.append(choose_game_rules(run))
    if has_recipe:
        sources += follow_recipe(run, trainer)
        decided = {"max_new_tokens", "max_turns", "learning_rate", "steps"}
        if merge_sources(sources).values.keys() >= decided:
            needs_rules = False
    return Recommendation(sources, needs_rules, has_recipe)


def _list_cases(given: Mapping[str, Any], trainer: str, traits: list[GameTraits]) -> Iterator[str]:
    """Yield the cases of the table that say what a search learns from."""
    is_own = _has_own_game(given, trainer)
    # Go-Explore tells states apart by their score, so shaping would make each one new.
    if is_own and not any(game.is_fixed and game.is_shaped for game in traits):
        yield "own_rewards"
    if trainer in _MCTS and len(traits) > 1 and not all(game.is_fixed for game in traits):
        yield "several_games"


def _has_own_game(given: Mapping[str, Any], trainer: str) -> bool:
    return not all(catalog.find(env).id.startswith("pz/") for env, _ in list_games(given, trainer))


def _suits_recipe(model: str, given: Mapping[str, Any], presets: set[str]) -> bool:
    """Return whether a large model learns from a game's rewards, and no preset is its budget."""
    budgets = layers()["base"].keys() - {STUDY, *TRIALS}
    if presets & budgets or given.get("datasets") or imitates(str(given.get("algorithm", "grpo"))):
        return False
    return count_parameters(model) >= LARGE_MODEL


def lacks_model(
    given: Mapping[str, Any],
    trainer: str,
    find_traits: Callable[[str, Mapping[str, Any]], GameTraits] = probe_traits,
) -> bool:
    """Return whether no model is named, and a bundled one would face free text that is new to it.

    The first arguments are those of ``recommend``. Imitation and trials can do with any model.
    """
    if find_model(given, trainer) != "" or imitates(str(given.get("algorithm", "grpo"))):
        return False
    games = list_games(given, trainer)
    if find_start(games) or TRIALS.intersection(preset_names(str(given.get("preset")), trainer)):
        return False
    traits = [find_traits(env, kwargs) for env, kwargs in games]
    if trainer and traits and all(game.is_fixed for game in traits):
        return False
    return not any(game.lists_commands for game in traits)


def explain_rule(name: str) -> Origin:
    """Return the origin of a setting that the rules of ``auto.py`` have chosen for this preset."""
    return Origin("preset", RECOMMENDED, reason=REASONS.get(name, ""))


def list_machine_choices(settings: RunSettings) -> set[str]:
    """Return the settings that the preset may choose differently on another machine."""
    names = {"preset_gpus"} if settings.preset_gpus else set()
    if isinstance(settings, TrainSettings) and settings.auto_chosen:
        names |= {*settings.auto_chosen, "auto_chosen"}
    language = getattr(settings, "language", None)
    if language and language.model.startswith("openai:"):
        names.add("text_encoder")
    return names


def _fit_policy(
    model: str, start: Start, given: Mapping[str, Any], traits: list[GameTraits]
) -> Recommendation:
    """Return the settings of a language model that is trained alone."""
    algorithm = str(given.get("algorithm", "grpo"))
    is_tuned = model == start.model and bool(start.rl) and _is_plain_rl(given)
    chooses = bool(traits) and all(game.lists_commands for game in traits)
    cases = ["retries"] if base_name(algorithm) == "r3l" else []
    if model in PRETRAINED and chooses and given.get("choose", True) and not imitates(algorithm):
        if start.is_new:
            cases.append("new_game")
        if base_name(algorithm) in ("raft", "raft-pp") and (start.is_new or not is_tuned):
            cases.append("rare_wins")
    sources = [read_case(case, "", given) for case in cases]
    if is_tuned:
        sources.append(explain(f"{model} in this game", {**read_table()["rl"], **start.rl}))
    elif _is_short_run(given) and count_parameters(model) >= LARGE_MODEL:
        sources.append(explain("a short run of a large model", {"lora_rank": ADAPTER_RANK}))
    return Recommendation(sources, needs_rules=not is_tuned)


def _is_short_run(given: Mapping[str, Any]) -> bool:
    """Return whether RL has few steps, and nothing says which weights learn or how fast."""
    named = given.keys() - set(given.get("auto_chosen", ()))  # a cell has the rules' choices too
    is_decided = bool(named & {"learning_rate", "trained_layers"})
    is_short = int(given.get("steps", _SHORT_RUN)) < _SHORT_RUN
    return is_short and not is_decided and not imitates(str(given.get("algorithm", "grpo")))


def _is_plain_rl(given: Mapping[str, Any]) -> bool:
    """Return whether a run is of the kind that a start's `rl` is for: groups of its own replies."""
    algorithm = str(given.get("algorithm", "grpo"))
    has_groups = layers()["algorithm"].get(base_name(algorithm), {}).get("group_size") != 1
    is_changed = any(given.get(name) for name in ("engines", "agent", "envs"))
    return has_groups and not is_changed and not imitates(algorithm)


def _choose_text_encoder() -> Source:
    """Return the local encoder that stands in for a served model's hidden states."""
    reason = "a served model gives no hidden states"
    try:
        check_model(_TEXT_ENCODER)
    except ModelError:
        return explain(f"{reason}, and {_TEXT_ENCODER} cannot be downloaded", {"text_encoder": ""})
    return explain(reason, {"text_encoder": _TEXT_ENCODER})


def _fit_prior(
    model: str, trainer: str, given: Mapping[str, Any], traits: list[GameTraits], *, has_gpu: bool
) -> Iterator[Source]:
    """Yield what a served or a large prior needs in place of a bundled one's settings."""
    is_fixed = all(game.is_fixed for game in traits)
    if model.startswith("openai:"):
        yield read_case("served_prior", trainer, given)
        if not is_fixed:
            yield _choose_text_encoder()
    if not is_large(model):
        return
    parameters = count_parameters(model) or LARGE_MODEL
    has_section = trainer == "priorzero"
    learner = dict(given.get("language_learner") or {}) if has_section else given
    rank = learner.get("lora_rank", ADAPTER_RANK if parameters >= LARGE_MODEL else 0)
    rate = reinforcement_rate(parameters, adapter=bool(rank))
    values = {"lora_rank": rank, "learning_rate": rate}
    if has_section:
        yield explain("the model's size", {"language_learner": values})
    else:
        yield explain("the model's size", values | {"critic_learning_rate": rate})
    if not is_fixed:
        yield read_case("long_replies", trainer, given)
    if not is_fixed and suits_native(model):
        is_answer = not all(game.lists_commands for game in traits)
        limit = {"max_new_tokens": choose_native_limit(model, is_answer=is_answer, has_gpu=has_gpu)}
        limits = {"language": limit} if has_section else {"language": limit, **limit}
        yield explain("the limit of this model's replies in RL", limits)
