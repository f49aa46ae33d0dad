"""Rules for a pretrained model on GPUs: a published recipe, fitted to the cards by the memory plan.

RL follows the R3L study, `priorzero` its paper, and `priorzero-ppo` Open-Reasoner-Zero. A recipe
brings sizes and rates, and never a game's arguments.
"""

from collections.abc import Iterator
from typing import Any

from pz_agents.algorithms import base_name, imitates
from pz_agents.models.size import LARGE_MODEL, count_parameters
from pz_agents.policy_records.play import PlayRecord
from pz_agents.prompting.conversation import NATIVE
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.settings.draft import Choice, Draft, read_case
from pz_agents.settings.layouts import NODE_GPUS, choose_layout, plan_run
from pz_agents.settings.model_facts import choose_native_limit, is_large, suits_native
from pz_agents.settings.presets import list_names, read_preset
from pz_agents.settings.rules.tasks import read_record
from pz_envs import catalog

ADAPTER_RANK = 16

_STUDY, _AS_IN_STUDY = "r3l-study", "as in the R3L study"

_RATES = {"learning_rate": 1e-6, "critic_learning_rate": 5e-6}
"""The rates of all three recipes, which train every weight."""

_ADAPTER_FACTOR = 10
"""An adapter's rate, relative to the recipe's. 1e-5 is also TRL's for LoRA."""

_SLOTS, _FEWEST_SLOTS = {"improve": 64, "adventure": 16}, 4

_ORZ_GROUPS, _PPO_GROUPS = 128, 64


def this_machine(run: Draft) -> Iterator[Choice]:
    """The settings of a large model depend on the GPUs, so the run records them."""
    is_placed = run["world_model"] != "text" or run["warm_start"] is not None
    if is_large(run.model) and is_placed:
        yield Choice("this machine", {"preset_gpus": describe_gpus()})


def find_machine(run: Draft) -> Machine:
    """Return the machine that a run's settings are chosen for. A small model ignores GPUs."""
    gpus = run["preset_gpus"] or "cpu"
    return Machine.parse(gpus if gpus == "cpu" or is_large(run.model) else "cpu")


def follows_recipe(run: Draft) -> bool:
    """Return whether a large model learns from a game's rewards on GPUs."""
    if not find_machine(run).gpus or run["datasets"] or imitates(run["algorithm"]):
        return False
    return count_parameters(run.model) >= LARGE_MODEL


def for_learner(run: Draft, **values: Any) -> dict[str, Any]:
    """Return those settings of the language model's learner that the run has, in their place."""
    if "language_learner" in run.kind.model_fields:
        values.pop("critic_learning_rate", None)
        return {"language_learner": values}
    return {name: value for name, value in values.items() if name in run.kind.model_fields}


def study_recipe(run: Draft) -> Iterator[Choice]:
    """RL gets the study's batch and evaluation, and in its games its steps and prompt."""
    if not follows_recipe(run):
        return
    study, game = read_preset(_STUDY, run["algorithm"]), _read_study_game(run)
    template, groups = study.pop("template"), _share(run, study.pop("groups_per_step"))
    if run["kl_reward"]:  # the KL must not count twice
        study.pop("options", None)
    if run["smoke_run"] and not run["eval_every"]:
        study["eval_episodes"] = 0
    if base_name(run["algorithm"]) == "ppo":
        study["group_size"], groups = 1, _PPO_GROUPS
    budget = {"steps": game["steps"], "groups_per_step": groups} if game else {}
    yield Choice(_AS_IN_STUDY, study | budget)

    model = run["model"]
    is_untrained = suits_native(model) and read_record(run) == PlayRecord()
    has_own_format = run["agent"] != "zeroshot" or run["reward_function"] or run.peek("choose")
    if not is_untrained or has_own_format or run.peek("template") not in (None, template, NATIVE):
        return
    limit = choose_native_limit(model, is_answer=True)
    if run.model_facts.thinks:
        yield Choice("the model thinks by itself", {"template": NATIVE, "max_new_tokens": limit})
    if not game or game.pop("has_long_lists"):
        yield Choice("the study's prompt may grow too long in this game", {"template": NATIVE})
    if game:
        game["max_new_tokens"] = min(game["max_new_tokens"], limit)
        if base_name(run["algorithm"]) != "dapo":
            game["warmup_updates"] = 0
    yield Choice(_AS_IN_STUDY, {**game, "template": template, "choose": False})


