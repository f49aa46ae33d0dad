"""Keeps with a run the model that it began with, if that belongs to another run.

An adapter names its base by a path, and a run replaces its policy when it trains on. So the base's
files are linked into the new run's folder, or copied where the file system has no hard links.
"""

import shutil
import tempfile
from pathlib import Path

from pz_agents.models import is_named, model_folder, starting_model
from pz_agents.models.files.adapter_base import BASE_MODEL
from pz_agents.training import checkpoint
from pz_agents.training.run_folder import is_run_folder
from pz_envs._caching import build_once
from pz_envs.files import link_file

_LEVELS = 4
"""How far below its run a model may lie, as in ``checkpoints/step_N/language/model``."""


def keep_base_model(spec: str, run: Path) -> str:
    """Return ``spec``, with the run's own copy in place of a model of another run."""
    name, mark, arguments = spec.partition("?")
    path, kept = Path(name).expanduser().resolve(), run.resolve() / BASE_MODEL
    if is_named(name) or not path.is_dir() or path.is_relative_to(run.resolve()):
        return spec
    if not any(map(is_run_folder, (path, *path.parents[:_LEVELS]))):
        return spec

    def link(target: Path) -> None:
        source = model_folder(starting_model(spec))
        with tempfile.TemporaryDirectory(prefix=".linking-", dir=run) as scratch:
            shutil.copytree(source, Path(scratch, "model"), copy_function=link_file).rename(target)

    build_once(kept, Path.is_dir, link)
    return f"{kept}{mark}{arguments}"


def drop_unused_base_model(run: Path) -> None:
    """Delete the base model of a run without a checkpoint: it may begin with another one now."""
    if not checkpoint.steps_in(run / "checkpoints"):
        shutil.rmtree(run / BASE_MODEL, ignore_errors=True)
