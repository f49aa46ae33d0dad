"""Tells a run's folder from a user's, so that a run never overwrites what it has not written."""

import json
import os
from pathlib import Path

from pz_agents.models.paid_replies import PAYER
from pz_agents.training import checkpoint
from pz_envs._formats import FORMAT_KEY
from pz_envs.errors import ConfigError
from pz_envs.files import check_free

LOCK = "run.lock"

_BEFORE_LOCK = frozenset(("spending.json", ".replies", PAYER, checkpoint.FINISH))
"""What pz may write before a run begins."""


def is_run_folder(folder: Path) -> bool:
    """Return whether pz has begun a run in ``folder``. A policy or a checkpoint is no run."""
    if os.path.isfile(folder / LOCK):
        return True
    try:
        if checkpoint.steps_in(folder / "checkpoints"):
            return any(folder.glob(f"checkpoints/step_*/{checkpoint.MANIFEST}"))
        settings = json.loads((folder / "config.json").read_bytes())
    except OSError, ValueError:
        return False
    is_settings = isinstance(settings, dict) and settings.keys() >= {FORMAT_KEY, "algorithm"}
    return is_settings and not (folder / checkpoint.MANIFEST).exists()


def check_run_folder(folder: Path) -> None:
    """Refuse a place for a run unless it is new, empty or a run.

    Raises:
        ConfigError: it holds something else.
    """
    if folder.is_file():
        raise ConfigError(f"{folder} is a file. A run needs a new or empty folder")
    check_free(folder, lambda path: is_run_folder(path) or _has_only_preparations(path))


def _has_only_preparations(folder: Path) -> bool:
    return _BEFORE_LOCK.issuperset(os.listdir(folder))
