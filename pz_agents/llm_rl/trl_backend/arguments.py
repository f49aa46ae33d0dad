"""Translates a run's settings to TRL's arguments, and refuses those that cannot be followed."""

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pz_agents.algorithms import load_algorithm
from pz_agents.config.origins import flatten_settings
from pz_agents.prompting.reflect_retry import RetryOptions
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.models.vllm import EngineSettings

PASSED = (
    *("adam_beta1", "adam_beta2", "adam_epsilon", "optim", "weight_decay", "tf32"),
    *("ddp_broadcast_buffers", "ddp_bucket_cap_mb", "ddp_find_unused_parameters", "fsdp"),
    *("fsdp_config.reshard_after_forward", "fsdp_config.transformer_layer_cls_to_wrap"),
    *("model_init_kwargs.attn_implementation", "model_init_kwargs.use_kernels"),
    *("vllm_enable_sleep_mode", "vllm_max_model_length", "vllm_model_impl"),
)
"""What the setting ``trl`` may hold. Other arguments are settings of pz, or act in TRL's loop."""

_OPTIMIZERS = ("adamw_torch", "adamw_torch_fused", "adagrad", "rmsprop", "sgd")

_LAUNCHERS = ("ACCELERATE_USE_DEEPSPEED", "ACCELERATE_USE_FSDP", "LOCAL_RANK")


def check_backend(settings: TrainSettings) -> None:
    """Raise a ``ConfigError`` that names every setting which this backend cannot follow."""
    if problems := list(_list_problems(settings)):
        raise ConfigError(
            f"`backend=trl` cannot follow {'; '.join(problems)}. Change that, or set backend=pz"
        )


def _list_problems(settings: TrainSettings) -> Iterator[str]:
    options, ranks = algorithm_options(settings), settings.learner_ranks
    if load_algorithm(settings.algorithm).critic is not None:
        yield f"`algorithm` ({settings.algorithm} has a critic)"
    if hasattr(options, "teacher_model"):
        yield f"`algorithm` ({settings.algorithm} has a teacher)"
    if settings.max_staleness:
        yield "`max_staleness` (a rank plays and learns in turn)"
    if settings.optimizer != "adamw":
        yield f"`optimizer` ({settings.optimizer}; `trl.optim` names TRL's)"
    if settings.offload:
        yield "`offload` (the weights stay on the GPUs)"
    if settings.engines and not settings.colocate_all:
        yield "`engines` without `colocate_all` (each rank has its own)"
    if settings.workers not in (0, ranks or settings.engines):
        yield "`workers` (each of the `learner_ranks` plays, and nothing else does)"
    for kind in sorted(settings.resources.keys() - {"rank"}):
        yield f"`resources.{kind}` (there are only ranks)"
    if settings.weights != "group":
        yield "`weights` (TRL hands them over within a process)"
    if settings.choose == "whole" and settings.sharded:
        yield "`choose=whole` with `learner_ranks`, `engines` or Ray"
    if settings.correction != "none" and settings.engines and isinstance(options, RetryOptions):
        yield "`correction` of retries with `engines`"
    for name in _LAUNCHERS:
        if os.environ.get(name, "").lower() not in ("", "false"):
            yield f"the variable {name} (pz starts the ranks: use no launcher)"
    for path, value in flatten_settings(settings.trl):
        name = ".".join(path)
        if name not in PASSED:
            hint = did_you_mean(name, PASSED).strip() or f"allowed: {', '.join(PASSED)}"
            yield f"`trl.{name}` ({hint})"
        elif name.startswith("vllm_") and not settings.engines:
            yield f"`trl.{name}` without `engines`"
        elif name.startswith(("ddp_", "fsdp")) and value and not settings.sharded:
            yield f"`trl.{name}` without `learner_ranks`"
        elif name == "fsdp" and not isinstance(value, bool):
            yield f"`trl.fsdp` ({value!r}; allowed: true, false)"
        elif name == "optim" and value not in _OPTIMIZERS:
            yield f"`trl.optim` ({value!r}; allowed: {', '.join(_OPTIMIZERS)})"


def can_shard() -> bool:
    """Return whether accelerate can use FSDP2 in this process; on CPUs it falls back to DDP."""
    import torch

    return torch.cuda.is_available()


def make_arguments(
    settings: TrainSettings, ranks: int, engine: EngineSettings | None
) -> dict[str, Any]:
    """Return the arguments of ``trl.GRPOConfig`` for a process that is one of so many ``ranks``.

    ``engine`` is how vLLM is to sample; None: it does not.

    Raises:
        ConfigError: FSDP2 is asked for, and there is no GPU.
    """
    import torch

    from pz_agents.learner.devices import autocast_type
    from pz_agents.models.transformers import default_device

    device, given = default_device(), dict(settings.trl)
    has_gpu = device.type == "cuda"
    uses_bfloat16 = has_gpu and autocast_type(settings.precision, device) is not None
    uses_fsdp = given.pop("fsdp", ranks > 1 and can_shard())
    if uses_fsdp and not can_shard():
        raise ConfigError("`trl.fsdp` needs GPUs: accelerate does not shard on CPUs. Leave it out")
    if not uses_fsdp and "fsdp_config" in given:
        raise ConfigError("`trl.fsdp_config` is given, and the run uses no FSDP2. Leave it out")
    # What is trained is float32, in which small updates do not vanish.
    dtype = torch.bfloat16 if uses_bfloat16 and settings.lora_rank else torch.float32
    loading = {"dtype": dtype, "device_map": None, "use_kernels": False}
    has_reference = getattr(algorithm_options(settings), "beta", 0.0) or settings.kl_reward
    arguments = {
        "model_init_kwargs": loading | dict(given.pop("model_init_kwargs", {})),
        "beta": float(has_reference),  # TRL only loads a reference for it
        "temperature": settings.temperature,
        "learning_rate": settings.learning_rate,
        "seed": derive_seed(settings.seed, "trl") % 2**31,
        "use_cpu": not has_gpu,
        "bf16": uses_bfloat16 and uses_fsdp,  # without shards the updater's autocast does it
        "gradient_checkpointing": False,  # TRL's acts in training mode, and so would dropout
        "per_device_train_batch_size": engine.batch if engine else 2,  # vLLM's `max_num_seqs`
        "num_generations": 2,
        "max_steps": 1,
        "report_to": "none",
    }
    if uses_fsdp:
        arguments["fsdp"] = True
        arguments["fsdp_config"] = {"version": 2, **given.pop("fsdp_config", {})}
    if engine is not None:
        arguments |= {
            "use_vllm": True,
            "vllm_mode": "colocate",
            "vllm_gpu_memory_utilization": engine.memory,
            "vllm_max_model_length": engine.context,
            "vllm_enable_sleep_mode": has_gpu,
        }
    return arguments | given
