"""Refuses the settings with which a 4-bit model cannot be trained.

Such a model trains an adapter, in one learner, and is sampled by pz's sampler.
"""

from pz_agents.algorithms import load_algorithm
from pz_agents.models import loads_in_4bit
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs.errors import ConfigError


def check_qlora(settings: TrainSettings) -> None:
    """Raise a ``ConfigError`` that names the setting which the run's 4-bit model rules out."""
    if loads_in_4bit(settings.model) and (conflict := _find_conflict(settings)):
        raise ConfigError(f"{settings.model} is loaded in 4 bits, {conflict}")


def _find_conflict(settings: TrainSettings) -> str | None:
    if settings.trained_layers:
        return "which `trained_layers` cannot train. Set it to 0, and set `lora_rank`"
    if not settings.lora_rank:
        return "so only an adapter can learn. Set `lora_rank` (16 is usual)"
    if settings.backend == "trl":
        return "which `backend=trl` does not support. Set backend=pz"
    if settings.engines:
        return "which `engines` do not support. Set engines=0: pz's own sampler plays it"
    if settings.sharded:
        return "which `learner_ranks` and `offload` cannot shard. Set learner_ranks=1 offload=false"
    has_critic = load_algorithm(settings.algorithm).critic
    if has_critic and not getattr(algorithm_options(settings), "critic_model", ""):
        return (
            f"and {settings.algorithm}'s critic cannot begin as its copy. Set "
            "`options.critic_model` to a model that is not quantized, or take grpo"
        )
    return None
