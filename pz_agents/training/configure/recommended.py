"""The preset `recommended`: working settings for a method, by the game, the model and the machine.

It never changes the method. Each choice is a source with a reason, which ``--why`` prints. The
values are in ``../recommended.toml``. A language model that has none there for its game gets those
of the rules in ``auto.py``. On GPUs, a large one gets a published recipe (``recipes.py``). No
weights are loaded.
"""

from __future__ import annotations

import functools
import tomllib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.algorithms import base_name, imitates, load_trainer
from pz_agents.config import merge_settings
from pz_agents.errors import ModelError
from pz_agents.methods import METHODS, TEXT_PRIORZERO
from pz_agents.models import check_model
from pz_agents.models._specs import PRETRAINED, SPECIALISTS, TAUGHT_PRIORS
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.training.configure.auto import (
    LARGE_MODEL,
    REASONS,
    SMALL_MODEL,
    choose_native_limit,
    choose_turn_limit,
    suits_native,
)
from pz_agents.training.configure.default_rate import count_parameters, reinforcement_rate
from pz_agents.training.configure.env_probe import GameTraits, probe_environment, probe_traits
from pz_agents.training.configure.origins import MACHINE, Origin, Source, merge_sources
from pz_agents.training.configure.presets import (
    RECOMMENDED,
    layers,
    list_preset_sources,
    preset_names,
    split_names,
)
from pz_agents.training.configure.recipes import STUDY, Run, choose_game_rules, follow_recipe
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs import catalog
from pz_envs._inspection import find_declared_limit

_COMMON = "common"
_GUIDED_MCTS = ("priorzero", "priorzero-ppo")
_MCTS = ("unizero", *_GUIDED_MCTS)
_TRIALS = frozenset({"smoke", "debug"})

_ADAPTER_RANK = 16

_SHORT_RUN = 100
"""Steps below which a large model gets LoRA as a policy, and so a far higher rate."""

_TEXT_ENCODER = "sentence-transformers/all-MiniLM-L6-v2"


class _Start(NamedTuple):
    """The bundled models for a game, and what is known to work there; see the table's file."""

    model: str
    prior: str = ""
    max_turns: int = 0
    rl: Mapping[str, Any] = {}
    match: str = ""
    when: Mapping[str, Any] = {}
    needs: Mapping[str, Any] = {}
    lists: Mapping[str, Any] = {}
    is_new: bool = False


class Recommendation(NamedTuple):
    """The preset's sources, and whether ``auto.py`` and ``gpu_fit.py`` are to choose the rest."""

    sources: list[Source]
    needs_rules: bool = False
    has_recipe: bool = False


