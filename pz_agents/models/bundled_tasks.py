"""Which tasks the bundled models cannot read. They know only the words that they were taught."""

from collections.abc import Mapping
from typing import Any

from pz_agents.models._specs import PRETRAINED
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.files.folders import bundled_name
from pz_envs.catalog import find
from pz_envs.errors import ConfigError

_FAMILIES = {
    "mini-countdown": "countdown",
    "mini-math": "math",
    "mini-query": "webshop",
    "mini-science": "scienceworld",
    "mini-shop": "webshop",
}
"""The family of each model that was made for one."""

_PRETRAINED_MODEL = "Name a pretrained model, such as --model HuggingFaceTB/SmolLM2-1.7B-Instruct"


def describe_unfit_model(model: str, env_id: str, env_kwargs: Mapping[str, Any]) -> str:
    """Return why a bundled model cannot play a game, and what can; empty for any other pair."""
    name = bundled_name(model) or strip_backend(model).partition("?")[0]
    if name not in PRETRAINED or not env_id.startswith(("pz/", "pz_agents.")):
        return ""
    try:
        row = find(env_id)
    except ConfigError:  # whoever makes the game reports it
        return ""
    kwargs = {**row.kwargs, **env_kwargs}
    is_real = kwargs.get("dataset", "generated") != "generated" or kwargs.get("path")
    if row.family == "math" and is_real:
        return (
            f"{name} cannot read real math problems, so it will earn almost nothing in {row.id}. "
            f"{_PRETRAINED_MODEL}; training it needs a GPU"
        )
    if _FAMILIES.get(name, row.family) != row.family:
        return (
            f"{name} was made for {_FAMILIES[name]}, and knows no other tasks. {_PRETRAINED_MODEL}"
        )
    if name == "mini-math" and str(kwargs.get("level") or 1) != "1":
        return f"{name} knows only the generated problems of level 1. {_PRETRAINED_MODEL}"
    if name == "mini" and row.family == "alfworld" and kwargs.get("goals") == "human":
        return f"{name} knows only ALFWorld's templated goals, not human ones. {_PRETRAINED_MODEL}"
    return ""
