"""Translates TRL's ``GRPOConfig`` and peft's ``LoraConfig`` into the settings of a run."""

import math
from collections.abc import Mapping
from typing import Any

import trl

from pz_agents.llm_rl.modes import BENCH_EPISODES
from pz_agents.llm_rl.trl_losses import LOSS_ARGUMENTS, translate_loss
from pz_agents.models.weights.adapters import SCALE
from pz_envs.errors import ConfigError

_SETTINGS = {
    "learning_rate": "learning_rate",
    "max_grad_norm": "max_grad_norm",
    "temperature": "temperature",
    "seed": "seed",
    "num_generations": "group_size",
    "max_completion_length": "max_new_tokens",
    "num_iterations": "iterations",
}
"""Arguments of ``GRPOConfig`` and the settings that they are."""


_NO_DROPOUT = "pz trains without dropout, so that the learner's log-probs equal the sampler's"
_WHOLE_VOCABULARY = "it would bias the policy ratio. Leave it out; `temperature` is allowed"
_ADAMW = "pz's optimizer is AdamW without weight decay, with fixed betas and epsilon. Leave it out"
_ADVICE = {
    ("top_p", "top_k", "min_p", "repetition_penalty", "generation_kwargs"): _WHOLE_VOCABULARY,
    ("weight_decay", "optim", "adam_"): _ADAMW,
    ("num_train_epochs",): "write `max_steps`; an environment's tasks have no end",
    ("fp16",): "write bf16=True",
    ("fsdp", "deepspeed"): "write EpisodeTrainer(learner_ranks=N), which shards with FSDP2",
    ("vllm_mode", "vllm_server"): "pz starts vLLM itself. Write EpisodeTrainer(engines=N)",
    ("vllm_importance",): "the nearest is EpisodeTrainer(correction=...), with fixed bounds",
    ("vllm_tensor",): "an engine has one GPU. For several, write EpisodeTrainer(engines=N)",
    ("mask_truncated",): 'write algorithm="dapo" and options={"filter_overlong": True}',
    ("reward_weights",): "write one `reward_function`; `env_reward` weighs the game's own reward",
    ("log_completions",): "leave it out; every run keeps replies in rollouts.jsonl",
}
"""What to write in place of the arguments whose names begin so."""

_CORRECTIONS = {"sequence_mask": "seq_mask", "sequence_truncate": "seq_truncate"}


TRACKING = (
    *("logging_strategy", "logging_steps", "logging_first_step", "log_level", "disable_tqdm"),
    *("report_to", "run_name", "project", "trackio_space_id", "trackio_bucket_id"),
    "trackio_static_space_id",
)
"""Arguments of ``GRPOConfig`` that TRL's loop reads itself."""


_OTHERS = (
    *("output_dir", "use_cpu", "max_steps", "lr_scheduler_type", "warmup_steps", "bf16"),
    *("per_device_train_batch_size", "gradient_accumulation_steps", "steps_per_generation"),
    *("generation_batch_size", "save_strategy", "save_steps", "save_total_limit"),
    *("eval_strategy", "eval_steps", "do_eval"),
    *("gradient_checkpointing", "activation_checkpointing", "disable_dropout"),
    *("use_vllm", "vllm_gpu_memory_utilization", "vllm_importance_sampling_correction"),
)
"""Arguments of ``GRPOConfig`` that ``settings_from_arguments`` takes one by one."""


_ADAPTER = (
    *("r", "lora_alpha", "use_rslora", "rank_pattern", "alpha_pattern"),
    *("target_modules", "exclude_modules", "layers_to_transform", "layers_pattern"),
)
"""Arguments of ``LoraConfig`` that an adapter here can have."""


_SCHEDULES = {
    "constant": "constant",
    "constant_with_warmup": "constant",
    "linear": "linear",
    "cosine": "cosine",
    "reduce_lr_on_plateau": "plateau",
}