def recommend(given: Mapping[str, Any], trainer: str, record: PlayRecord | None) -> Recommendation:
    """Choose the settings of a run.

    Args:
        given: the run's settings from the user, from named presets and from ``--from``.
        trainer: its name; empty for the algorithms that train a language model alone.
        record: in a matrix, how the starting model plays; else None. A matrix decides the tasks
            itself, so its games are neither narrowed nor given a recipe's arguments.

    Raises:
        ConfigError: a game does not exist.
    """
    sources = []
    model = _find_model(given, trainer)
    if record is None and (tasks := _narrow_tasks(given, model)):
        sources.append(_explain("tasks that small models can learn", {"env_kwargs": tasks}))
        given = {**given, "env_kwargs": tasks}

    games = _list_games(given, trainer)
    traits = [probe_traits(env, kwargs) for env, kwargs in games]
    is_fixed = bool(games) and all(game.is_fixed for game in traits)
    start = _find_start(games) or _Start("mini", "mini-prior" if is_fixed else "", is_new=True)
    if start.lists:
        sources.append(_explain("full lists of commands are slow", {"env_kwargs": start.lists}))

    names = set(preset_names(str(given.get("preset")), trainer))
    has_size = _has_size(given, trainer)
    if not has_size:
        sources.append(_read_case("fixed_game" if is_fixed else "new_tasks", trainer, given))
    is_warm = not explain_no_warm_start(given, trainer)
    if is_warm:
        sources += _plan_warm_start(given, trainer)
        model = None
    if is_warm or trainer in _MCTS:
        sources += [
            _read_case(case, trainer, given) for case in _list_cases(given, trainer, traits)
        ]
    if names & _TRIALS:
        sources.append(_explain("a trial has no verdict", {"verdict_episodes": 0}))

    if model == "":
        model = (start.prior if trainer else "") or start.model
        reason = "the bundled model for this game" if start.match else "the general bundled model"
        values = {"language": {"model": model}} if trainer else {"model": model}
        sources.append(_explain(reason, values))

    if start.max_turns and is_warm:
        turns = max(catalog.find(env).max_turns for env, _ in games)
        sources.append(_explain("the game's own limit", {"max_turns": turns}))
    elif start.max_turns:
        turns = max(start.max_turns, *(int(kwargs.get("tries", 1)) for _, kwargs in games))
        if trainer or not read_play_record(model).in_env(given["env"]).max_turns:
            sources.append(_explain("the usual limit in this game", {"max_turns": turns}))
    elif "max_turns" not in given and len(games) == 1 and (turns := find_declared_limit(*games[0])):
        sources.append(_explain("the game's own limit", {"max_turns": turns}))
    elif (is_warm or trainer in _MCTS) and not is_fixed and "max_turns" not in given:
        turns = max(
            find_declared_limit(*game) or choose_turn_limit(probe_environment(*game))
            for game in games
        )
        sources.append(_explain(REASONS["max_turns"], {"max_turns": turns}))

    gpus = 0
    if model and trainer in ("", *_GUIDED_MCTS) and _is_large(model):
        description = str(given.get("preset_gpus") or describe_gpus())
        sources.append(Source(MACHINE, {"preset_gpus": description}))
        gpus = Machine.parse(description).gpus

    if model and trainer and suits_native(model):
        sources.append(_read_case("chat_prior", trainer, given))
    if model and trainer in _GUIDED_MCTS and not has_size:
        sources += _fit_prior(model, trainer, given, traits, has_gpu=gpus > 0)
        if gpus and not is_fixed:
            sources.append(_read_case("prior_on_gpu", trainer, given))
        if start.is_new and not is_fixed and model in (*PRETRAINED, *TAUGHT_PRIORS):
            sources.append(_read_case("unread_game", trainer, given))
    needs_rules = False
    if not trainer:
        policy = _fit_policy(str(model), start, given, traits)
        sources, needs_rules = [*sources, *policy.sources], policy.needs_rules
    if not model or has_size or trainer not in ("", *_GUIDED_MCTS):
        return Recommendation(sources, needs_rules)

    has_recipe = gpus > 0 and _suits_recipe(model, given, names)
    if has_recipe and trainer and is_fixed:
        sources.append(_read_case("adventure_on_gpu", trainer, given))
    run = Run(
        given=given,
        chosen=merge_sources(sources).values,
        model=model,
        gpus=gpus,
        is_fixed=is_fixed,
        is_trial=bool(names & _TRIALS),
        is_untrained=record in (None, PlayRecord()) and suits_native(model),
        chooses_tasks=record is None,
    )
    if run.is_untrained:
        sources.append(choose_game_rules(run))
    if has_recipe:
        sources += follow_recipe(run, trainer)
        if merge_sources(sources).values.keys() >= {"max_new_tokens", "max_turns", "learning_rate"}:
            needs_rules = False
    return Recommendation(sources, needs_rules, has_recipe)


def explain_no_warm_start(given: Mapping[str, Any], trainer: str) -> str:
    """Return why a run gets no warm start; empty if it gets one. See ``recommend``."""
    if trainer not in ("unizero", "priorzero", TEXT_PRIORZERO):
        return "the method has none"
    if "warm_start" in given:
        return "`warm_start` is off" if given["warm_start"] in (None, "none") else ""
    if _has_size(given, trainer) or given.keys() & {"exploring", "frontier", "tasks", "overlap"}:
        return "a preset or a setting names the search"
    root = dict(given.get("root") or {})
    if given.get("root_policy") or root.get("llm_prior_weight") == 0 or root.get("mode") == "off":
        return "the settings decide how the root plays"
    model = _find_model(given, trainer)
    if model or (model == "" and _asks_for_model(given)):
        return "the settings ask for a language model"
    before = read_run_settings(str(given["start_from"])) if given.get("start_from") else None
    if before is not None and not before.get("warm_start"):
        return "the run that it starts from has no warm start"
    if tasks := _narrow_tasks(given, model):
        given = {**given, "env_kwargs": tasks}
    games = _list_games(given, trainer)
    traits = [probe_traits(env, kwargs) for env, kwargs in games]
    is_hidden = given.get("env_kwargs", {}).get("admissible_commands") is False
    if is_hidden or not all(game.lists_commands for game in traits):
        return "the game lists no commands"
    if all(game.is_fixed for game in traits):
        return "every episode is the same game"
    if model == "" and before is None and (start := _find_start(games)) and not start.is_new:
        return "a bundled model knows the game"
    return ""


