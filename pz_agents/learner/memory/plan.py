"""A run's ``Plan`` on a machine, and the limits that a run takes from this machine's plan."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pz_agents.errors import WrongModelError
from pz_agents.learner.memory.footprint import Footprint, PromptTokens
from pz_agents.learner.memory.shapes import Shape
from pz_agents.models import find_hub_weights, is_hub_id
from pz_agents.runtime._gpus import Machine
from pz_agents.training.settings import (
    RunSettings,
    TrainSettings,
)

Parts = Mapping[str, int]
"""Bytes by what they hold."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What a run takes of a machine.

    Attributes:
        settings: of the language model's learner and engines.
        machine: what it was planned for.
        shape: of the model.
        ranks: processes that learn.
        gpus: that ranks and engines take together; 0 on a machine without any.
        row: tokens of an episode that uses every turn and every token of its replies, and with
            ``choose=whole`` those of its commands.
        longest_row: tokens of the longest row that fits; 0 without GPUs.
        tokens: of the micro-batch that ``learner`` is for.
        learner: what the fullest learner's GPU holds at its peak.
        engine: what each engine's GPU holds; empty without engines.
        engine_context: the longest context that an engine has room for, up to the model's own.
        host_bytes: tensors in the host's memory, of all processes; without GPUs, libraries too.
        checkpoint_bytes: one checkpoint on disk.
        policy_bytes: the trained model alone on disk.
        problems: why the run cannot start; empty if it can.
        run_settings: of the whole run, where it has more than a language model.
        prompts: the prompt tokens that a rehearsal measured; None where they are assumed.
        playing: what the first GPU holds while pz's sampler plays; empty if only engines do.
        cached_share: of a search's slots, whose prompts the KV cache holds.
        experience_bytes: the stored episodes of the whole run; 0 for a search, which keeps none.
        recomputes: the learner computes activations again for the gradients.
    """

    settings: TrainSettings
    machine: Machine
    shape: Shape
    ranks: int
    gpus: int
    row: int
    longest_row: int
    tokens: int
    learner: Parts
    engine: Parts
    engine_context: int
    host_bytes: int
    checkpoint_bytes: int
    policy_bytes: int
    problems: tuple[str, ...]
    run_settings: RunSettings | None = None
    prompts: PromptTokens | None = None
    playing: Parts = field(default_factory=dict)
    cached_share: float = 1.0
    experience_bytes: int = 0
    recomputes: bool = False

    @property
    def fits(self) -> bool:
        """Whether the run can start; its longest episodes may still be too long."""
        return not self.problems

    @property
    def fits_every_row(self) -> bool:
        """Whether the run can start and its longest episodes fit too."""
        return self.fits and (not self.gpus or self.longest_row >= self.row)

    @property
    def fits_playing(self) -> bool:
        """Whether the largest pass of pz's sampler fits beside the least KV cache."""
        return sum(self.playing.values()) <= self.machine.usable

    @property
    def learner_bytes(self) -> int:
        """The peak of the fullest learner's GPU."""
        return sum(self.learner.values())

    @property
    def disk_bytes(self) -> int:
        """The checkpoints that are kept, the best one, and one more while it is written."""
        written = math.ceil(self.settings.steps / self.settings.save_every)
        return self.checkpoint_bytes * min(self.settings.keep_checkpoints + 2, written)


