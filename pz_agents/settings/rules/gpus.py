"""Rules for a pretrained model on GPUs: a published recipe, fitted to the cards by the memory plan.

RL follows the R3L study, `priorzero` its paper, and `priorzero-ppo` Open-Reasoner-Zero. A recipe
brings sizes and rates, and never a game's arguments. No weight depends on the layout.
"""

import json
from typing import Any

from pz_agents.algorithms import base_name, imitates
from pz_agents.errors import WrongModelError
from pz_agents.models import model_folder
from pz_agents.models.size import ADAPTER_RATE, LARGE_MODEL, count_parameters
from pz_agents.policy_records.play import PlayRecord
from pz_agents.prompting.conversation import NATIVE
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.settings.draft import Draft
from pz_agents.settings.model_facts import (
    choose_native_limit,
    is_large,
    look_at_model,
    suits_native,
)
from pz_agents.settings.presets import list_names, read_preset, read_table
from pz_agents.training.settings import TrainSettings
from pz_envs import catalog
from pz_envs.errors import ConfigError

ADAPTER_RANK = 16

_STUDY, _AS_IN_STUDY = "r3l-study", "as in the R3L study"

_SLOTS, _FEWEST_SLOTS = {"improve": 64, "adventure": 16}, 4

_ORZ_GROUPS, _PPO_GROUPS = 128, 64

_NODE_GPUS = 8
"""The cards that the published batches and the presets for nodes are for."""

COUNTS = ("learner_ranks", "engines", "workers")

PLACEMENT = (*COUNTS, "colocate_all", "runtime", "resources", "max_staleness", "overlap")

ENGINE_SHARES = (0.5, 0.35, 0.25)
"""The values of `engine_memory` that are tried after the preset's."""

_MODEL_TYPES = ("llama", "mistral", "qwen2", "qwen3")
"""Architectures whose weights have the same names in transformers and in vLLM's loader."""


def this_machine(run: Draft) -> None:
    """The settings of a large model depend on the GPUs, so the run records them."""
    if is_large(run.model):
        run.fill("this machine", preset_gpus=describe_gpus())


def follows_recipe(run: Draft) -> bool:
    """Return whether a large model learns from a game's rewards on GPUs."""
    has_rewards = not (run["datasets"] or imitates(run["algorithm"]))
    return run.machine.gpus > 0 and has_rewards and count_parameters(run.model) >= LARGE_MODEL


def for_learner(run: Draft, **values: Any) -> dict[str, Any]:
    """Return those settings of the language model's learner that the run has, in their place."""
    if "language_learner" in run.kind.model_fields:
        values.pop("critic_learning_rate", None)
        return {"language_learner": values}
    return {name: value for name, value in values.items() if name in run.kind.model_fields}


def study_recipe(run: Draft) -> None:
    """RL gets the study's batch and evaluation, and in its games its steps and prompt."""
    study, game = read_preset(_STUDY, run["algorithm"]), _read_study_game(run)
    template, groups = study.pop("template"), study.pop("groups_per_step")
    if run["kl_reward"]:  # the KL must not count twice
        study.pop("options", None)
    if run["smoke_run"] and not run["eval_every"]:
        run.fill("a smoke run is not evaluated", eval_episodes=0)
    if base_name(run["algorithm"]) == "ppo":
        batch = {"groups_per_step": _PPO_GROUPS} if game else {}
        run.fill("PPO has a critic, and plays each task once", group_size=1, **batch)
    if game:
        _fill_groups(run, "the R3L study", groups)
    run.fill(_AS_IN_STUDY, **study)
    if game:
        _fill_steps(run, game["steps"])

    is_untrained = suits_native(run.model) and run.play_record == PlayRecord()
    has_own_format = run["agent"] != "zeroshot" or run["reward_function"] or run.peek("choose")
    if not is_untrained or has_own_format or run.peek("template") not in (None, template, NATIVE):
        return
    limit = choose_native_limit(run.model, is_answer=True)
    if look_at_model(run.model).thinks:
        run.fill("the model thinks by itself", template=NATIVE, max_new_tokens=limit)
    if not game or game.pop("has_long_lists"):
        run.fill("the study's prompt may grow too long in this game", template=NATIVE)
    if game:
        if limit < game["max_new_tokens"]:
            run.fill("the model's context is too short for longer replies", max_new_tokens=limit)
        if base_name(run["algorithm"]) != "dapo":
            game["warmup_updates"] = 0
    run.fill(_AS_IN_STUDY, **game | {"template": template, "choose": False})


