"""Tells from a folder's files what was trained in it. Nothing is loaded, and no code is run."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.migrate import upgrade_settings, upgrade_template
from pz_agents.models import read_own_template
from pz_agents.models.files.folders import read_config
from pz_envs._formats import FORMAT_KEY


def read_run_settings(folder: str | Path) -> dict[str, Any] | None:
    """Return the settings of the run that ``folder`` is, or is the policy or a checkpoint of.

    Returns:
        None for any other folder, and for what is no folder.

    Raises:
        WrongModelError: its ``config.json`` is damaged.
    """
    path = Path(os.path.expanduser(folder))
    above = [path.parent] if path.name == "policy" else []
    is_checkpoint = path.parent.name == "checkpoints"
    for place in (path, path / "policy", *above, *[path.parent.parent] * is_checkpoint):
        if str(folder) and os.path.isfile(place / "config.json"):
            settings = read_config(place / "config.json")
            if isinstance(settings.get("algorithm"), str):
                return _upgrade(settings)
    return None


def _upgrade(saved: Mapping[str, Any]) -> dict[str, Any]:
    version = saved.get(FORMAT_KEY)
    values = upgrade_settings(saved, version)
    return upgrade_template(values, version, lambda: read_own_template(str(values.get("model"))))


def find_run_folder(name: str) -> Path:
    """Return the run's own folder, given that or the folder of its policy or of a checkpoint."""
    path = Path(name).expanduser().absolute()
    path = path.parent if path.name == "policy" else path
    # Users also keep whole runs in a folder of that name.
    is_checkpoint = path.parent.name == "checkpoints" and not (path / "run.lock").is_file()
    return path.parent.parent if is_checkpoint else path
