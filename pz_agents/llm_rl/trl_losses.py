"""Translates the loss arguments of TRL's ``GRPOConfig`` into the options of an algorithm.

An argument at TRL's default leaves the algorithm's own default, such as DAPO's higher clip.
"""

from collections.abc import Mapping
from typing import Any

import trl

from pz_agents.algorithms import load_algorithm
from pz_envs.errors import ConfigError

_OPTIONS = {
    "beta": "beta",
    "epsilon": "clip_low",
    "epsilon_high": "clip_high",
    "delta": "dual_clip",
    "entropy_coef": "entropy_coef",
    "off_policy_mask_threshold": "off_policy_delta",
    "scale_rewards": "scale",
    "importance_sampling_level": "importance",
}

LOSS_TYPES = {
    "dapo": {"surrogate": "clip", "aggregation": "token_mean"},
    "bnpo": {"surrogate": "clip", "aggregation": "token_mean"},
    "grpo": {"surrogate": "clip", "aggregation": "seq_mean_token_mean"},
    "dr_grpo": {"surrogate": "clip", "aggregation": "const"},
    "luspo": {"surrogate": "clip", "aggregation": "seq_mean_token_sum"},
    "cispo": {"surrogate": "cispo", "aggregation": "token_mean"},
}
"""The options that give each ``loss_type`` of TRL."""

LOSS_ARGUMENTS = (*_OPTIONS, "loss_type", "use_bias_correction_kl")

_CAP = "takes `epsilon_high` as the cap on the ratio. Write 1 or more, e.g. 5.0"


def translate_loss(
    args: trl.GRPOConfig, changed: Mapping[str, Any], algorithm: str
) -> dict[str, Any]:
    """Return the options that give TRL's loss; ``changed`` are the arguments off their defaults.

    Raises:
        ConfigError: the algorithm has no such loss.
    """
    defaults = load_algorithm(algorithm).defaults.model_dump()
    by_argument = {name: {_OPTIONS[name]: changed[name]} for name in _OPTIONS if name in changed}
    if "loss_type" in changed:
        _check_loss_type(args)
        by_argument["loss_type"] = LOSS_TYPES[args.loss_type]
    options: dict[str, Any] = {}
    for name, translated in by_argument.items():
        if not translated.keys() <= defaults.keys():
            raise ConfigError(
                f"GRPOConfig: `{name}` ({changed[name]!r}) is no part of {algorithm}'s loss. Leave "
                f'it out, or write algorithm="grpo". The options of {algorithm} go into '
                f"EpisodeTrainer(options={{...}}): {', '.join(defaults)}"
            )
        options |= translated
    if (defaults | options).get("surrogate") == "cispo":
        if args.epsilon_high is not None:
            if args.epsilon_high < 1:
                raise ConfigError(f"GRPOConfig: CISPO {_CAP}")
            options["clip_high"] = args.epsilon_high - 1
    elif "epsilon" in changed and "clip_high" in defaults:
        options.setdefault("clip_high", args.epsilon)
    if args.beta and args.use_bias_correction_kl and "kl_correction" in defaults:
        options["kl_correction"] = True
    return options


def _check_loss_type(args: trl.GRPOConfig) -> None:
    name = args.loss_type
    if name not in LOSS_TYPES:
        problem = f"is not in pz. Write one of {', '.join(LOSS_TYPES)}, or an Algorithm of your own"
    elif name == "bnpo" and args.gradient_accumulation_steps > 1:
        problem = "averages in each micro-batch, and pz over the whole batch. Write 'dapo' for that"
    elif name == "cispo" and (args.epsilon_high or 0) < 1:
        problem = _CAP
    elif getattr(args, "entropy_coef", 0) and LOSS_TYPES[name]["aggregation"] != "token_mean":
        problem = (
            "would also decide how pz averages the entropy bonus, unlike in TRL. To accept that, "
            "write EpisodeTrainer(options={'entropy_coef': ...})"
        )
    else:
        return
    raise ConfigError(f"GRPOConfig: `loss_type` ({name!r}) {problem}")
