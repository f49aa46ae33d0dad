"""Estimates what a latent world model takes of its GPU, for the memory plan."""

from pz_agents.unizero.settings import LatentSettings


def estimate_world_model_bytes(settings: LatentSettings) -> int:
    """Return the bytes of its weights with their copies and optimizer, a batch, and the trees."""
    if settings.device == "cpu" or settings.reader == "tokens":
        return 0
    width, layers = settings.network.embed, settings.network.layers
    parameters = (12 * layers + 11) * width**2 + 2 * settings.network.buckets * width
    # Weights, gradients, two moments, the target network, and the copies that play.
    numbers = 7 * parameters
    window = 2 * (settings.replay.horizon + settings.learner.td_steps)
    numbers += settings.learner.batch_windows * window * width * 20 * (layers + 1)
    nodes = settings.slots * (settings.search.simulations + settings.network.context_steps)
    numbers += nodes * 4 * layers * width
    return 4 * numbers + settings.encoder.device_bytes
