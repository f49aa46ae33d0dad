"""Finds a trained policy in a run's folder, and reads its settings and weights."""

import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch

from pz_agents.algorithms import find_trainer
from pz_agents.config import parse_settings
from pz_agents.models.files.commits import name_commits, read_commits
from pz_agents.training import checkpoint
from pz_agents.training._run_files import check_json_format, read_config_json, read_json
from pz_envs._formats import NewerFormatError
from pz_envs.errors import ConfigError, DataError


def load_weights(model: torch.nn.Module, policy: Path) -> None:
    """Read a policy's weights into a model of the same sizes."""
    check_json_format(policy / "config.json")
    path = policy / "model.pt"
    try:
        model.load_state_dict(torch.load(path, weights_only=True, map_location="cpu"))
    except (OSError, RuntimeError, pickle.UnpicklingError) as error:
        raise DataError(f"{path} is no whole model, or of another size: {error}") from None


def policy_folder(folder: Path, file: str = "model.pt") -> Path:
    """Return the policy, which has ``file``, of a run, finished or not, or of its own folder."""
    for policy in (folder, folder / "policy"):
        if (policy / file).is_file():
            return policy
    newest = checkpoint.newest(folder / "checkpoints")
    if newest is None:
        raise ConfigError(
            f"nothing trained in {folder}: it has no policy/{file} and no checkpoint. Train "
            "with: pz-agents train --algorithm unizero --env ID --out FOLDER"
        )
    return newest / "policy"


def find_start(settings: Any) -> Path | None:
    """Return the policy that a run's `start_from` names; None if it names none."""
    return policy_folder(Path(settings.start_from)) if settings.start_from else None


def read_settings(policy: Path) -> Any:
    """Return the settings of the run that trained a policy."""
    saved = read_part(policy, "config.json", read_config_json)
    saved = name_commits(saved, read_commits(policy))
    kind = find_trainer({"algorithm": "unizero", **saved}).Settings
    return parse_settings(kind, {**saved, "preset": ""}, str(policy))


def read_part(
    policy: Path, name: str, read: Callable[[Path], dict[str, Any]] = read_json
) -> dict[str, Any]:
    """Return the JSON file ``name`` of a policy's folder."""
    try:
        return read(policy / name)
    except NewerFormatError:
        raise
    except DataError as error:
        raise DataError(f"{policy} is no whole policy: {error}") from None