def _read_study_game(run: Draft) -> dict[str, Any]:
    """Return the study's budget and limits in the run's game; nothing if it is none of its five."""
    name = f"r3l-{catalog.find(run['env']).family}"
    if len(run.games) != 1 or name not in list_names("grpo"):
        return {}
    game = read_preset(name)
    del game["env"]
    rules = game.pop("env_kwargs")
    if "tries" in rules:
        del game["max_turns"]
    is_listed = run["env_kwargs"].get("admissible_commands") is not False
    return {**game, "has_long_lists": is_listed and rules.get("admissible_commands") is False}


def _share(run: Draft, groups: int) -> int:
    """Return the share of a node's batch that fewer cards take."""
    return groups * min(find_machine(run).gpus, NODE_GPUS) // NODE_GPUS


def paper_recipe(run: Draft) -> Iterator[Choice]:
    """A prior is asked and trained as in its paper. The search stays the one that pz has tuned."""
    variant, model = run["variant"], run.model
    if variant == "improve" and find_machine(run).gpus:
        yield read_case("on_gpus", variant)
    if not follows_recipe(run):
        return
    yield read_case("on_gpus", variant)
    if run["algorithm"] == "priorzero":
        yield read_case("recipe", "priorzero", variant)
    else:
        yield read_case("recipe", "priorzero-ppo")
        yield Choice("as in Open-Reasoner-Zero", {"groups_per_step": _share(run, _ORZ_GROUPS)})
    if variant == "improve":
        yield Choice(_AS_IN_STUDY, {"eval_episodes": read_preset(_STUDY)["eval_episodes"]})
        if turns := _read_study_game(run).get("max_turns"):
            yield Choice(_AS_IN_STUDY, {"max_turns": turns})
    elif run["algorithm"] == "priorzero-ppo":
        yield Choice("a reply is one command", {"max_new_tokens": choose_native_limit(model)})
    elif suits_native(model):
        reason = "the turns that go back to a state have no thoughts to train on"
        yield Choice(reason, {"language": {"kind": "score"}})


def fit_memory(run: Draft) -> Iterator[Choice]:
    """All weights learn if they fit, and as many episodes live as the prefix cache holds."""
    slots = {"slots": _SLOTS[run["variant"]]} if run["variant"] in _SLOTS else {}
    if not follows_recipe(run):
        if run["variant"] == "improve" and find_machine(run).gpus:
            yield Choice("a pretrained model on a GPU", slots)
        return
    whole = for_learner(run, lora_rank=0)
    plan = plan_run(run.with_values(slots, whole))
    has_layers = run["trained_layers"] or run["language_learner.trained_layers"]
    if not (has_layers or (plan and plan.fits_every_row and plan.fits_playing)):
        adapter = for_learner(run, lora_rank=read_preset("gpu-lora")["lora_rank"])
        yield Choice("all weights may not fit these GPUs", adapter)
    yield Choice("the recipe trains all weights", whole)
    factor = _ADAPTER_FACTOR if run["lora_rank"] or run["language_learner.lora_rank"] else 1
    rates = {name: round(factor * rate, 12) for name, rate in _RATES.items()}
    yield Choice("the recipe's rate; ten times that for an adapter", for_learner(run, **rates))
    if slots and (plan := plan_run(run.with_values(slots))):
        most = max(plan.cached_share * slots["slots"], _FEWEST_SLOTS)
        while slots["slots"] > most:
            slots["slots"] //= 2
    yield Choice("the episodes that the prefix cache holds", slots)


def placement(run: Draft) -> Iterator[Choice]:
    """Ranks and engines are spread over all cards, unless the run's settings place them."""
    if follows_recipe(run):
        yield Choice("the layout that fits these GPUs best", choose_layout(run))
