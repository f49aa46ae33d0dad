"""Downloads the models of cells: the small files before ids are made, the weights before a run.

A model that cannot be had keeps only its own cells from running.
"""

from collections.abc import Iterable, Mapping, Sequence

from pz_agents.errors import ModelError
from pz_agents.models import fetch_model, model_identity
from pz_agents.training import inputs
from pz_bench.cell import CellSpec, training_settings
from pz_bench.runner.job import Job

Lack = tuple[str, str | None]
"""Why a cell cannot run, and the command that would change that."""


def list_models(spec: CellSpec) -> list[str]:
    """Return the models that pz loads for a cell: also its prior, teacher, judge and encoder."""
    models = [spec.model]
    if spec.is_trained:
        models += inputs.list_models(training_settings(spec))
    if spec.algorithm == "explore":
        models.append(spec.agent_kwargs.get("prior"))
    return [str(model) for model in dict.fromkeys(models) if model]


def fetch_models(specs: Iterable[CellSpec], *, weights: bool) -> dict[str, Lack]:
    """Download each model of ``specs`` once, and return those that cannot be had."""
    models = dict.fromkeys(model for spec in specs for model in list_models(spec))
    return {model: lack for model in models if (lack := find_lack(model, weights=weights))}


def fetch_hashed_weights(specs: Iterable[CellSpec]) -> None:
    """Download the weights whose hash is in an id, such as the base of a copied LoRA run."""
    for model in dict.fromkeys(model for spec in specs for model in list_models(spec)):
        try:
            model_identity(model)
        except ModelError:
            find_lack(model, weights=True)  # planning reports what is still missing


def find_lack(model: str, *, weights: bool) -> Lack | None:
    """Download a model, and return why that fails; None if it does not."""
    try:
        fetch_model(model, weights=weights)
    except ModelError as error:
        reason, _, command = str(error).partition(" Get it: ")
        return reason, command or None
    return None


def refuse_jobs(jobs: Sequence[Job], lacks: Mapping[str, Lack]) -> None:
    """Mark the pending jobs that need one of the lacking models as not run."""
    for job in jobs if lacks else ():
        absent = [model for model in list_models(job.spec) if model in lacks]
        if absent and job.state == "owed":
            job.state, (job.reason, job.command) = "not_run", lacks[absent[0]]
