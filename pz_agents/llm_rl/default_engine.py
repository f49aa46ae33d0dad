"""Fits a run's engines to the machine on which it starts.

A run on one GPU gets a vLLM engine on that GPU, unless its settings place the sampler. The commands
and ``pz_agents.train`` do this. Nobody asked for that engine, so a run goes on without it if it
fails.
"""

import contextlib
import functools
import gc
import importlib.util
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from pz_agents.algorithms import imitates
from pz_agents.config.origins import ABSENT, DEFAULT, MACHINE
from pz_agents.errors import EngineFailureError, EngineStartError, WrongModelError
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.learner.workload import find_workload
from pz_agents.settings.rules.gpus import COUNTS, ENGINE_SHARES, PLACEMENT, fits_vllm
from pz_agents.training.settings import RunSettings, TrainSettings, change_values
from pz_envs.errors import PzError

LEAST_PARAMETERS = 5e7
"""A smaller model has sampled its episodes before vLLM has started."""

_SHARES = (None, 0.6, 0.25)
"""The values of ``engine_memory`` that are tried; the first with most room in the caches wins."""


_logger = logging.getLogger(__name__)


def add_default_engine[SomeSettings: RunSettings](
    settings: SomeSettings, machine: Machine | None = None
) -> SomeSettings:
    """Return ``settings`` with one engine that shares the learner's GPU, where that can work.

    vLLM's build for GPUs must be installed, and engine and learner must fit the memory plan of
    ``machine`` (None: this one). Otherwise, and with ``engines=0`` given, none is added. A run
    that has engines is fitted to the machine, as far as its settings allow.
    """
    has_fleet = getattr(settings, "workers", 0) or getattr(settings, "runtime", "local") != "local"
    if has_fleet or _is_placed(settings, machine):
        fitted = shrink_to_gpus(settings, machine)
        if getattr(fitted, "reads_hidden_states", False):  # that model needs room too
            fitted = _lower_engine_memory(fitted, machine or Machine.here())
        return cast(SomeSettings, fitted)
    workload = find_workload(settings)
    # A prior of the user's may need the network in its own process.
    has_own_prior = ":" in getattr(getattr(settings, "language", None), "kind", "")
    is_described = machine is not None and not machine.host_bytes
    if workload is None or has_own_prior or not _suits_vllm(workload.training, is_described):
        return settings
    if workload.is_frozen:  # without engines its policy holds a copy of the model, which users read
        return settings
    machine = machine or Machine.here()
    if not machine.gpus:
        return settings
    placed, best = settings, (0.0, 0)
    given = workload.training.engine_memory
    for share in (given,) if given else _SHARES:
        change = {"engines": 1, "colocate_all": True, "engine_memory": share}
        change = {name: new for name, new in change.items() if new != getattr(settings, name)}
        changed = settings.model_copy(update=change, origin=MACHINE)
        try:
            plan = plan_memory(changed, machine)
        except WrongModelError:
            break
        if not (plan.fits and plan.fits_playing) or plan.shape.parameters < LEAST_PARAMETERS:
            continue
        if (room := (plan.cached_share, plan.engine_context)) > best:
            placed, best = changed, room
    return placed


def _is_placed(settings: Any, machine: Machine | None) -> bool:
    """Return whether the settings place the sampler. One engine on one card is pz's own choice."""
    engines, sharing = settings.origin_of("engines"), settings.origin_of("colocate_all")
    if engines.kind == "user" and settings.engines == 1:
        may_share = settings.colocate_all or sharing == DEFAULT
        return not (may_share and (machine or Machine.here()).gpus == 1)
    return bool(engines != DEFAULT or sharing != DEFAULT)


def shrink_to_gpus(settings: Any, machine: Machine | None) -> Any:
    """Return a run that has `fit_gpus` with no more ranks and engines than ``machine`` has GPUs.

    ``machine`` is this one if None. A cluster's GPUs are not known here, so its runs stay.
    """
    if not (getattr(settings, "fit_gpus", False) and settings.colocate_all):
        return settings
    machine = machine or Machine.here()
    if not machine.gpus or settings.runtime.startswith("ray:"):
        return settings
    gpus = min(settings.engines, machine.gpus)
    counts = {name: gpus for name in COUNTS if getattr(settings, name) == settings.engines}
    shrunk = settings.model_copy(update=counts, origin=settings.origin_of("engines"))
    return _lower_engine_memory(shrunk, machine) if machine.gpu_bytes else shrunk


def _lower_engine_memory(settings: Any, machine: Machine) -> Any:
    """Lower a preset's `engine_memory` until the run fits."""
    if settings.origin_of("engine_memory").kind != "preset":
        return settings
    for share in (settings.engine_memory, *ENGINE_SHARES):
        placed = settings.model_copy(update={"engine_memory": share}, origin=MACHINE)
        with contextlib.suppress(WrongModelError):
            if plan_memory(placed, machine).fits:
                return settings if share == settings.engine_memory else placed
    return settings


def remove_layout(settings: Any) -> Any:
    """Undo the layout that pz has chosen, so that the run takes one card."""
    names = (*PLACEMENT, "engine_memory", "offload")
    paths = [(name,) for name in names if settings.origin_of(name).kind == "rule"]
    return change_values(settings, dict.fromkeys(paths, ABSENT), dict.fromkeys(paths, DEFAULT))


def survive_default_engine[Train: Callable[..., Path]](train: Train) -> Train:
    """Return ``train(settings, folder, resume=...)``, going on without a default engine that fails.

    The run's own process then samples with transformers, from the last checkpoint on.
    """

    @functools.wraps(train)
    def run(settings: RunSettings, folder: Path, **options: Any) -> Path:
        try:
            return train(settings, folder, **options)
        except PzError as error:
            # Where memory ran out, the engine's error is the cause of one with advice.
            failure = _engine_failure(error) or _engine_failure(error.__cause__)
            if not (failure and (alone := _remove_added_engines(settings))):
                raise
        _logger.warning(
            "the vLLM engine that pz added has failed, so transformers samples, which is slower. "
            "`--set engines=0` does so from the start. The cause: %s",
            failure,
        )
        gc.collect()  # the first attempt's model
        return train(alone, folder, **{**options, "resume": "auto"})

    return cast(Train, run)


def _remove_added_engines(settings: RunSettings) -> RunSettings | None:
    """Return the run on one card without engines; None if the user chose them, or it needs them."""
    origin = settings.origin_of("engines")
    if origin.kind == "rule":
        settings = remove_layout(settings)
        if not plan_memory(settings, Machine.here()).fits:
            return None
    elif origin != MACHINE:
        return None
    return settings.model_copy(update={"engines": 0, "colocate_all": False}, origin=MACHINE)


def _engine_failure(error: BaseException | None) -> str:
    return str(error) if isinstance(error, EngineStartError | EngineFailureError) else ""


def _suits_vllm(settings: TrainSettings, is_described: bool) -> bool:
    """Return whether vLLM can sample. A machine that ``is_described`` has it, and the model."""
    scores_commands = settings.choose in (True, "whole")
    if settings.learner_ranks != 1 or scores_commands or imitates(settings.algorithm):
        return False
    if not (is_described or _has_vllm_for_gpus()):
        return False
    return fits_vllm(settings.model, settings.precision, if_absent=is_described)


def _has_vllm_for_gpus() -> bool:
    if importlib.util.find_spec("vllm") is None:  # asked first: pz's module imports torch
        return False
    from pz_agents.models import vllm

    return not vllm.runs_on_cpu()
