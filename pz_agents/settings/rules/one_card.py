"""The rule that gives a run on one card a vLLM engine beside its learner.

It comes last, also under the preset `none`, because no weight depends on it. A machine that is only
described counts as one with vLLM. If it has none after all, the run starts without the engine.
"""

import importlib.util
import math
from typing import Any

from pz_agents.algorithms import imitates
from pz_agents.models.size import SMALL_MODEL, count_parameters
from pz_agents.runtime._gpus import NO_GPUS, Machine, describe_gpus, read_assumed_gpus
from pz_agents.settings.draft import Draft
from pz_agents.settings.rules.gpus import fits_vllm, plan_settings
from pz_envs import catalog
from pz_envs.errors import ConfigError

LEAST_PARAMETERS = SMALL_MODEL
"""A smaller model has sampled its episodes before vLLM has started."""

_LAYOUT = {"engines": 1, "colocate_all": True}

_SHARES: tuple[dict[str, float], ...] = ({}, {"engine_memory": 0.6}, {"engine_memory": 0.25})
"""They are tried in turn; the first with most room in the caches wins."""


def shared_engine(run: Draft) -> None:
    """VLLM samples on the learner's card, where it is installed and both fit."""
    trial = run.with_values(**_LAYOUT)
    if any(trial.peek(name) != value for name, value in _LAYOUT.items()):
        return
    if run["learner_ranks"] != 1 or run["workers"] or run["runtime"] != "local" or not run.model:
        return
    gpus = run.peek("preset_gpus") or read_assumed_gpus()
    if not gpus and has_vllm_for_gpus():
        gpus = describe_gpus()
    machine = Machine.parse(gpus or NO_GPUS)
    if not machine.gpus or count_parameters(run.model) < LEAST_PARAMETERS:
        return
    share = _choose_share(trial.with_values(preset_gpus=gpus))
    if share is not None and (has_vllm_for_gpus() or not _has_cards_of(machine)):
        run.fill("this machine", preset_gpus=gpus)
        run.fill("vLLM fits beside the learner on its card", **_LAYOUT, **share)


def _choose_share(run: Draft) -> dict[str, float] | None:
    """Return the best of ``_SHARES`` for a run with the engine; None if vLLM cannot serve it."""
    fitting = []
    for share in _SHARES:
        try:
            settings = run.with_values(**share).validate()
            settings.resolved()  # checks the algorithm's options too
        except ConfigError:  # some options rule out engines
            return None
        if not (_suits_vllm(settings) and (plan := plan_settings(settings))):
            return None
        if plan.fits and plan.fits_playing:
            fitting.append(((plan.cached_share, plan.engine_context), share))
    return max(fitting, key=lambda pair: pair[0])[1] if fitting else None


def _suits_vllm(settings: Any) -> bool:
    """Return whether a run trains a model whose sampling vLLM can take over."""
    find_workload = catalog.load_object("pz_agents.learner.workload:find_workload")  # it imports us
    workload = find_workload(settings)
    # Users read a frozen model in the policy, and a prior of theirs may need the network itself.
    has_own_prior = ":" in getattr(getattr(settings, "language", None), "kind", "")
    if workload is None or workload.is_frozen or has_own_prior:
        return False
    training = workload.training
    if training.choose in (True, "whole") or imitates(training.algorithm):
        return False
    return fits_vllm(training.model, training.precision)


def _has_cards_of(machine: Machine) -> bool:
    """Return whether ``machine`` describes this one's cards; a cell sees only some of them."""
    return math.isclose(machine.gpu_bytes, Machine.here().gpu_bytes, rel_tol=1e-3)


def has_vllm_for_gpus() -> bool:
    """Return whether vLLM is installed here, and is no build for CPUs."""
    if importlib.util.find_spec("vllm") is None:  # asked first: pz's module imports torch
        return False
    from pz_agents.models import vllm

    return not vllm.runs_on_cpu()
