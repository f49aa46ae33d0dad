"""Corrections of pz's own algorithms that change a cell's number.

pz's code is in no cell's id. A correction adds its name to the ids of the cells that it changes,
and of no others. So a score of the earlier code is never shown as one of the corrected code.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pz_agents.algorithms import base_name, imitates
from pz_agents.errors import ModelError
from pz_agents.models import find_recipe_model, model_folder
from pz_agents.models.files.folders import read_config
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs.catalog import find

CORRECTIONS = {
    "graphgpo-epsilon": "GraphGPO now adds its authors' epsilon to the deviation, 1e-6",
    "imitation-choices": "imitation now learns the softmax over the admissible commands",
    "distill-exact": "distill now minimises the exact KL, since the sampled one could collapse",
    "program-plays-as-trained": "a program now samples a run's model as the run did",
    "prior-prompts": "PriorZero's prompts now ask for one format, and its replies are read better",
    "rounded-wins": "a win whose rewards add up to 0.9999999999999999 now counts as a success",
    "r3l-outcome": "R3L now takes an attempt's outcome from the game, and constrains its reports",
    "taught-lessons": "a taught model now gets the lessons of the planner's policy head",
}
"""What each correction changed, by its name in ids. Never rename one."""


def has_old_lists(release: str, env_kwargs: Mapping[str, Any]) -> bool:
    """Return whether ``release`` measured a cell with Jericho's `fast` lists from before 0.3.0.

    That release changed the lists and kept the ids, so its own cells would be lost with new ones.
    """
    return release in ("", "0.2.0") and env_kwargs.get("admissible_mode") == "fast"


def find_corrections(settings: Any) -> list[str]:
    """Return the names of the corrections that change a training with these settings."""
    name = settings.algorithm
    applies = {
        "graphgpo-epsilon": base_name(name) == "graphgpo",
        "imitation-choices": imitates(name) and settings.choose and not settings.datasets,
        "distill-exact": name == "distill" and settings.options.get("divergence") != "sampled",
        "prior-prompts": _has_corrected_prior(settings),
        "rounded-wins": _has_rounded_wins(settings),
        "r3l-outcome": base_name(name) == "r3l" and _corrects_reports(settings),
        "taught-lessons": name == "priorzero-planner" and settings.language_learner is not None,
    }
    return [correction for correction in CORRECTIONS if applies.get(correction)]


def _has_corrected_prior(settings: Any) -> bool:
    """Return whether a prior writes, or reads an instruction that may ask for reply tags."""
    kind = getattr(getattr(settings, "language", None), "kind", "")
    if kind != "score" or settings.language.model == "tiny":  # which is shown no instruction
        return kind in ("reason", "generate")
    tagged = ("jericho", "textworld", "scienceworld")
    rows = map(find, settings.games)
    return any(row.family in tagged or not row.id.startswith("pz/") for row in rows)


def _corrects_reports(settings: Any) -> bool:
    """Return whether the model writes JSON reports, whose outcome is then taken from the game."""
    options = dict(algorithm_options(settings))
    if (options.get("outcome"), options.get("reflector")) != ("game", "model"):
        return False
    config: Mapping[str, Any] = {}
    if find_recipe_model(settings.model):
        config = {"pz_report": "short"}
    else:
        with suppress(ModelError, OSError):  # it may not be downloaded yet
            config = read_config(model_folder(settings.model, weights=False) / "config.json")
    form = config.get("pz_report", "json") if options["report"] == "auto" else options["report"]
    return bool(form == "json" and (settings.template or config.get("pz_template")) != "compact")


def _has_rounded_wins(settings: Any) -> bool:
    """Return whether a threshold on the return decides which ScienceWorld episodes are wins."""
    if not isinstance(settings, TrainSettings):
        return False
    games = (settings.env, *(share.env for share in settings.envs))
    if not any("scienceworld" in game.lower() for game in games):
        return False
    options = dict(algorithm_options(settings))
    reweights = options.get("success_by") == "reward" and options["success_advantage"] is not None
    return reweights or isinstance(options.get("accept"), float)
