"""Gives a run of ``recipe:fresh`` the model for its games.

The model is built once, in the run's folder. So workers, an explorer and a resumed run all have the
same tokenizer, even after the game's texts were edited.
"""

import shutil
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.algorithms import ALGORITHMS, imitates
from pz_agents.llm_rl.environments import list_environments
from pz_agents.models._recipes import FRESH, find_recipe_model, is_fresh
from pz_agents.training import checkpoint
from pz_agents.training.base_model import Lessons, keep_base_model
from pz_agents.training.settings import TrainSettings
from pz_envs._caching import build_once


def resolve_fresh_model(settings: TrainSettings, run: Path) -> TrainSettings:
    """Return ``settings`` with the folder of the run's own model as `model`, if it has one.

    That is a fresh model, or an adapter's base; see ``keep_base_model``.
    """
    lessons = find_lessons(settings)
    if lessons and (kept := keep_base_model(settings.model, run, lessons)) != settings.model:
        return settings.model_copy(update={"model": kept})
    if not is_fresh(settings.model) or settings.datasets:
        return settings
    folder = run.resolve() / checkpoint.FRESH_MODEL
    model: Any = find_recipe_model(FRESH)
    games = list_environments(settings)
    build_once(folder, Path.is_dir, partial(model.make_for, games=games, seed=settings.seed))
    return settings.model_copy(update={"model": f"{folder}{settings.model.removeprefix(FRESH)}"})


def find_lessons(settings: TrainSettings) -> Lessons | None:
    """Return what the run's adapter learns from; None if it trains none."""
    if not settings.lora_rank:
        return None
    name = settings.algorithm
    is_on_policy = name in ALGORITHMS and name != "distill" and not imitates(name)
    return "own_replies" if is_on_policy else "any_replies"


def drop_unused_fresh_model(run: Path) -> None:
    """Delete the fresh model of a run without a checkpoint: it may be of another game or seed."""
    if not checkpoint.steps_in(run / "checkpoints"):
        shutil.rmtree(run / checkpoint.FRESH_MODEL, ignore_errors=True)
