"""Builds a world model, and reads a trained one from a run's folder."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import torch

from pz_agents.acting.policy_files import read_part, read_settings
from pz_agents.latent.method import make_method
from pz_agents.latent.settings import LatentSettings
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import FrozenEncoder, Texts
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

_READERS = {"tokens": "pz_agents.worldmodel.latent_reader:make_world_model"}
"""What builds the world model for a `reader` from a folder that builds on this one."""


def choose_device(setting: str) -> str:
    """Return the device that the setting ``device`` stands for on this machine."""
    if setting != "auto":
        return setting
    return "cuda" if torch.cuda.is_available() else "cpu"


def make_world_model(settings: LatentSettings) -> tuple[WorldModel, Texts]:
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
    model = make_method(settings).network(settings.network, width).to(device)
    return model, Texts(
        settings.network.buckets, encoder, distinct=settings.network.distinct_ngrams
    )


def read_policy(folder: Path) -> tuple[LatentSettings, Mapping[str, Sequence[str]]]:
    """Return a policy's settings, and the commands of each game that was played."""
    return read_settings(folder), read_part(folder, "commands.json")
