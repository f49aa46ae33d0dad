"""What pz tells the user about a run's settings: where they come from, and what may surprise."""

import json
from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.algorithms import ALGORITHMS, learns_from_rewards, load_trainer
from pz_agents.config import list_fields
from pz_agents.config.files import spell_setting
from pz_agents.config.origins import flatten_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.methods import TEXT_PRIORZERO, TRAINER_PLACES, method_name
from pz_agents.models.bundled_tasks import describe_unfit_model
from pz_agents.settings.games import list_games
from pz_agents.settings.presets import read_table
from pz_agents.training.settings import RunSettings, TrainSettings

_SHOWN_CHOICES = ("algorithm", "variant", "env_kwargs", "max_turns")

_VARIANTS = {
    "priorzero": "priorzero with variant=improve, adventure or plain",
    TEXT_PRIORZERO: "priorzero with variant=text",
}

_WHOLE_EPISODES = ("raft", "r3l", "sft", "distill")
"""The files in ``algorithms/`` whose credit rules never compare turns."""


def explain_settings(settings: RunSettings) -> Iterator[str]:
    """Yield a line for each setting, with its value and its origin.

    A stored value also says how its run got it, unless that was by default or is not known.
    """
    for path, value in flatten_settings(settings.resolved(), in_lists=True):
        is_word = isinstance(value, str) and value and value.isprintable()
        text = value if is_word else json.dumps(value)
        origin = settings.origin_of(*path)
        is_known = origin.is_stored and origin.kind != "default"
        first = f": {origin._replace(is_stored=False)}" if is_known else ""
        yield f"{'.'.join(path)} = {text} ({origin}{first})"


def describe_language_model(settings: RunSettings) -> str:
    """Return the name of a run's language model, and whether the run trains it."""
    values = settings.resolved()
    if not (model := (values.get("language") or values).get("model")):
        return "language model none" + (", warm start" if values.get("warm_start") else "")
    is_trained = getattr(settings, "trains_language", isinstance(settings, TrainSettings))
    return f"language model {model}, {'trained' if is_trained else 'frozen'}"


def describe_choices(settings: RunSettings) -> str:
    """Return one line with those of pz's choices that decide who plays which tasks."""
    words = [
        spell_setting(".".join(path), value)
        for path, value in flatten_settings(settings.resolved())
        if path[0] in _SHOWN_CHOICES or path[-1] == "model"
        if value and (origin := settings.origin_of(*path)).kind == "rule" and not origin.is_stored
    ]
    return f"pz chose: {' '.join(words)}" if words else ""


def list_remarks(settings: RunSettings) -> list[str]:
    """Return the warnings about a run's settings, on which only the user can decide."""
    values = settings.resolved()
    model = (values.get("language") or values).get("model") or ""
    games = list_games(values) or [(QUESTIONS_ENV, settings.env_kwargs)]
    unfit = dict.fromkeys(describe_unfit_model(model, *game) for game in games)
    return [*(f"warning: {text}" for text in unfit if text), *list_ignored(settings)]


def list_ignored(settings: RunSettings) -> Iterator[str]:
    """Yield a warning for each setting that the user has changed, and that the run never reads."""
    values, fields = settings.resolved(), list_fields(type(settings))
    reasons = {name: reason for names, reason in _list_unread(values) for name in names}
    is_frozen = not getattr(settings, "trains_language", True)
    for path, value in flatten_settings(values):
        name, origin = ".".join(path), settings.origin_of(*path)
        reason = reasons.get(name)
        if is_frozen and value is not None and path[0] in ("language_learner", "learner_ranks"):
            reason = "as its language model is frozen"
        is_given = origin.kind == "user" and not origin.is_stored
        if reason and is_given and value != getattr(fields.get(name), "default", None):
            yield f"warning: {method_name(values)} ignores `{name}` {reason}"


def _list_unread(values: Mapping[str, Any]) -> Iterator[tuple[list[str], str]]:
    """Yield settings that have no effect, with the cause and what works."""
    rewards, algorithm = ["reward_function", "reward_model"], values["algorithm"]
    if not any(map(values.get, rewards)):
        yield ["env_reward"], "without a `reward_function` or a `reward_model`"
    if ALGORITHMS.get(algorithm, "").partition(":")[0].rpartition(".")[2] in _WHOLE_EPISODES:
        names = ["advantages_over", "malformed_penalty"]
        yield names, "as it compares no turns; take grpo or gigpo"
    if not learns_from_rewards(algorithm):
        yield rewards, "in its updates, and only reports that reward; take grpo"
    if (values.get("language") or {}).get("kind") in ("learned", "learned-random"):
        yield ["language.template"], "with a learned prior, which has a prompt of its own"
    if values.get("root_policy") != "":  # it has no MCTS, or a user's root may read anything
        return
    mode, noise = values["root"]["mode"], ["temperature", "root.noise_alpha"]
    if mode == "improve":
        advice = "with root.mode=improve; set `root.temperature` or `improve.collect_power`"
        yield [*noise, "root.noise_weight"], advice
    elif values["search"]["rule"] == "gumbel":
        yield noise, "with search.rule=gumbel, which has its own noise"
    if mode != "adaptive":
        yield ["root.adaptive_base", "root.adaptive_gain"], "without root.mode=adaptive"


def explain_foreign_key(kind: type[RunSettings], key: str, values: Mapping[str, Any]) -> str:
    """Return which methods have a setting that ``kind`` lacks, and what works; else nothing."""
    if key in (*TrainSettings.model_fields, *TrainSettings.replaced_names):
        owners = ["grpo and the other algorithms for language models"]
    else:
        names = (name for name in TRAINER_PLACES if key in load_trainer(name).Settings.model_fields)
        owners = [_VARIANTS.get(name) or method_name({"algorithm": name}) for name in names]
    if not owners:
        return ""
    method = method_name({"algorithm": kind.own_algorithm or "grpo", **values})
    if method == "priorzero":
        method += f" with variant={values.get('variant', 'plain')}"
    advice = read_table("instead").get(key, "")
    if not (advice and set(advice.split("`")[1::2]) <= kind.model_fields.keys()):
        advice = "Leave it out, or change the method"
    return f"{method} has no such setting; it belongs to {', '.join(owners)}. {advice}"