def plan_memory(
    settings: RunSettings, machine: Machine, prompts: PromptTokens | None = None
) -> Plan:
    """Return what a run with ``settings`` takes of ``machine``; ``prompts`` are measured.

    Raises:
        WrongModelError: the model's shape is not known; see ``shape_of``.
    """
    run = Footprint(settings, machine, prompts)
    row, longest, tokens = run.row(run.settings.episode_turns), run.longest_row(), run.peak_tokens()
    learner, engine = run.learner(tokens), run.engine()
    if engine:
        engine["KV cache"] += max(run.engine_bytes - sum(engine.values()), 0)
    policy = 4 * run.trained[0] if run.lora else 2 * run.shape.parameters
    if run.load.is_frozen and _has_hub_weights(run.settings.model):
        policy = 0
    critic = 2 * (run.parameters - run.shape.parameters)
    cache, cached_share = run.kv_cache()
    playing = run.playing() | {"KV cache": cache}
    return Plan(
        settings=run.settings,
        machine=machine,
        shape=run.shape,
        ranks=run.ranks,
        gpus=run.gpus,
        row=row,
        longest_row=longest,
        tokens=tokens,
        learner={name: size for name, size in learner.items() if size},
        engine=engine,
        engine_context=run.engine_context(),
        host_bytes=run.host(tokens),
        checkpoint_bytes=policy + critic + 12 * sum(run.trained),
        policy_bytes=policy,
        problems=tuple(run.problems()),
        run_settings=settings,
        prompts=prompts,
        playing={name: size for name, size in playing.items() if size},
        cached_share=cached_share,
        experience_bytes=run.experience() if isinstance(settings, TrainSettings) else 0,
        recomputes=run.recomputes,
    )


def _has_hub_weights(model: str) -> bool:
    """Return whether a checkpoint refers to this model, if it is frozen, and holds no copy."""
    try:
        return is_hub_id(model) or find_hub_weights(model) is not None
    except WrongModelError:  # it is planned by its name
        return False


class PassLimits(NamedTuple):
    """What the plan allows a learner's passes on a GPU.

    longest: the tokens of the longest row that fits, if need be with recomputation.
    budget: those of the largest micro-batch that fits as planned. Both are 0 where none is known.
    recomputes: activations are computed again for the gradients.
    keeps_logits: there is room to keep a micro-batch's logits for the gradients.
    """

    longest: int = 0
    budget: int = 0
    recomputes: bool = False
    keeps_logits: bool = False


def plan_passes(settings: TrainSettings) -> PassLimits:
    """Return the limits of a learner on this machine's GPUs.

    No length is known without a GPU or a plan for the model, or if the run was started although by
    the plan not even one turn fits.
    """
    try:
        run = Footprint(settings, Machine.here())
    except WrongModelError:
        return PassLimits()
    if (longest := run.longest_row()) < run.row(1):
        return PassLimits(recomputes=run.recomputes)
    return PassLimits(longest, run.most_tokens(), run.recomputes, run.keeps_logits)


def size_caches(model: Any, settings: RunSettings) -> None:
    """Set ``cache_bytes`` and ``idle_cache_bytes`` of a model that plays on this machine's GPU.

    They are its share of the room that is left while it plays, and at the peak of an update.
    Without a plan it keeps its own.
    """
    try:
        run = Footprint(settings, Machine.here())
    except WrongModelError:
        return
    if cache := run.kv_cache()[0]:
        model.cache_bytes = cache // run.players()
        model.idle_cache_bytes = min(run.idle_cache(), cache) // run.players()


def parks_state(settings: Any) -> bool:
    """Return whether offloaded ranks have weights and optimizer on their GPUs while they learn.

    They do where engines sleep meanwhile and all fits. It is parked on the host between steps.
    Otherwise it stays there, and each pass brings in one layer at a time.
    """
    if not (settings.offload and settings.colocate_all):
        return False
    try:
        return Footprint(settings, Machine.here()).parks
    except WrongModelError:
        return False


def shortened_context(settings: Any) -> int:
    """Return the context that engines on this machine must keep to; 0: the model's own.

    It is never shorter than the longest episode that the plan expects.
    """
    if not settings.engines or settings.runtime.startswith("ray:"):  # a cluster has other GPUs
        return 0
    try:
        run = Footprint(settings, Machine.here())
    except WrongModelError:
        return 0
    context = run.engine_context()
    return context if run.episode(run.settings.episode_turns) <= context < run.shape.context else 0
