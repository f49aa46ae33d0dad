"""Lets a run's layout give way to the machine on which the run starts.

The rules choose the layout (``settings/rules/``). Nothing here adds an engine. A run may only take
less than its settings say: fewer GPUs, a smaller share of their memory, or no engines at all. No
weight depends on any of this.
"""

import contextlib
import functools
import gc
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from pz_agents.config.origins import ABSENT, DEFAULT, MACHINE
from pz_agents.errors import EngineFailureError, EngineStartError, WrongModelError
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.runtime._gpus import NO_GPUS
from pz_agents.settings.rules.gpus import COUNTS, ENGINE_SHARES, PLACEMENT
from pz_agents.settings.rules.one_card import has_vllm_for_gpus
from pz_agents.training.settings import change_values
from pz_envs.errors import PzError

_logger = logging.getLogger(__name__)


def fit_layout(settings: Any, machine: Machine | None = None) -> Any:
    """Return a run whose colocated engines fit ``machine``, as far as its settings allow.

    With `fit_gpus` it has no more ranks and engines than there are GPUs. Then, and beside a model
    that reads hidden states, `engine_memory` is lowered until the run fits. A cluster's GPUs are
    not known here, so its runs stay.

    Args:
        settings: of any method.
        machine: None is this one, or the one in `preset_gpus` if this one has no GPUs.
    """
    may_shrink = getattr(settings, "fit_gpus", False)
    if not (may_shrink or getattr(settings, "reads_hidden_states", False)):
        return settings
    if not getattr(settings, "colocate_all", False) or settings.runtime.startswith("ray:"):
        return settings
    if machine is None:
        here = Machine.here()
        machine = here if here.gpus else _read_machine(settings)
    if may_shrink and 0 < machine.gpus < settings.engines:
        counts = dict.fromkeys(_list_counts(settings), machine.gpus)
        settings = settings.model_copy(update=counts, origin=MACHINE)
    return _lower_engine_memory(settings, machine) if machine.gpu_bytes else settings


def _read_machine(settings: Any) -> Machine:
    """Return the machine that the rules chose the settings for."""
    return Machine.parse(settings.preset_gpus or NO_GPUS)


def _list_counts(settings: Any) -> list[str]:
    """Return the settings that count one process for each engine."""
    return [name for name in COUNTS if getattr(settings, name, None) == settings.engines]


def _lower_engine_memory(settings: Any, machine: Machine) -> Any:
    lower = (share for share in ENGINE_SHARES if share < settings.engine_share)
    trials = (settings.model_copy(update={"engine_memory": s}, origin=MACHINE) for s in lower)
    with contextlib.suppress(WrongModelError):
        for trial in (settings, *trials):
            if plan_memory(trial, machine).fits:
                return trial
    return settings


def remove_layout(settings: Any) -> Any:
    """Undo the layout that pz has chosen, for a caller that places its processes itself."""
    names = (*PLACEMENT, "engine_memory", "offload")
    paths = [(name,) for name in names if settings.origin_of(name).kind == "rule"]
    return change_values(settings, dict.fromkeys(paths, ABSENT), dict.fromkeys(paths, DEFAULT))


def survive_engines[Train: Callable[..., Path]](train: Train) -> Train:
    """Return ``train(settings, folder, resume=...)``, going on without engines that fail.

    The run's own process then samples, from the last checkpoint on; see ``_remove_engines``.
    """

    @functools.wraps(train)
    def run(settings: Any, folder: Path, **options: Any) -> Path:
        # Its settings were written on another machine, or vLLM was removed since.
        lacks_vllm = getattr(settings, "engines", 0) == 1 and not has_vllm_for_gpus()
        if lacks_vllm and (alone := _remove_engines(settings)):
            _logger.warning("vLLM for GPUs is not installed, so the run's own process samples")
            return train(alone, folder, **options)
        try:
            return train(settings, folder, **options)
        except PzError as error:
            # Where memory ran out, the engine's error is the cause of one with advice.
            failure = _describe_failure(error) or _describe_failure(error.__cause__)
            if not (failure and (alone := _remove_engines(settings))):
                raise
        _logger.warning(
            "an engine has failed, so pz's sampler plays in the run's own process. `--set "
            "engines=0` does so from the start, and `vllm_required` stops instead. The cause: %s",
            failure,
        )
        gc.collect()  # the first attempt's model
        return train(alone, folder, **{**options, "resume": "auto"})

    return cast(Train, run)


def _remove_engines(settings: Any) -> Any:
    """Return the run on one card without engines; None if it must keep them.

    Only the layout of the rules gives way, whoever has set it: an engine beside each rank, on the
    GPUs of `preset_gpus`. It stays with `vllm_required`, and if one card is too small.
    """
    is_usual = settings.colocate_all and settings.learner_ranks == settings.engines
    is_local = settings.runtime == "local" and _read_machine(settings).gpus
    if settings.vllm_required or not (is_usual and is_local):
        return None
    fields = type(settings).model_fields
    names = (*_list_counts(settings), "colocate_all", "engine_memory")
    alone = settings.model_copy(update={n: fields[n].default for n in names}, origin=MACHINE)
    here = Machine.here()
    with contextlib.suppress(WrongModelError):
        if here.gpus and plan_memory(alone, here).fits:
            return alone
    return None


def _describe_failure(error: BaseException | None) -> str:
    return str(error) if isinstance(error, EngineStartError | EngineFailureError) else ""
