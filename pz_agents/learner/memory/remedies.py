"""Refuses a run that does not fit, and finds the nearest settings with which it does."""

import itertools
import shlex
from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import load_algorithm
from pz_agents.errors import WrongModelError
from pz_agents.learner.memory.footprint import Footprint, PromptTokens, size_text, workload_of
from pz_agents.learner.memory.plan import Plan, plan_memory
from pz_agents.learner.qlora import check_qlora
from pz_agents.models import loads_in_4bit
from pz_agents.models.files.four_bit import add_4bit_argument
from pz_agents.runtime._gpus import Machine
from pz_agents.settings.presets import list_names, read_preset
from pz_agents.training.settings import (
    RunSettings,
    TrainSettings,
    algorithm_options,
)
from pz_envs.errors import ConfigError


def advice(settings: RunSettings, tokens: int) -> str:
    """Return sentences for an error after memory ran out with ``tokens``: changes and their prices.

    Changes that the run can go on with come first. Without a plan for the model they have no price.
    """
    machine = Machine.here()

    def price(change: Mapping[str, Any]) -> int:
        try:
            run = Footprint(_change(settings, change), machine)
        except WrongModelError:
            return 0
        shorter = change.keys() & {"max_turns", "max_new_tokens"}
        return sum(run.learner(tokens // 2 if shorter else tokens).values())

    now = price({})
    free: list[str] = []
    others: list[str] = []
    for change in [*_placements(settings, machine), *_savings(settings, machine)]:
        if _is_allowed(settings, change) and ((size := price(change)) < now or not now):
            text = change_text(change) + (f" ({size_text(size)})" if size else "")
            (free if change.keys() <= settings.free else others).append(text)
    sentences = [f"By the plan a learner needs {size_text(now)}."] if now else []
    if free:
        sentences.append(f"Set one of these and go on: {', '.join(free)}.")
    listed = ", ".join([*others, "a smaller model"])
    begin = "Or set" if free else "Set"
    return " ".join([*sentences, f"{begin} one of these and train into another folder: {listed}."])


def nearest_fit(
    settings: RunSettings, machine: Machine, prompts: PromptTokens | None = None
) -> dict[str, Any] | None:
    """Return the smallest change of settings with which the run fits; None if there is none.

    It is one with which every row fits, if there is one. Changes that leave the trained weights as
    they are come before all others, and fewer changes before more.
    """
    savings = _savings(settings, machine)
    choices = [
        (placement, *chosen)
        for count in range(4)
        for chosen in itertools.combinations(savings, count)
        for placement in [{}, *_placements(settings, machine)]
    ]
    changes = [{key: value for part in parts for key, value in part.items()} for parts in choices]
    changes.sort(key=lambda change: len(change.keys() - settings.free))
    starts = None
    for change in changes:
        if _is_allowed(settings, change):
            plan = plan_memory(_change(settings, change), machine, prompts)
            if plan.fits_every_row:
                return change
            if plan.fits and starts is None:
                starts = change
    return starts


def _placements(settings: Any, machine: Machine) -> list[dict[str, Any]]:
    """Return other ways to deal the machine's GPUs to ranks and engines, the nearest first."""
    now = {"learner_ranks": settings.learner_ranks, "engines": settings.engines}
    changes = []
    nearest = settings.engines if settings.colocate_all else settings.learner_ranks
    for ranks in sorted(range(1, machine.gpus + 1), key=lambda n: abs(n - nearest)):
        engines = ranks if settings.colocate_all else min(settings.engines, machine.gpus - ranks)
        wanted = {"learner_ranks": ranks, "engines": engines}
        changes.append({key: value for key, value in wanted.items() if value != now[key]})
    shared = {**now, "colocate_all": True} if settings.colocate_all else {}
    return [shared | change for change in changes if change]


def _savings(given: RunSettings, machine: Machine) -> list[dict[str, Any]]:
    """Return changes that may help, those that change the run least first."""
    load = workload_of(given)
    settings = load.training
    changes: list[dict[str, Any]] = []
    recomputes = settings.gradient_checkpointing
    if not (machine.gpus if recomputes is None else recomputes):  # GPUs do so when they must
        changes.append({"gradient_checkpointing": True})
    if settings.choose is True and settings.engines:
        changes.append({"choose": "whole"})
    if machine.gpus and settings.engines:
        changes += [{"engine_memory": share} for share in (0.3, 0.6, 0.9)]
    if settings.backend == "trl":
        changes.append({"backend": "pz"})
    elif machine.gpus and not settings.offload:
        changes.append({"offload": True})
    if settings.precision == ("float32" if machine.bfloat16 else "bfloat16"):
        changes.append({"precision": "bfloat16" if machine.bfloat16 else "float32"})
    if not settings.lora_rank:
        changes.append({"lora_rank": 16})
    if machine.gpus and not loads_in_4bit(settings.model):
        adapter = {} if settings.lora_rank else {"lora_rank": 16}
        name = "model" if isinstance(given, TrainSettings) else "language.model"
        changes.append({name: add_4bit_argument(settings.model), **adapter})
    if settings.max_turns > 1:
        changes.append({"max_turns": settings.max_turns // 2})
    if settings.max_new_tokens > 1:
        changes.append({"max_new_tokens": settings.max_new_tokens // 2})
    if load_algorithm(settings.algorithm).critic:
        changes.append(
            {"algorithm": "grpo", **({"group_size": 8} if settings.group_size < 2 else {})}
        )
    return [{load.names.get(key, key): change[key] for key in change} for change in changes]


def _change(settings: RunSettings, change: Mapping[str, Any]) -> RunSettings:
    """Return the changed settings; another algorithm begins with its own options."""
    values = {**settings.model_dump(), "preset": ""}
    if change.keys() & {"algorithm", "rl_algorithm"}:
        values["options"] = {}
    for key, value in change.items():
        section, _, name = key.rpartition(".")
        ((values[section] or {}) if section else values)[name] = value
    return type(settings).model_validate(values)


def _is_allowed(settings: RunSettings, change: Mapping[str, Any]) -> bool:
    try:
        training = workload_of(_change(settings, change)).training
        algorithm_options(training)
        check_qlora(training)
    except ConfigError:
        return False
    return True


def fitting_presets(
    settings: RunSettings, machine: Machine, prompts: PromptTokens | None = None
) -> list[str]:
    """Return the presets for GPUs with which every row fits, in place of the run's own."""
    algorithm = workload_of(settings).training.algorithm
    for_gpus = (name for name in list_names(algorithm) if name.startswith(("gpu", "8x")))
    presets = {name: read_preset(name, algorithm) for name in for_gpus if "split" not in name}
    keys = {"colocate_all"}.union(*presets.values())
    usual = {key: TrainSettings.model_fields[key].default for key in keys}
    names, fitting = workload_of(settings).names, []
    for name, preset in presets.items():
        change = {
            names.get(key, key): value
            for key, value in (usual | preset).items()
            if key in names or key in type(settings).model_fields
        }
        if (
            _is_allowed(settings, change)
            and plan_memory(_change(settings, change), machine, prompts).fits_every_row
        ):
            fitting.append(name)
    return fitting


def check_plan(plan: Plan) -> None:
    """Refuse a run that cannot fit.

    Raises:
        ConfigError: it does not fit; the message has the nearest settings that do.
    """
    if not plan.fits:
        raise ConfigError(
            f"{plan.settings.model} does not fit {plan.machine}: {'; '.join(plan.problems)}. "
            f"{describe_remedy(plan)}"
        )


def describe_remedy(plan: Plan) -> str:
    """Return the nearest settings with which a run fits, as a sentence."""
    change = nearest_fit(plan.run_settings or plan.settings, plan.machine, plan.prompts)
    if not change:
        return "No setting near these helps: take a smaller model, or more or larger GPUs"
    return f"The nearest settings that fit: {change_text(change, '--set ')}"


def change_text(change: Mapping[str, Any], option: str = "") -> str:
    """Return changed settings as the command line takes them, each after ``option``."""
    texts = {key: v if isinstance(v, str) else str(v).lower() for key, v in change.items()}
    return " ".join(option + shlex.quote(f"{key}={text}") for key, text in texts.items())