def _asks_for_model(given: Mapping[str, Any]) -> bool:
    """Return whether a setting is given that only means something with a language model."""
    guided, plain = (load_trainer(name).Settings.model_fields for name in ("priorzero", "unizero"))
    names = (guided.keys() - plain.keys()) & given.keys()
    lengths = layers("priorzero")["length"].keys() & split_names(given.get("preset"))
    for _, values in list_preset_sources(lengths, "priorzero", given)[1:]:
        names -= {name for name in values if values[name] == given.get(name)}
    if given.get("wm_llm_ratio") == 1:  # only freezes it
        names.discard("wm_llm_ratio")
    return bool(names) or given.get("reader") == "hidden" or given["algorithm"] == TEXT_PRIORZERO


def _has_size(given: Mapping[str, Any], trainer: str) -> bool:
    """Return whether a size is named. Half of its settings and half of ours would not fit."""
    names = set(preset_names(str(given.get("preset")), trainer))
    return any(names & layers(trainer).get(layer, {}).keys() for layer in ("size", "method"))


def _plan_warm_start(given: Mapping[str, Any], trainer: str) -> Iterator[Source]:
    yield (case := _read_case("from_rewards", trainer, given))
    if "steps" in given:
        steps = min(int(given["steps"]) // 2, case.values["warm_start"]["steps"])
        yield _explain("at most half of the given steps", {"warm_start": {"steps": steps}})
    else:
        yield _explain("`steps` is not given", {"stop_early": True})


def _list_cases(given: Mapping[str, Any], trainer: str, traits: list[GameTraits]) -> Iterator[str]:
    """Yield the cases of the table that say what a search learns from."""
    is_own = not all(
        catalog.find(env).id.startswith("pz/") for env, _ in _list_games(given, trainer)
    )
    # Go-Explore tells states apart by their score, so shaping would make each one new.
    if is_own and not any(game.is_fixed and game.is_shaped for game in traits):
        yield "own_rewards"
    if trainer in _MCTS and not all(game.is_fixed for game in traits):
        if len(traits) > 1:
            yield "several_games"
        if given.get("start_from"):
            yield "started_from"


def _suits_recipe(model: str, given: Mapping[str, Any], presets: set[str]) -> bool:
    """Return whether a large model learns from a game's rewards, and no preset is its budget."""
    budgets = layers()["base"].keys() - {STUDY, *_TRIALS}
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
    if _find_model(given, trainer) != "" or imitates(str(given.get("algorithm", "grpo"))):
        return False
    games = _list_games(given, trainer)
    if _find_start(games) or _TRIALS.intersection(preset_names(str(given.get("preset")), trainer)):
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


@functools.cache
def _table() -> Mapping[str, Any]:
    return tomllib.loads((Path(__file__).parents[1] / "recommended.toml").read_text("utf-8"))


def _explain(reason: str, values: Mapping[str, Any]) -> Source:
    return Source(Origin("preset", RECOMMENDED, reason=reason), values)


def _read_case(name: str, trainer: str, given: Mapping[str, Any]) -> Source:
    """Return a trainer's values in one case of the table, over the presets that they extend."""
    case = _table()[name]
    values = merge_settings(case.get("all", {}), case.get(trainer or _COMMON, {}))
    for base in reversed(values.pop("extends", "").split()):
        owner, _, preset = base.rpartition(".")
        _foundation, *sources = list_preset_sources([preset], owner or trainer, given)
        for source in reversed(sources):
            values = merge_settings(source.values, values)
    if dict(given.get("root") or {}).get("mode", "improve") != "improve":
        values.pop("improve", None)
    if given.get("overlap"):
        values.pop("loop_trial", None)
    return _explain(case["why"], values)


_Game = tuple[str, Mapping[str, Any]]
"""An environment and its arguments."""


def _list_games(given: Mapping[str, Any], trainer: str) -> list[_Game]:
    """Return a run's games; none for a run on files."""
    if given.get("datasets"):
        return []
    kwargs = given.get("env_kwargs", {})
    games = [(given["env"], kwargs)]
    for share in given.get("envs", ()):
        entry: dict[str, Any] = {"env": share} if isinstance(share, str) else dict(share)
        shared = kwargs if trainer or entry["env"] == given["env"] else {}
        games.append((entry["env"], {**shared, **entry.get("env_kwargs", {})}))
    return games


def _narrow_tasks(given: Mapping[str, Any], model: str | None) -> dict[str, Any]:
    """Return the arguments of a game's easy tasks, unless the user chose tasks or a model."""
    if given.get("env_kwargs") or given.get("envs") or given.get("datasets"):
        return {}
    if model and model not in SPECIALISTS:
        return {}
    return dict(_table()["easy_tasks"].get(catalog.find(given["env"]).id, {}))


def _find_start(games: list[_Game]) -> _Start | None:
    """Return the first bundled start that is for all of ``games``."""

    def fits(start: _Start, env: str, kwargs: Mapping[str, Any]) -> bool:
        row = catalog.find(env)
        kwargs = {**row.kwargs, **kwargs}
        agrees = all(kwargs.get(name) in (None, value) for name, value in start.when.items())
        return agrees and start.match == row.family and start.needs.items() <= kwargs.items()

    starts = (_Start(**entry) for entry in _table()["start"]) if games else ()
    return next((start for start in starts if all(fits(start, *game) for game in games)), None)


def _find_model(given: Mapping[str, Any], trainer: str) -> str | None:
    """Return the run's language model; empty if none is named, None if the run takes none."""
    if not trainer:
        return str(given.get("model", ""))
    language = given.get("language", {})
    is_guided = any(method.guided == trainer for method in METHODS.values())
    if not is_guided or language in (None, "none"):
        return None
    return str(dict(language).get("model", ""))


def _fit_policy(
    model: str, start: _Start, given: Mapping[str, Any], traits: list[GameTraits]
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
    sources = [_read_case(case, "", given) for case in cases]
    if is_tuned:
        sources.append(_explain(f"{model} in this game", {**_table()["rl"], **start.rl}))
    elif _is_short_run(given) and count_parameters(model) >= LARGE_MODEL:
        sources.append(_explain("a short run of a large model", {"lora_rank": _ADAPTER_RANK}))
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


def _is_large(model: str) -> bool:
    """Return whether a local model is too large to train in minutes; an unknown size counts."""
    return not model.startswith("openai:") and not 0 < count_parameters(model) < SMALL_MODEL


def _choose_text_encoder() -> Source:
    """Return the local encoder that stands in for a served model's hidden states."""
    reason = "a served model gives no hidden states"
    try:
        check_model(_TEXT_ENCODER)
    except ModelError:
        return _explain(f"{reason}, and {_TEXT_ENCODER} cannot be downloaded", {"text_encoder": ""})
    return _explain(reason, {"text_encoder": _TEXT_ENCODER})


def _fit_prior(
    model: str, trainer: str, given: Mapping[str, Any], traits: list[GameTraits], *, has_gpu: bool
) -> Iterator[Source]:
    """Yield what a served or a large prior needs in place of a bundled one's settings."""
    is_fixed = all(game.is_fixed for game in traits)
    if model.startswith("openai:"):
        yield _read_case("served_prior", trainer, given)
        if not is_fixed:
            yield _choose_text_encoder()
    if not _is_large(model):
        return
    parameters = count_parameters(model) or LARGE_MODEL
    has_section = trainer == "priorzero"
    learner = dict(given.get("language_learner") or {}) if has_section else given
    rank = learner.get("lora_rank", _ADAPTER_RANK if parameters >= LARGE_MODEL else 0)
    rate = reinforcement_rate(parameters, adapter=bool(rank))
    values = {"lora_rank": rank, "learning_rate": rate}
    if has_section:
        yield _explain("the model's size", {"language_learner": values})
    else:
        yield _explain("the model's size", values | {"critic_learning_rate": rate})
    if not is_fixed:
        yield _read_case("long_replies", trainer, given)
    if not is_fixed and suits_native(model):
        is_answer = not all(game.lists_commands for game in traits)
        limit = {"max_new_tokens": choose_native_limit(model, is_answer=is_answer, has_gpu=has_gpu)}
        limits = {"language": limit} if has_section else {"language": limit, **limit}
        yield _explain("the limit of this model's replies in RL", limits)
