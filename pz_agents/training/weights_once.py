"""Keeps a run from storing the same weights several times.

A checkpoint's training state leaves out the weights that its saved model holds exactly.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents.migrate import upgrade_updater_state
from pz_agents.models.files.adapter_base import check_base
from pz_envs.errors import DataError

_IN_MODEL = "in the model's folder"


def omit_saved(trained: Mapping[str, Any], model: Path) -> dict[str, Any]:
    """Return ``trained`` with a mark in place of each tensor that the folder ``model`` holds."""
    kept = dict(trained)
    for name, saved in _read_tensors(model, set(trained)):
        if saved.dtype == trained[name].dtype and saved.equal(trained[name].cpu()):
            kept[name] = _IN_MODEL
    return kept


def restore_saved(state: Mapping[str, Any], module: Any, model: Path) -> Mapping[str, Any]:
    """Return the state of ``module``'s updater with the tensors that ``omit_saved`` left out.

    Raises:
        DataError: the folder ``model`` lacks one of them, or holds another model.
        WrongModelError: it holds an adapter of other weights than ``module`` has loaded.
    """
    check_base(model, Path(getattr(module, "name_or_path", "")))
    if "trained" not in state:
        shapes = {name: p.shape for name, p in module.named_parameters() if p.requires_grad}
        try:
            return upgrade_updater_state(state, shapes, dict(_read_tensors(model)))
        except ValueError as error:
            raise DataError(
                f"{model} does not fit the model of this run ({error}). Put back the model that "
                "the run began with, or begin a new run with that folder as `model`"
            ) from None
    omitted = {name for name, value in state["trained"].items() if isinstance(value, str)}
    found = dict(_read_tensors(model, omitted))
    if missing := omitted - found.keys():
        raise DataError(f"{model} lacks the weights `{min(missing)}`, which the run needs to go on")
    return {**state, "trained": {**state["trained"], **found}}


def _read_tensors(model: Path, names: set[str] | None = None) -> Iterator[tuple[str, Any]]:
    """Yield the tensors in a model's folder with their names: all, or those of ``names``."""
    from safetensors import safe_open

    for path in sorted(model.glob("*.safetensors")):
        with safe_open(path, "pt") as file:
            stored = set(file.keys())
            for name in sorted(stored if names is None else stored & names):
                yield name, file.get_tensor(name)
