"""Decides whether `recommended` begins with the warm start, and whether that teaches a model."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.algorithms import load_trainer
from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.models import KINDS
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.training.configure.auto import (
    LARGE_MODEL,
    suits_native,
)
from pz_agents.training.configure.cases import (
    ADAPTER_RANK,
    TRIALS,
    explain,
    find_model,
    find_start,
    is_large,
    list_games,
    names_size,
    read_case,
)
from pz_agents.training.configure.default_rate import (
    count_parameters,
    imitation_rate,
)
from pz_agents.training.configure.env_probe import has_unlisted_turns, probe_traits
from pz_agents.training.configure.origins import Source
from pz_agents.training.configure.presets import (
    layers,
    list_preset_sources,
    split_names,
)
from pz_agents.training.configure.recipes import (
    hides_list,
)
from pz_agents.training.settings import WeightSettings

_SMALL_MODEL_RATE = 5e-4
"""Tuned with SmolLM2-135M on ALFWorld's seen games, as is the next."""

_SMALL_ADAPTER_RATE = 1e-3

_LEARNER_SETTINGS = {
    *WeightSettings.model_fields,
    "trained_layers",
    "max_tokens_per_microbatch",
    "updates",
    "template",
}
"""The keys of `language_learner` that ask for no other loss than imitation."""


def explain_no_warm_start(given: Mapping[str, Any], trainer: str) -> str:
    """Return why a run gets no warm start; empty if it gets one. See ``recommend``."""
    if trainer not in ("unizero", "priorzero", TEXT_PRIORZERO):
        return "the method has none"
    if "warm_start" in given:
        return "`warm_start` is off" if given["warm_start"] in (None, "none") else ""
    if names_size(given, trainer) or given.keys() & {"exploring", "frontier", "tasks", "overlap"}:
        return "a preset or a setting names the search"
    if "pure" in split_names(given.get("preset")):
        return "the preset `pure` has no prior"
    if given.get("max_env_steps"):
        return "a warm start could use up `max_env_steps`"
    root = dict(given.get("root") or {})
    if given.get("root_policy") or root.get("llm_prior_weight") == 0 or root.get("mode") == "off":
        return "the settings decide how the root plays"
    model = find_model(given, trainer)
    if (model and not _can_teach(given, trainer, model)) or (
        model == "" and _asks_for_model(given)
    ):
        return "the settings ask for a language model"
    before = read_run_settings(str(given["start_from"])) if given.get("start_from") else None
    if before is not None and not before.get("warm_start"):
        return "the run that it starts from has no warm start"
    games = list_games(given, trainer)
    traits = [probe_traits(env, kwargs) for env, kwargs in games]
    is_hidden = given.get("env_kwargs", {}).get("admissible_commands") is False
    if is_hidden or not all(game.lists_commands for game in traits):
        return "the game lists no commands"
    if all(game.is_fixed for game in traits):
        return "every episode is the same game"
    if model == "" and before is None and (start := find_start(games)) and not start.is_new:
        return "a bundled model knows the game"
    if model is not None and any(
        has_unlisted_turns(*game, given.get("max_turns")) for game in games
    ):
        return "some turns of the game list no commands"
    return ""


def explain_no_teaching(given: Mapping[str, Any]) -> str:
    """Return why PriorZero's named model guides from the first step on; empty if it is taught.

    `world_model=text` and a given `warm_start` overrule these reasons.
    """
    model = str(find_model(given, "priorzero"))
    if not is_large(model) or model.partition(":")[0] in KINDS or not suits_native(model):
        return "the language model is small, served, or trained by pz"
    learner = given.get("language_learner", {})
    has_own_loss = learner is None or not set(learner) <= _LEARNER_SETTINGS
    if (
        has_own_loss
        or set(given["language"]) != {"model"}
        or "grid" in split_names(given["preset"])
    ):
        return "the settings say how the language model is used"
    gpus = Machine.parse(str(given.get("preset_gpus") or describe_gpus())).gpus
    if gpus and count_parameters(model) >= LARGE_MODEL:
        return "on GPUs a large model follows the published recipe"
    if hides_list(given):
        return "the game lists too many commands for a language model"
    return ""


def _can_teach(given: Mapping[str, Any], trainer: str, model: str) -> bool:
    """Return whether `priorzero` has the model of text, one game, and a user's own model."""
    is_text = trainer == TEXT_PRIORZERO and given["algorithm"] != TEXT_PRIORZERO
    scores = given["language"].get("kind") not in ("auto", "learned", "learned-random")
    is_bundled = model in ("tiny", *PRETRAINED, *TAUGHT_PRIORS)
    return is_text and scores and not is_bundled and not given.get("envs")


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


def plan_warm_start(given: Mapping[str, Any], trainer: str, model: str | None) -> Iterator[Source]:
    """Yield the settings of a run with a warm start, which teaches ``model`` if there is one."""
    case = read_case("from_rewards", trainer, given)
    if model:
        case = Source(case.origin, {k: v for k, v in case.values.items() if k != "language"})
    yield case
    if "steps" in given:
        steps = min(int(given["steps"]) // 2, case.values["warm_start"]["steps"])
        yield explain("at most half of the given steps", {"warm_start": {"steps": steps}})
    else:
        yield explain("`steps` is not given", {"stop_early": True})
    if model:
        yield from _plan_teaching(given, model, case.values["steps"])


def _plan_teaching(given: Mapping[str, Any], model: str, steps_before: int) -> Iterator[Source]:
    """Yield the steps of a language model after the warm start, and how it learns."""
    yield (case := read_case("late_model", TEXT_PRIORZERO, given))
    learner = given.get("language_learner", {})
    is_trained = learner is not None and model.partition(":")[0] not in KINDS
    phases = {**case.values["teaching"], **given.get("teaching", {})}
    if "steps" in given:
        steps = int(given["steps"])
        shares = {
            "steps": min(max(steps // 4, 1), phases["steps"]),
            "guided_steps": min(steps // 8, phases["guided_steps"]),
        }
        yield explain("a share of the given steps", {"teaching": shares})
    else:
        steps = steps_before + (phases["steps"] if is_trained else 1) + phases["guided_steps"]
        yield explain("the steps of all phases", {"steps": steps})
    if phases.get("random_weights") or TRIALS.intersection(split_names(given["preset"])):
        yield explain("the model is to learn in any case", {"teaching": {"trial": False}})
    if model.startswith("openai:"):
        served = read_case("served_prior", "priorzero", given)
        yield Source(served.origin, {"language": served.values["language"]})
    if is_trained:
        yield read_case("taught_model", TEXT_PRIORZERO, given)
        # On a CPU an adapter learns as much from a token as all weights do, in less time.
        has_adapter = is_large(model) and not (
            phases.get("random_weights") or learner.get("trained_layers")
        )
        rank = learner.get("lora_rank", ADAPTER_RANK if has_adapter else 0)
        rate = _SMALL_ADAPTER_RATE if rank else _SMALL_MODEL_RATE
        rate = imitation_rate(model, adapter=bool(rank)) or rate
        values = {"lora_rank": rank, "learning_rate": rate}
        yield explain("the model's size", {"language_learner": values})
