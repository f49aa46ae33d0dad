"""Chooses what runs: the algorithm where none is named, its variant, and so its trainer.

This comes before the rules, and alone may ask what the user has named. A named algorithm always
decides the method: a setting of another method is refused.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.algorithms import TRAINERS, find_trainer, load_algorithm, name_algorithm
from pz_agents.config.origins import DERIVED, USER, Origin, Source, merge_sources
from pz_agents.methods import TEXT_PRIORZERO, list_preset_names, select_trainer, trainer_name
from pz_agents.models._specs import NAMED
from pz_agents.models.size import LARGE_MODEL, count_parameters
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.settings import presets
from pz_agents.settings.games import Games, list_games
from pz_agents.settings.presets import NONE, RECOMMENDED, add_presets, list_names
from pz_agents.settings.sources import read_finished, read_given, read_tasks
from pz_agents.training.settings import RunSettings
from pz_envs.errors import ConfigError

_LATENT = ("unizero", "priorzero", "priorzero-ppo")
_OFF = (None, "none")


def choose_method(
    given: Mapping[str, Any], from_run: Path | None
) -> tuple[type[RunSettings], dict[str, Any], list[Source]]:
    """Return the class of a run's settings, ``given`` in its names, and what selects that class."""
    before = read_finished(from_run) if from_run else None
    known = {**read_tasks(before, given), **given}
    if before is not None:
        known.setdefault("start_from" if before.own_algorithm else "model", str(from_run))
    name, origin = given.get("algorithm"), USER
    if name is None:
        name, reason = _choose_algorithm(known)
        origin = Origin("rule", "algorithm", reason=reason)
    if not isinstance(name, str):
        raise ConfigError(f"`algorithm` is a name, such as grpo or priorzero; got {name!r}")
    if name not in TRAINERS:
        load_algorithm(name_algorithm(name))
    given = select_trainer({**given, "algorithm": name}, has_prior="model" in known)
    if "preset" not in given and presets.is_debug_mode() and given["algorithm"] in _LATENT[1:]:
        given["preset"] = "debug"
    known |= given
    if NONE not in list_preset_names(given):
        _refuse_other_method(name, known)
    sources = [_choose_variant(known)] if given["algorithm"] in _LATENT else []
    if name == "planner":
        given["algorithm"] = name
        sources.append(_choose_planner(known, given))
    sources.append(Source(origin, {"algorithm": given["algorithm"]}))
    kind = find_trainer({**given, **merge_sources(sources).values}).Settings
    return kind, read_given(kind, given), sources


def _choose_algorithm(known: Mapping[str, Any]) -> tuple[str, str]:
    """Return pz's best algorithm for what is named, and the reason."""
    if before := read_run_settings(str(known.get("start_from") or "")):
        return before["algorithm"], "that of the run which it starts from"
    names = [name for name in list_preset_names(known) if name != RECOMMENDED]
    known = add_presets(known, "grpo")
    if "algorithm" in known:
        return known["algorithm"], "that of the preset"
    if NONE in names or any(known.get(name) for name in ("model", "datasets", "agent")):
        return "grpo", "it trains the model that is named"
    if not known.get("env"):
        list(presets.list_presets(known, "grpo"))  # a misspelt one may be meant to name the game
    games = list_games(known)
    best = "grpo", "the game lists no commands to choose from"
    if games.are_fixed:
        best = "priorzero", "every episode is the same game"
    elif games.always_list:
        best = "planner", "the game has new tasks, and lists its commands"
    if set(names) - set(list_names(best[0])) and set(names) <= set(list_names("grpo")):
        return "grpo", "the presets are for a language model"
    return best


def _refuse_other_method(name: str, known: Mapping[str, Any]) -> None:
    if known["algorithm"] in _LATENT and known.get("warm_start") not in _OFF:
        raise ConfigError(f"`warm_start` is planner's, and {name} has none. Take planner")
    if name == "unizero" and known["algorithm"] == "priorzero":
        raise ConfigError("unizero has no language model. Leave it out, or take priorzero")
    if name == "priorzero" and known.get("language", {}) in _OFF:
        raise ConfigError("priorzero has a language model's prior. Without one, take planner")
    if name == "priorzero" and isinstance(known.get("search"), str) and known["search"] != "mcts":
        raise ConfigError(f"priorzero searches by MCTS; search={known['search']} is planner's")


def _choose_planner(known: Mapping[str, Any], given: dict[str, Any]) -> Source:
    """Return which priors the planner has. If it has none, ``given`` loses their settings."""
    has_model = known["algorithm"] == TEXT_PRIORZERO
    is_warm = NONE not in list_preset_names(known)
    if known.get("start_from"):
        is_warm &= bool((read_run_settings(str(known["start_from"])) or {}).get("warm_start"))
    if "warm_start" in known:
        is_warm = known["warm_start"] not in _OFF
    origin = Origin("method", "planner")
    if not (is_warm or has_model):
        given.pop("warm_start", None)
        given.pop("language", None)
        return Source(origin, {})
    values: dict[str, Any] = {"world_model": "text"}
    if is_warm and "warm_start" not in known:
        values["warm_start"] = {}
    if not has_model:
        values["language"] = None
    elif not is_warm and "kind" not in dict(known.get("language") or {}):
        values["language"] = {"kind": "auto"}
    return Source(origin, values)


def _choose_variant(given: Mapping[str, Any]) -> Source:
    """Return the variant of a method that has UniZero's world model, or may have it."""
    algorithm = given["algorithm"]
    known = add_presets(given, trainer_name(given))
    if "variant" in known or NONE in list_preset_names(known):
        is_text = known.get("variant") == "text" and algorithm == "priorzero"
        return Source(DERIVED, {"world_model": "text"} if is_text else {})
    before = read_run_settings(str(known.get("start_from") or ""))
    world_model = known.get("world_model") or (before and before.get("world_model", "latent"))
    games = list_games(known)
    may_be_text = algorithm == "priorzero" and world_model != "latent"
    if may_be_text and (world_model == "text" or _suits_text(games, known)):
        reason = "the language model does not know these tasks"
        values = {"variant": "text", "world_model": "text"}
    elif games.are_fixed:
        reason, values = "every episode is the same game", {"variant": "adventure"}
    else:
        reason = "the game differs between episodes"
        values = {"variant": "new-tasks" if algorithm == "unizero" else "improve"}
    return Source(Origin("rule", "variant", reason=reason), values)


def _suits_text(games: Games, known: Mapping[str, Any]) -> bool:
    """Return whether one game has new tasks with lists, and a small model does not know them."""
    if len(games) > 1 or games.are_fixed or not games.always_list:
        return False
    language = known.get("language")
    named = known.get("model") or (isinstance(language, Mapping) and language.get("model"))
    model, start = str(named or games.prior), games.start
    is_trained_here = read_play_record(model).in_env(games[0][0]).max_turns
    is_bundled_here = model == start.model and not start.is_new
    if is_trained_here or is_bundled_here or model.startswith("openai:"):
        return False
    return model in NAMED or 0 < count_parameters(model) < LARGE_MODEL
