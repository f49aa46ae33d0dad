"""Builds a world model, and reads a trained one from a run's folder."""

from __future__ import annotations

import pickle
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import torch

from pz_agents.algorithms import load_trainer
from pz_agents.config import parse_settings
from pz_agents.training import checkpoint
from pz_agents.training._run_files import check_json_format, read_json
from pz_agents.unizero.settings import UniZeroSettings
from pz_agents.unizero.tasks.model import TaskWorldModel
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import FrozenEncoder, Texts
from pz_envs._formats import NewerFormatError
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError, DataError

_READERS = {"tokens": "pz_agents.worldmodel.latent_reader:make_world_model"}
"""What builds the world model for a `reader` from a folder that builds on this one."""


def choose_device(setting: str) -> str:
    """Return the device that the setting ``device`` stands for on this machine."""
    if setting != "auto":
        return setting
    return "cuda" if torch.cuda.is_available() else "cpu"


def make_world_model(settings: UniZeroSettings) -> tuple[WorldModel, Texts]:
    """Return a fresh world model and what numbers the texts that it reads."""
    spec = settings.text_encoder
    if settings.network.text_width and not spec:
        raise ConfigError(
            f"`network.text_width` is {settings.network.text_width}, and there is no "
            "`text_encoder` that gives such vectors. Name one, or leave the width out"
        )
    if settings.reader in _READERS:
        built: tuple[WorldModel, Texts] = load_object(_READERS[settings.reader])(settings.network)
        return built
    device = choose_device(settings.device)
    encoder = FrozenEncoder(spec, device) if spec else None
    width = encoder.width if encoder else 0
    # The first weights are drawn on the CPU, so that they are the same on every device.
    model = (TaskWorldModel if settings.tasks else WorldModel)(settings.network, width).to(device)
    return model, Texts(settings.network.buckets, encoder)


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


def read_settings(policy: Path) -> Any:
    """Return the settings of the run that trained a policy."""
    saved = _read_part(policy, "config.json")
    kind = load_trainer(saved.get("algorithm", "unizero")).Settings
    return parse_settings(kind, {**saved, "preset": ""}, str(policy))


def read_policy(folder: Path) -> tuple[UniZeroSettings, Mapping[str, Sequence[str]]]:
    """Return a policy's settings, and the commands of each game that was played."""
    return read_settings(folder), _read_part(folder, "commands.json")


def _read_part(policy: Path, name: str) -> dict[str, Any]:
    try:
        return read_json(policy / name)
    except NewerFormatError:
        raise
    except DataError as error:
        raise DataError(f"{policy} is no whole policy: {error}") from None
