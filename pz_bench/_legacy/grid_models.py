"""Up to 0.7.0, the matrix ``grid`` named recipes in place of the models that now come with pz."""

from __future__ import annotations

from pz_agents.models._specs import SPECIALISTS


def rename_recipes(models: list[str]) -> list[str]:
    """Return ``models`` with the bundled model of each such recipe."""
    bundled = {f"recipe:{recipe}": name for name, recipe in SPECIALISTS.items()}
    return [bundled.get(model, model) for model in models]
