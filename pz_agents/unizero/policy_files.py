"""Builds a world model, and reads a trained one from a run's folder."""

import logging
from collections.abc import Mapping, Sequence
from pathlib import Path

from pz_agents.acting.policy_files import load_weights, read_part, read_settings
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.encoders import make_encoder
from pz_agents.worldmodel.network import WorldModel, choose_device
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import load_object

_READERS = {"tokens": "pz_agents.planner.reader.latent_reader:make_world_model"}
"""What builds the world model for a `reader` from a folder that builds on this one."""

_logger = logging.getLogger(__name__)


def make_world_model(settings: LatentSettings) -> tuple[WorldModel, Texts]:
    """Return a fresh world model and what numbers the texts that it reads."""
    encoder = make_encoder(settings.encoder, settings.device)
    if settings.reader in _READERS:
        built: tuple[WorldModel, Texts] = load_object(_READERS[settings.reader])(settings.network)
        return built
    width = encoder.width if encoder else 0
    # The first weights are drawn on the CPU, so that they are the same on every device.
    model = make_method(settings).network(settings.network, width)
    model.to(choose_device(settings.device, model))
    return model, Texts(
        settings.network.buckets, encoder, distinct=settings.network.distinct_ngrams
    )


def load_start(model: WorldModel, policy: Path, settings: LatentSettings) -> None:
    """Read the weights of `start_from`, unless its world model reads something else."""
    before = read_settings(policy) if (policy / "config.json").is_file() else None
    if getattr(before, "warm_start", None) and not isinstance(before, LatentSettings):
        _logger.warning("the latent world model starts anew: that in %s is of text", policy)
    elif (
        isinstance(before, LatentSettings)
        and before.reads_hidden_states != settings.reads_hidden_states
    ):
        _logger.warning(
            "the world model starts anew: that in %s reads %s, and this run's reads %s",
            *(policy, before.encoder.describe(), settings.encoder.describe()),
        )
    else:
        load_weights(model, policy)


def read_policy(folder: Path) -> tuple[LatentSettings, Mapping[str, Sequence[str]]]:
    """Return a policy's settings, and the commands of each game that was played."""
    return read_settings(folder), read_part(folder, "commands.json")