def _fill_steps(run: Draft, steps: int) -> None:
    """A run takes the study's steps. With another batch, their reason states its own budget."""
    episodes = steps * int(run["groups_per_step"]) * int(run["group_size"])
    published, reason = count_study_episodes(run["env"]), _AS_IN_STUDY
    if episodes != published:
        reason = f"the R3L study's steps, which make {episodes:,} episodes here, not {published:,}"
    run.fill(reason, steps=steps)


def count_study_episodes(env: str) -> int:
    """Return the training episodes of the R3L study in a game; 0 if it is none of its five."""
    study, steps = read_preset(_STUDY), _read_game_preset(env).get("steps", 0)
    return int(steps * study["groups_per_step"] * study["group_size"])


def _read_game_preset(env: str) -> dict[str, Any]:
    name = f"r3l-{catalog.find(env).family}"
    return read_preset(name) if name in list_names("grpo") else {}


def _read_study_game(run: Draft) -> dict[str, Any]:
    """Return the study's budget and limits in the run's game; nothing if it is none of its five."""
    if len(run.games) != 1 or not (game := _read_game_preset(run["env"])):
        return {}
    del game["env"]
    rules = game.pop("env_kwargs")
    if "tries" in rules:
        del game["max_turns"]
    is_listed = run["env_kwargs"].get("admissible_commands") is not False
    return {**game, "has_long_lists": is_listed and rules.get("admissible_commands") is False}


