"""How long a language model trains, by arithmetic. None of it was measured on a GPU.

A forward pass takes 2 FLOPs a parameter and token, plus attention over the episode so far. A
backward pass takes twice that. The speeds are those of one 80 GB data-centre GPU. The arithmetic
assumes that an engine's cache holds all its live episodes, so each token is read once.
"""

from __future__ import annotations

import math
from typing import NamedTuple, Protocol

from pz_agents.algorithms import imitates, load_algorithm
from pz_agents.learner.episode_size import estimate_episode
from pz_agents.learner.memory import Plan
from pz_agents.learner.workload import LEARN_FLOPS, RunTokens, find_workload
from pz_agents.training.progress import format_seconds
from pz_agents.training.settings import TrainSettings, adapter_rank, algorithm_options

PREFILL_FLOPS = 2e14
"""FLOPs a second while a prompt is read."""

DECODE_FLOPS = 6e13
"""FLOPs a second while a large batch of replies is sampled."""

CPU_FLOPS = 6e10
"""FLOPs a second of one CPU core, for models small enough to be run on it."""

MEMORY_BYTES_PER_SECOND = 1.5e12
"""How fast a GPU reads its weights, which it does once for each token of a turn's longest reply."""

SHARED_BYTES_PER_SECOND = 1.5e9
"""How fast weights go from the learner into shared memory, and from there into an engine."""

FILE_BYTES_PER_SECOND = 1.4e8
"""How fast an adapter, or weights with `weights=files`, go through the run's process."""

DISK_BYTES_PER_SECOND = 1e9
"""How fast a checkpoint is written and hashed. Ranks write side by side, to one disk."""

LONGEST_REPLY = 0.6
"""The longest reply of a turn, as a share of ``max_new_tokens``."""

_WEIGHT_BYTES = 2
_CHECKPOINT_BYTES = 12  # float32 weights and both moments of AdamW
_WIDTH_PER_LAYER = 128
_ADAPTER_WIDTHS = 25  # inputs and outputs of a layer's seven matrices, in widths


class Devices(Protocol):
    """The GPUs of a training; none on a CPU."""

    @property
    def gpus(self) -> int:
        """All that it takes."""

    @property
    def ranks(self) -> int:
        """Those that learn."""

    @property
    def engines(self) -> int:
        """Those that sample."""

    @property
    def shared(self) -> bool:
        """Whether ranks and engines take turns on the same ones."""


class _PlannedDevices(NamedTuple):
    gpus: int
    ranks: int
    engines: int
    shared: bool


class TrainingTime(NamedTuple):
    """Seconds of a whole training, by what is done; ``overlaps``: it samples while it learns."""

    sampling: float
    learning: float
    moving: float
    saving: float
    overlaps: bool

    @property
    def seconds(self) -> float:
        """The wall clock of all parts."""
        parts = (self.sampling, self.learning)
        return (max(parts) if self.overlaps else sum(parts)) + self.moving + self.saving


def estimate_training(
    parameters: float,
    settings: TrainSettings,
    need: Devices,
    reads: float,
    writes: float,
    learns: float = 0.0,
) -> TrainingTime:
    """Return the time of all steps of a training.

    Args:
        parameters: the size of the model.
        settings: of the training.
        need: its learner ranks and engines.
        reads: tokens of observations in all its episodes.
        writes: tokens of replies in all its episodes.
        learns: tokens of all training rows, where each turn is a row; 0 where an episode is one.
    """
    episodes = settings.steps * settings.groups_per_step * settings.group_size
    rows = episodes * settings.max_turns if learns else episodes
    learns = learns or reads + writes
    forward = _forward_flops(parameters, learns / rows)
    samplers, ranks = max(need.engines, 1), max(need.ranks, 1)
    weights = _WEIGHT_BYTES * parameters
    # Each turn waits for its longest reply.
    waiting = settings.steps * settings.max_turns * LONGEST_REPLY * settings.max_new_tokens
    sampling = forward * (reads / PREFILL_FLOPS + writes / DECODE_FLOPS) / samplers
    sampling += waiting * weights / MEMORY_BYTES_PER_SECOND
    if imitates(settings.algorithm) and not hasattr(algorithm_options(settings), "own_share"):
        sampling = 0.0  # only the expert plays
    learning = forward * _count_passes(settings) * learns / LEARN_FLOPS / ranks
    adapter = _adapter_parameters(parameters, adapter_rank(settings.lora_rank))
    moving = _estimate_moving(parameters, settings, need)
    networks = 1 + bool(load_algorithm(settings.algorithm).critic)
    checkpoint = networks * _CHECKPOINT_BYTES * (adapter or parameters)
    checkpoint += (4 * adapter or weights) + (networks - 1) * weights  # the models' folders
    saving = math.ceil(settings.steps / settings.save_every) * checkpoint / DISK_BYTES_PER_SECOND
    overlaps = bool(settings.batches_ahead and need.engines and not need.shared)
    return TrainingTime(sampling, learning, moving, saving, overlaps)


