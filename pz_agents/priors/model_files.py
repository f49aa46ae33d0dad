"""Finds the language model in a PriorZero run's folders."""

import shutil
from pathlib import Path

from pz_agents.errors import ModelError
from pz_agents.models import open_model
from pz_agents.models.files.folders import ADAPTER_CONFIG
from pz_agents.training import checkpoint
from pz_agents.training.base_model import keep_base_model
from pz_agents.training.trainer import Trainer

FOLDER = "language"
"""Where a checkpoint keeps the language model; ``model`` in there is what ``load_model`` takes."""


_MERGED = "start"


def trained_model(policy: Path) -> Path | None:
    """Return the trained language model beside a policy, where there is one."""
    for folder in (policy / FOLDER, policy.parent / FOLDER / "model"):
        if folder.is_dir():
            return folder
    return None


def copy_policy(newest: Path, target: Path) -> None:
    """Copy the policy of the checkpoint ``newest``, and its language model, to ``target``."""
    Trainer.copy_policy(newest, target)
    language = trained_model(newest / "policy")
    if language is not None:
        shutil.copytree(language, target / FOLDER, dirs_exist_ok=True)


def first_model(
    model: str, start: Path | None, folder: Path, *, resumed: bool, has_adapter: bool
) -> str:
    """Return the model that a run begins with, for ``load_model``.

    It is the one beside the policy ``start``, or else ``model``. Of an adapter the run's ``folder``
    gets the whole weights, for a new adapter to belong to; a ``resumed`` run has them already.
    ``has_adapter`` says that the run trains one.
    """
    from pz_agents.models.transformers import TransformersModel

    source = trained_model(start) if start else None
    if source is None or not (source / ADAPTER_CONFIG).is_file():
        return keep_base_model(str(source or model), folder, "any_replies" if has_adapter else None)
    merged = folder / _MERGED
    if not resumed:
        whole = open_model(model)
        if not isinstance(whole, TransformersModel):
            raise ModelError(
                f"`{whole.name}` cannot take over the adapter in {source}; set `language.model` to "
                "what that was trained on"
            )
        whole.load_weights(source)
        checkpoint.write_folder(merged, whole.save)
    return str(merged)
