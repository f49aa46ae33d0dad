"""Names the settings that a user gave, and that the run's method lacks or never reads."""

from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.algorithms import ALGORITHMS, learns_from_rewards, load_trainer
from pz_agents.config.origins import flatten_settings
from pz_agents.methods import TEXT_PRIORZERO, TRAINER_PLACES, method_name
from pz_agents.training.settings import RunSettings, TrainSettings

_INSTEAD = {
    "datasets": "Give a game with --env, or take --algorithm grpo or sft",
    "workers": "Set `slots`, the episodes that are played at once",
    "reward_function": "Change the game's rewards with a Gymnasium wrapper",
    "group_size": "Set `episodes_per_step`",
    "groups_per_step": "Set `episodes_per_step`",
    "early_stopping": "Set `stop_early`",
    "episodes_per_step": "Set `groups_per_step` and `group_size`",
    "stop_early": "Set `early_stopping`",
    "slots": "Set `concurrency`",
}
"""What works in place of a setting that a method lacks, if it has the settings that are named."""

_WHOLE_EPISODES = ("raft", "r3l", "sft", "distill")
"""The files in ``algorithms/`` whose credit rules never compare turns."""


def explain_foreign_key(kind: type[RunSettings], key: str, values: Mapping[str, Any]) -> str:
    """Return which methods have a setting that ``kind`` lacks, and what works; else nothing."""
    if key in (*TrainSettings.model_fields, *TrainSettings.replaced_names):
        owners = ["grpo and the other algorithms for language models"]
    else:
        names = (name for name in TRAINER_PLACES if key in load_trainer(name).Settings.model_fields)
        owners = list(dict.fromkeys(map(_name_method, names)))
    if not owners:
        return ""
    method = method_name({"algorithm": kind.own_algorithm or "grpo", **values})
    if method == "priorzero":
        method += f" with variant={values.get('variant', 'plain')}"
    advice = _INSTEAD.get(key, "")
    if not (advice and set(advice.split("`")[1::2]) <= kind.model_fields.keys()):
        advice = "Leave it out, or change the method"
    return f"{method} has no such setting; it belongs to {', '.join(owners)}. {advice}"


def _name_method(trainer: str) -> str:
    if trainer in ("priorzero", TEXT_PRIORZERO):
        variants = "text" if trainer == TEXT_PRIORZERO else "improve, adventure or plain"
        return f"priorzero with variant={variants}"
    return method_name({"algorithm": trainer})


def list_ignored(settings: RunSettings) -> Iterator[str]:
    """Yield a warning for each such setting that differs from its default."""
    values = settings.resolved()
    reasons = _find_reasons(values)
    is_frozen = not getattr(settings, "trains_language", True)
    for path, value in flatten_settings(values):
        name, origin = ".".join(path), settings.origin_of(*path)
        reason = reasons.get(name)
        if is_frozen and value is not None and path[0] in ("language_learner", "learner_ranks"):
            reason = "as its language model is frozen"
        is_given = origin.kind == "user" and not origin.is_stored
        if reason and is_given and value != _find_default(settings, path):
            yield f"warning: {method_name(values)} ignores `{name}` {reason}"


def _find_reasons(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the settings that have no effect, with the cause and what works."""
    reasons = {}
    if not (values.get("reward_function") or values.get("reward_model")):
        reasons["env_reward"] = "without a `reward_function` or a `reward_model`"
    module = ALGORITHMS.get(values["algorithm"], "").partition(":")[0]
    if module.rpartition(".")[2] in _WHOLE_EPISODES:
        names = ("advantages_over", "malformed_penalty")
        reasons |= dict.fromkeys(names, "as it compares no turns; take grpo or gigpo")
    if not learns_from_rewards(values["algorithm"]):
        names = ("reward_function", "reward_model")
        reasons |= dict.fromkeys(names, "in its updates, and only reports that reward; take grpo")
    if (values.get("language") or {}).get("kind") in ("learned", "learned-random"):
        reasons["language.template"] = "with a learned prior, which has a prompt of its own"
    if values.get("root_policy") != "":  # it has no MCTS, or a user's root may read anything
        return reasons
    mode, noise = values["root"]["mode"], ("temperature", "root.noise_alpha")
    if mode == "improve":
        advice = "with root.mode=improve; set `root.temperature` or `improve.collect_power`"
        reasons |= dict.fromkeys((*noise, "root.noise_weight"), advice)
    elif values["search"]["rule"] == "gumbel":
        reasons |= dict.fromkeys(noise, "with search.rule=gumbel, which has its own noise")
    if mode != "adaptive":
        names = ("root.adaptive_base", "root.adaptive_gain")
        reasons |= dict.fromkeys(names, "without root.mode=adaptive")
    return reasons


def _find_default(settings: RunSettings, path: tuple[str, ...]) -> Any:
    section: Any = settings
    for name in path[:-1]:
        section = getattr(section, name)
    return type(section).model_fields[path[-1]].default