def _estimate_moving(parameters: float, settings: TrainSettings, need: Devices) -> float:
    """Return the seconds in which new weights reach the engines, or else the run's process."""
    if not need.engines and need.ranks <= 1:
        return 0.0
    adapter = _adapter_parameters(parameters, adapter_rank(settings.lora_rank))
    by_files = need.engines and (adapter or settings.weights == "files")
    speed = FILE_BYTES_PER_SECOND if by_files else SHARED_BYTES_PER_SECOND
    return settings.steps * (4 * adapter or _WEIGHT_BYTES * parameters) / speed


def estimate_passes(parameters: float, need: Devices, tokens: RunTokens) -> float:
    """Return the seconds of a model's matrix products alone, on GPUs or on one CPU core."""
    reads, writes, learns = tokens
    if need.gpus == 0:
        return 2 * parameters * (reads + writes + 3 * learns) / CPU_FLOPS
    sampling = 2 * parameters * (reads / PREFILL_FLOPS + writes / DECODE_FLOPS)
    learning = 8 * parameters * learns / LEARN_FLOPS  # with recomputation
    # Engines and ranks work one after the other.
    return sampling / max(need.engines, 1) + learning / max(need.ranks, 1)


def estimate_run(plan: Plan) -> float:
    """Return the seconds that the language model of a planned run computes in all its steps."""
    settings, parameters = plan.settings, plan.shape.parameters
    need = _PlannedDevices(plan.gpus, plan.ranks, settings.engines, settings.colocate_all)
    workload = find_workload(plan.run_settings)
    if workload and workload.tokens:
        moving = 0.0 if workload.is_frozen else _estimate_moving(parameters, settings, need)
        return estimate_passes(parameters, need, workload.tokens) + moving
    episodes = settings.steps * settings.groups_per_step * settings.group_size
    episode = estimate_episode(settings, plan.prompts)
    reads, writes = episodes * episode.reads, episodes * episode.writes
    if plan.gpus:
        return estimate_training(parameters, settings, need, reads, writes).seconds
    learns = (reads + writes) * settings.iterations
    return estimate_passes(parameters, need, RunTokens(reads, writes, learns))


def describe_time(plan: Plan) -> str:
    """Return a plan's line on the run's time."""
    device = "at the speed of 80 GB data-centre GPUs" if plan.gpus else "on one CPU core"
    early = " The run may stop earlier." if plan.settings.early_stopping else ""
    return (
        f"Time: roughly {format_seconds(estimate_run(plan))} for the language model, {device}. "
        f"This is arithmetic, without the game, a search and evaluations.{early}"
    )


def _layers_and_width(parameters: float) -> tuple[float, float]:
    """Return the sizes of a transformer of usual proportions."""
    layers = math.cbrt(parameters / (12 * _WIDTH_PER_LAYER**2))  # 12 x width^2 weights a layer
    return layers, _WIDTH_PER_LAYER * layers


def _forward_flops(parameters: float, episode_tokens: float) -> float:
    """Return the mean FLOPs of one token's forward pass."""
    return 2 * parameters + 2 * math.prod(_layers_and_width(parameters)) * episode_tokens


def _adapter_parameters(parameters: float, rank: int) -> float:
    return _ADAPTER_WIDTHS * rank * math.prod(_layers_and_width(parameters))


def _count_passes(settings: TrainSettings) -> float:
    """Return what learning from a token costs, in forward passes."""
    recomputes = settings.gradient_checkpointing is not False
    update = 1 + (1 if settings.lora_rank else 2) + recomputes
    has_critic = bool(load_algorithm(settings.algorithm).critic)
    has_reference = bool(getattr(algorithm_options(settings), "beta", 0.0) or settings.kl_reward)
    # With one mini-batch, the old log-probs come from the first update's own pass.
    uses_own_old = settings.correction != "none" or not (
        settings.max_staleness or imitates(settings.algorithm)
    )
    old_pass = uses_own_old and (settings.policy_update_steps > 1 or settings.updates_by_turns)
    return settings.iterations * update * (1 + has_critic) + has_critic + has_reference + old_pass