def _fill_groups(run: Draft, source: str, groups: int) -> None:
    """A node takes the batch that ``source`` has published, and fewer cards their share of it."""
    gpus = min(run.machine.gpus, _NODE_GPUS)
    share = f"{gpus}/{_NODE_GPUS} of the {groups} groups in {source}, since there are fewer GPUs"
    reason = f"as in {source}" if gpus == _NODE_GPUS else share
    run.fill(reason, groups_per_step=groups * gpus // _NODE_GPUS)


def paper_recipe(run: Draft) -> None:
    """A prior is asked and trained as in its paper. The search stays the one that pz has tuned."""
    variant = run["variant"]
    run.fill_case("on_gpus", variant)
    if run["algorithm"] == "priorzero":
        run.fill_case("recipe", "priorzero", variant)
    else:
        run.fill_case("recipe", "priorzero-ppo")
        run.fill_case("ppo_in_games")
        _fill_groups(run, "Open-Reasoner-Zero", _ORZ_GROUPS)
    if variant == "improve":
        run.fill(_AS_IN_STUDY, eval_episodes=read_preset(_STUDY)["eval_episodes"])
        if turns := _read_study_game(run).get("max_turns"):
            run.fill(_AS_IN_STUDY, max_turns=turns)
    elif run["algorithm"] == "priorzero-ppo":
        run.fill("a reply is one command", max_new_tokens=choose_native_limit(run.model))
    elif suits_native(run.model):
        run.fill_case("no_thoughts")


def fit_memory(run: Draft) -> None:
    """All weights learn if they fit, and as many episodes live as the prefix cache holds."""
    slots = {"slots": _SLOTS[run["variant"]]} if run["variant"] in _SLOTS else {}
    whole = for_learner(run, lora_rank=0)
    plan = _plan_run(run.with_values(**slots, **whole))
    has_layers = run["trained_layers"] or run["language_learner.trained_layers"]
    if not (has_layers or (plan and plan.fits_every_row and plan.fits_playing)):
        adapter = for_learner(run, lora_rank=read_preset("gpu-lora")["lora_rank"])
        run.fill("all weights may not fit these GPUs", **adapter)
    run.fill("the recipe trains all weights", **whole)
    rates = read_table("cases", "recipe_rates")
    if run["lora_rank"] or run["language_learner.lora_rank"]:
        run.fill("pz's rate for LoRA", **for_learner(run, **dict.fromkeys(rates, ADAPTER_RATE)))
    run.fill("the recipe's rate", **for_learner(run, **rates))
    if slots and (plan := _plan_run(run.with_values(**slots))):
        most = max(plan.cached_share * slots["slots"], _FEWEST_SLOTS)
        while slots["slots"] > most:
            slots["slots"] //= 2
    run.fill("the episodes that the prefix cache holds", **slots)


def placement(run: Draft) -> None:
    """Ranks and engines are spread over all cards, unless the run's settings place them."""
    run.fill("the layout that fits these GPUs best", **_choose_layout(run))
    if run.machine.gpus > 1 and run.peek("engines") == 1:
        run.fill("the engine has a card of its own", colocate_all=False)


def _choose_layout(run: Draft) -> dict[str, Any]:
    """Return the first layout that fits best and agrees with the run's settings; empty if none."""
    fitting = []
    usual = {name: field.default for name, field in run.kind.model_fields.items()}
    # These two settings are valid only with a layout's engines.
    for layout in _list_layouts(run.validate(colocate_all=False, vllm_required=False)):
        trial = run.with_values(**layout)
        if any(trial.peek(name) != (usual | layout).get(name) for name in PLACEMENT):
            continue
        try:
            placed = trial.validate()
            placed.resolved()  # checks the algorithm's options too
        except ConfigError:  # some options rule out ranks or engines
            continue
        if (plan := plan_settings(placed)) and plan.fits:
            fits_all = bool(plan.fits_every_row and plan.fits_playing)
            fitting.append(((fits_all, plan.cached_share), layout))
    return max(fitting, key=lambda pair: pair[0])[1] if fitting else {}


def _plan_run(run: Draft) -> Any:
    """Return the memory plan of a draft in its best layout; None for a model that has none."""
    if run.machine.gpus == 1:  # an engine on that card must not decide which weights learn
        return plan_settings(run.validate(engines=0, colocate_all=False, vllm_required=False))
    return plan_settings(run.with_values(**_choose_layout(run)).validate())


def _list_layouts(settings: Any) -> list[dict[str, Any]]:
    """Return ways to use all cards, the published one first."""
    if not getattr(settings, "trains_language", True):
        return []
    machine = Machine.parse(settings.preset_gpus)
    if settings.own_algorithm == "priorzero":  # its prior may need no engine, or the network itself
        prior, has_lists = settings.prior_settings, all(map(settings.has_list, settings.games))
        writes = prior.ranks or prior.reasoning or not has_lists
        if ":" in prior.kind or (settings.reads_hidden_states and not writes):
            return [{"engines": 0, "learner_ranks": machine.gpus}]
    training = settings if isinstance(settings, TrainSettings) else settings.training()
    if machine.gpus == 1 or not fits_vllm(training.model, training.precision):
        return []
    # The presets for 40 GB may offload, so they need such a node.
    has_40 = machine.gpus >= _NODE_GPUS and 36 <= machine.gpu_bytes / 2**30 < 60
    size = "1.5b" if count_parameters(training.model) < 2e9 else "7b"
    layout = read_preset(f"8x{40 if has_40 else 80}gb-{size}", settings.algorithm)
    layout |= {name: machine.gpus for name in COUNTS if name in layout}
    return [layout, *({**layout, "engine_memory": share} for share in ENGINE_SHARES)]


def fits_vllm(model: str, precision: str) -> bool:
    """Return whether vLLM may sample this model unasked."""
    if precision == "float32":
        return False
    try:
        config = json.loads((model_folder(model, weights=False) / "config.json").read_text("utf-8"))
    except WrongModelError:
        return True  # the models that are planned without their files are Qwen2s
    except OSError, ValueError:
        return False
    return config.get("model_type") in _MODEL_TYPES and "quantization_config" not in config


def plan_settings(settings: Any) -> Any:
    """Return the memory plan for the GPUs in `preset_gpus`; None for a model that has none."""
    plan_memory = catalog.load_object("pz_agents.learner.memory:plan_memory")  # it imports us
    try:
        return plan_memory(settings, Machine.parse(settings.preset_gpus))
    except WrongModelError:
        return None
