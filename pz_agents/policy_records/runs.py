"""Tells from a folder's files what was trained in it. Nothing is loaded, and no code is run."""

import contextlib
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.errors import WrongModelError
from pz_agents.migrate import upgrade_household_source, upgrade_settings, upgrade_template
from pz_agents.models import read_own_template
from pz_agents.models.files.folders import read_config
from pz_agents.policy_records.trained_tasks import read_trained, task_key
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
    places = (path, path / "policy", *above, *[path.parent.parent] * is_checkpoint)
    return next(filter(None, map(read_own_settings, places)), None) if str(folder) else None


def read_run(model: str | None) -> dict[str, Any]:
    """Return the settings of the run that wrote ``model``; empty for any other model."""
    folder = Path((model or "").partition("?")[0]).expanduser()
    if model is None or not folder.is_dir():
        return {}
    for run in (folder, *folder.resolve().parents[:3]):  # RUN, RUN/policy or a checkpoint's policy
        with contextlib.suppress(WrongModelError):
            if settings := read_own_settings(run):
                return settings
    return {}


def read_own_settings(folder: Path) -> dict[str, Any]:
    """Return a run's settings from the ``config.json`` in ``folder``; empty if it has none."""
    saved = read_config(folder / "config.json") if os.path.isfile(folder / "config.json") else {}
    return upgrade_config(saved, folder) if isinstance(saved.get("algorithm"), str) else {}


def upgrade_config(saved: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Return the values of the ``config.json`` that a run has in ``folder``, in today's format."""
    values = dict(saved)
    version = values.pop(FORMAT_KEY, None)
    is_generated = partial(_has_only_generated_households, folder)
    values = upgrade_household_source(upgrade_settings(values, version), version, is_generated)
    return upgrade_template(values, version, lambda: read_own_template(str(values.get("model"))))


def _has_only_generated_households(folder: Path) -> bool:
    """Return whether a run, a checkpoint or a policy has trained on these and nothing else."""
    from pz_envs.alfworld.games import GENERATED, load_games

    trained = next(filter(None, map(read_trained, (folder, *folder.glob("checkpoints/*")))), None)
    games = load_games("train", GENERATED).games
    keys = (task_key("pz/ALFWorld-v0", f"alfworld/train/{game.name}", "") for game in games)
    return trained is not None and trained.issubset(keys)


def find_run_folder(name: str) -> Path:
    """Return the run's own folder, given that or the folder of its policy or of a checkpoint."""
    path = Path(name).expanduser().absolute()
    path = path.parent if path.name == "policy" else path
    # Users also keep whole runs in a folder of that name.
    is_checkpoint = path.parent.name == "checkpoints" and not (path / "run.lock").is_file()
    return path.parent.parent if is_checkpoint else path
