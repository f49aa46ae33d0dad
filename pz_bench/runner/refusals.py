"""Names the cells whose training would be refused, before any model or game is loaded."""

from pz_agents.algorithms import ALGORITHMS
from pz_agents.commands.start_check import check_start
from pz_bench.cell import CellSpec, training_settings
from pz_envs.errors import ConfigError, PzError


def explain_refusal(spec: CellSpec) -> str | None:
    """Return why a cell cannot run on any machine; None where its settings tell of no reason."""
    if spec.algorithm in ALGORITHMS and (spec.model or "").startswith("openai:"):
        return f"{spec.algorithm} trains a model's weights, and a served model has none here."
    if not spec.is_trained:
        return None
    try:
        check_start(training_settings(spec), here=False)
    except PzError as error:
        # An agent that cannot be imported here may work on the machine that runs the cell.
        return str(error) if isinstance(error, ConfigError) else None
    return None