def settings_from_arguments(args: trl.GRPOConfig, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that TRL's arguments stand for, with ``given`` over them.

    Raises:
        ConfigError: pz cannot follow an argument; the message says what to write.
    """
    usual = _default_arguments(args)
    fields = {name: getattr(args, name) for name in type(args).__dataclass_fields__}
    changed = {name: value for name, value in fields.items() if value != getattr(usual, name)}
    _check_supported(changed)
    values: dict[str, Any] = {name: getattr(args, key) for key, name in _SETTINGS.items()}
    if options := translate_loss(args, changed, str(given["algorithm"])):
        given = {**given, "options": {**options, **given.get("options", {})}}
    if args.use_vllm:
        values |= _engine_settings(args, given)
    minibatches = max(args.steps_per_generation // args.gradient_accumulation_steps, 1)
    updates = minibatches * args.num_iterations
    if args.max_steps < 1 and "steps" not in given:
        raise ConfigError(
            "GRPOConfig: set `max_steps`, the number of updates; an environment's tasks have no end"
        )
    schedule = str(getattr(args.lr_scheduler_type, "value", args.lr_scheduler_type))
    if schedule not in _SCHEDULES:
        raise ConfigError(
            f"GRPOConfig: `lr_scheduler_type` is {schedule}; allowed are {', '.join(_SCHEDULES)}"
        )
    steps = given.get("steps") or math.ceil(args.max_steps / updates)
    values |= {
        "steps": steps,
        "schedule": _SCHEDULES[schedule],
        "warmup_updates": args.get_warmup_steps(steps * updates),
        "groups_per_step": max(args.generation_batch_size // args.num_generations, 1),
        "policy_update_steps": minibatches,
        "precision": "auto" if args.bf16 else "float32",
        "gradient_checkpointing": bool(args.gradient_checkpointing),
        "save_every": _every("save", args, steps, updates) or steps,
        "keep_checkpoints": args.save_total_limit or steps,
    }
    if evaluates := _every("eval", args, steps, updates):
        values |= {"eval_every": evaluates, "eval_episodes": BENCH_EPISODES}
    return {**values, **given}


def _default_arguments(args: trl.GRPOConfig) -> trl.GRPOConfig:
    """Return TRL's defaults on the device of ``args``; some depend on it."""
    return type(args)(args.output_dir, use_cpu=args.use_cpu, bf16=args.bf16)


def _check_supported(changed: Mapping[str, Any]) -> None:
    known = {*_SETTINGS, *TRACKING, *_OTHERS, *LOSS_ARGUMENTS}
    if changed.get("vllm_importance_sampling_mode") in _CORRECTIONS:
        known.add("vllm_importance_sampling_mode")
    usual = "leave it out. EpisodeTrainer takes the settings of `pz-agents train --print-config`"
    problems = []
    for name in sorted(changed.keys() - known):
        advice = next((text for starts, text in _ADVICE.items() if name.startswith(starts)), usual)
        problems.append(f"GRPOConfig: `{name}` ({changed[name]!r}) is not supported: {advice}")
    if problems:
        raise ConfigError("\n".join(problems))


def _engine_settings(args: trl.GRPOConfig, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of ``use_vllm``: an engine beside each rank, unless others are given."""
    values: dict[str, Any] = {"vllm_required": True}
    if "engines" not in given:
        values |= {
            "engines": given.get("learner_ranks") or 1,
            "colocate_all": True,
            "engine_memory": args.vllm_gpu_memory_utilization,
        }
    if args.vllm_importance_sampling_correction:
        values["correction"] = _CORRECTIONS[args.vllm_importance_sampling_mode]
    return values


def _every(what: str, args: trl.GRPOConfig, steps: int, updates: int) -> int | None:
    """Return how many steps lie between saving or evaluating; None: never."""
    strategy = str(getattr(getattr(args, f"{what}_strategy"), "value", ""))
    if strategy == "no":
        return None
    if strategy != "steps":
        raise ConfigError(f"GRPOConfig: `{what}_strategy` is {strategy}; allowed are steps and no")
    every = getattr(args, f"{what}_steps") or args.logging_steps
    between: float = every * steps if every < 1 else every / updates
    return math.ceil(between)


def adapter_setting(config: Any) -> int | dict[str, Any]:
    """Return the setting `lora_rank` that peft's configuration of an adapter stands for."""
    usual = type(config)().to_dict()
    changed = {key: value for key, value in config.to_dict().items() if value != usual[key]}
    unfit = changed.keys() - {*_ADAPTER, "task_type"}
    if "lora_dropout" in unfit:
        raise ConfigError(f"peft_config: write lora_dropout=0. {_NO_DROPOUT}")
    if config.peft_type != "LORA" or unfit:
        raise ConfigError(
            f"peft_config: {', '.join(sorted(unfit)) or config.peft_type} is not supported. "
            f"Allowed is a LoraConfig with {', '.join(_ADAPTER)}; leave out what else it has"
        )
    if changed.get("target_modules") == "all-linear":
        del changed["target_modules"]  # that is what is usual here
    arguments = {"r": config.r, "lora_alpha": config.lora_alpha}
    for key in changed.keys() & set(_ADAPTER):
        value = changed[key]
        arguments[key] = sorted(value) if isinstance(value, set) else value
    plain = arguments == {"r": config.r, "lora_alpha": SCALE * config.r}
    return config.r if plain else arguments
