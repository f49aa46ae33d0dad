"""Names the cells whose training would be refused, before any model or game is loaded."""

from __future__ import annotations

from pz_agents.acting.settings import PlaySettings
from pz_agents.algorithms import ALGORITHMS
from pz_bench.cell import CellSpec, training_settings


def explain_refusal(spec: CellSpec) -> str | None:
    """Return why a cell cannot run on any machine; None where its settings tell of no reason."""
    if spec.algorithm in ALGORITHMS:
        is_served = (spec.model or "").startswith("openai:")
        refusal = f"{spec.algorithm} trains a model's weights, and a served model has none here."
        return refusal if is_served else None
    settings = training_settings(spec) if spec.is_trained else None
    return settings.explain_refusal() if isinstance(settings, PlaySettings) else None
