"""Models that are named by their recipe: ``recipe:sokoban`` or ``recipe:./my-recipe.yaml``.

``pz_agents.pretraining`` builds on this package, so its class is loaded by name, as those of
``KINDS`` are.
"""

from pathlib import Path
from typing import Any, Protocol

from pz_envs.catalog import load_object

PREFIX = "recipe:"

FRESH = f"{PREFIX}fresh"
"""An untrained model, which gets the words of the game that it is trained in."""


class RecipeModel(Protocol):
    """A model that is built when it is first needed; see ``pretraining.kept.KeptModel``."""

    name: str
    identity: str
    folder: Path
    record: Any
    parameters: int

    def build(self) -> Path:
        """Return the model's folder, built if it was not there."""
        ...


def is_fresh(spec: str | None) -> bool:
    """Return whether ``spec`` names the fresh model, with or without options."""
    return (spec or "").partition("?")[0] == FRESH


def find_recipe_model(spec: str | None) -> RecipeModel | None:
    """Return the model that ``spec`` names by its recipe, without building it; else None.

    Raises:
        ConfigError: there is no such recipe, or a setting in it is wrong.
    """
    name = (spec or "").partition("?")[0].removeprefix("supervised:").removeprefix("vllm:")
    if not name.startswith(PREFIX):
        return None
    kind = "fresh:FreshModel" if name == FRESH else "kept:KeptModel"
    model: RecipeModel = load_object(f"pz_agents.pretraining.{kind}")(name[len(PREFIX) :])
    return model
