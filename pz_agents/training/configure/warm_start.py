"""The steps and rates that `recommended` gives a warm start, and the model that it teaches."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.models import KINDS
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.training.configure.cases import (
    ADAPTER_RANK,
    TRIALS,
    explain,
    is_large,
    read_case,
)
from pz_agents.training.configure.default_rate import count_parameters, imitation_rate
from pz_agents.training.configure.origins import Source, merge_sources
from pz_agents.training.configure.presets import (
    split_names,
)

_SMALL_MODEL_RATE = 5e-4
"""Tuned with SmolLM2-135M on ALFWorld's seen games, as is the next."""

_SMALL_ADAPTER_RATE = 1e-3

_MEASURED_ADAPTERS = 1e9
"""Models below this size get that rate for an adapter. It was measured at 135 M and 360 M."""


def plan_warm_start(given: Mapping[str, Any], trainer: str, model: str | None) -> Iterator[Source]:
    """Yield the settings of a run with a warm start, which teaches ``model`` if there is one."""
    case = read_case("from_rewards", trainer, given)
    if model:
        case = Source(case.origin, {k: v for k, v in case.values.items() if k != "language"})
    yield case
    if "steps" in given:
        steps = min(int(given["steps"]) // 2, case.values["warm_start"]["steps"])
        yield explain("at most half of the given steps", {"warm_start": {"steps": steps}})
    else:
        yield explain("`steps` is not given", {"stop_early": True})
    if model:
        yield from _plan_teaching(given, model, case.values["steps"])


def _plan_teaching(given: Mapping[str, Any], model: str, steps_before: int) -> Iterator[Source]:
    """Yield the steps of a language model after the warm start, and how it learns."""
    learner = given.get("language_learner", {})
    is_trained = learner is not None and model.partition(":")[0] not in KINDS
    is_smoke_run = bool(TRIALS.intersection(split_names(given["preset"])))
    names = ["late_model"]
    if is_trained and not is_smoke_run:
        names.append("recovery")
        if is_large(model) and _has_gpu(given):
            names.append("taught_on_gpu")
    cases = [read_case(name, TEXT_PRIORZERO, given) for name in names]
    yield from cases
    phases = {**merge_sources(cases).values["teaching"], **given.get("teaching", {})}
    if "steps" in given:
        steps = int(given["steps"])
        shares = {
            "steps": min(max(steps // 4, 1), phases["steps"]),
            "guided_steps": min(steps // 8, phases["guided_steps"]),
        }
        yield explain("a share of the given steps", {"teaching": shares})
    else:
        steps = steps_before + (phases["steps"] if is_trained else 1) + phases["guided_steps"]
        yield explain("the steps of all phases", {"steps": steps})
        if is_trained and not is_smoke_run and "steps" not in given.get("teaching", {}):
            yield explain("`teaching.steps` is not given", {"teaching": {"stop_early": True}})
    if phases.get("random_weights") or is_smoke_run:
        yield explain("the model is to learn in any case", {"teaching": {"trial": False}})
    if model.startswith("openai:"):
        served = read_case("served_prior", "priorzero", given)
        yield Source(served.origin, {"language": served.values["language"]})
    if is_trained:
        yield read_case("taught_model", TEXT_PRIORZERO, given)
        # On a CPU an adapter learns as much from a token as all weights do, in less time.
        has_adapter = is_large(model) and not (
            phases.get("random_weights") or learner.get("trained_layers")
        )
        rank = learner.get("lora_rank", ADAPTER_RANK if has_adapter else 0)
        rate = _SMALL_ADAPTER_RATE if rank else _SMALL_MODEL_RATE
        if not (rank and 0 < count_parameters(model) < _MEASURED_ADAPTERS):
            rate = imitation_rate(model, adapter=bool(rank)) or rate
        values = {"lora_rank": rank, "learning_rate": rate}
        yield explain("the model's size", {"language_learner": values})


def _has_gpu(given: Mapping[str, Any]) -> bool:
    return Machine.parse(str(given.get("preset_gpus") or describe_gpus())).gpus > 0
