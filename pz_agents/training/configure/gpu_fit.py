"""Fits a published recipe to the cards in `preset_gpus`, by the memory plan.

``fit_memory`` decides what the weights depend on: an adapter, and the slots of a search. A resumed
run keeps those. ``spread_over_gpus`` then places ranks and engines, anew on every machine. Neither
changes what the user or a named preset has set.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from pz_agents.errors import WrongModelError
from pz_agents.models import model_folder
from pz_agents.runtime._gpus import Machine
from pz_agents.training.configure.default_rate import count_parameters
from pz_agents.training.configure.origins import (
    ABSENT,
    DEFAULT,
    MACHINE,
    Source,
    flatten_settings,
    merge_sources,
)
from pz_agents.training.configure.presets import (
    RECOMMENDED,
    layers,
    list_preset_sources,
    split_names,
)
from pz_agents.training.configure.recipes import NODE_GPUS, cite, depart, read_preset
from pz_agents.training.settings import TrainSettings, algorithm_options, change_values
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

_ADAPTER_FACTOR = 10
"""An adapter's rate, relative to the recipe's for all weights. 1e-5 is also TRL's for LoRA."""

_COUNTS = ("learner_ranks", "engines", "workers")

_PLACEMENT = (*_COUNTS, "colocate_all", "runtime", "resources", "max_staleness", "overlap")

_ENGINE_SHARES = (0.5, 0.35, 0.25)
"""The values of `engine_memory` that are tried after the hardware preset's."""

_FEWEST_SLOTS = 4

_MODEL_TYPES = ("llama", "mistral", "qwen2", "qwen3")
"""Architectures whose weights have the same names in transformers and in vLLM's loader."""


def fit_memory(settings: Any) -> Any:
    """Return ``settings`` with an adapter if all weights do not fit, and with slots that do."""
    return _fit_slots(_raise_rates(_choose_weights(settings)))


def spread_over_gpus(settings: Any) -> Any:
    """Return ``settings`` with the first layout that fits best; as they are if none fits."""
    fitting = []
    for layout in _list_layouts(settings):
        try:
            placed = _apply(settings, *layout)
            if isinstance(placed, TrainSettings):
                algorithm_options(placed)
        except ConfigError:  # some options rule out ranks or engines
            continue
        if (plan := _plan(placed)) and plan.fits:
            fitting.append(((_fits(plan), plan.cached_share), placed))
    return max(fitting, key=lambda pair: pair[0])[1] if fitting else settings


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
    counts = {name: gpus for name in _COUNTS if getattr(settings, name) == settings.engines}
    shrunk = settings.model_copy(update=counts, origin=settings.origin_of("engines"))
    is_presets = settings.origin_of("engine_memory").name in layers()["hardware"]
    if not (is_presets and machine.gpu_bytes):
        return shrunk
    for share in (settings.engine_memory, *_ENGINE_SHARES):
        placed = shrunk.model_copy(update={"engine_memory": share}, origin=MACHINE)
        if (plan := _plan(placed, machine)) and plan.fits:
            return placed
    return shrunk


def make_room_for_reader(settings: Any, machine: Machine | None) -> Any:
    """Lower a hardware preset's `engine_memory` if the model for hidden states does not fit.

    ``machine`` is this one if None.
    """
    path = ("engine_memory",)
    if not getattr(settings, "reads_hidden_states", False):
        return settings
    if settings.origin_of(*path).name not in layers()["hardware"]:
        return settings
    machine, origin = machine or Machine.here(), settings.origin_of(*path)
    for share in (settings.engine_memory, *_ENGINE_SHARES):
        changed = change_values(settings, {path: share}, {path: origin})
        if (plan := _plan(changed, machine)) and plan.fits:
            return changed
    return settings


def remove_layout(settings: Any) -> Any:
    """Undo ``spread_over_gpus``, so that the run takes one card."""
    names = (*_PLACEMENT, "engine_memory", "offload")
    paths = [(name,) for name in names if settings.origin_of(name).name == RECOMMENDED]
    return change_values(settings, dict.fromkeys(paths, ABSENT), dict.fromkeys(paths, DEFAULT))


def fits_vllm(model: str, precision: str, *, if_absent: bool) -> bool:
    """Return whether vLLM may sample this model unasked; ``if_absent`` without its files."""
    if precision == "float32":
        return False
    try:
        config = json.loads((model_folder(model, weights=False) / "config.json").read_text("utf-8"))
    except WrongModelError:
        return if_absent  # the models that are planned without their files are Qwen2s
    except (OSError, ValueError):
        return False
    return config.get("model_type") in _MODEL_TYPES and "quantization_config" not in config


def _choose_weights(settings: Any) -> Any:
    """Return ``settings`` with an adapter, unless all weights are known to fit."""
    learner = getattr(settings, "language_learner", settings)
    if learner is None or learner.lora_rank or getattr(learner, "trained_layers", 0):
        return settings
    if _fits(_plan(spread_over_gpus(settings))):
        return settings
    rank = {"lora_rank": read_preset("gpu-lora")["lora_rank"]}
    return _change_learner(settings, "all weights may not fit these GPUs", rank)


def _raise_rates(settings: Any) -> Any:
    """Return ``settings`` with an adapter's rates, if they have one and the recipe's rates."""
    learner = getattr(settings, "language_learner", settings)
    if learner is None or not learner.lora_rank:
        return settings
    fields = type(learner).model_fields
    rates = {
        name: round(_ADAPTER_FACTOR * rate, 12)
        for name, rate in learner
        if name in ("learning_rate", "critic_learning_rate") and rate == fields[name].default
    }
    return _change_learner(settings, "an adapter needs a higher rate", rates)


def _change_learner(settings: Any, reason: str, values: dict[str, Any]) -> Any:
    has_section = values and hasattr(settings, "language_learner")
    return _apply(settings, depart(reason, {"language_learner": values} if has_section else values))


def _fit_slots(settings: Any) -> Any:
    """Return ``settings`` with no more live episodes than the prefix cache holds."""
    plan = _plan(spread_over_gpus(settings)) if hasattr(settings, "slots") else None
    if plan is None or plan.cached_share == 1:
        return settings
    slots = settings.slots
    while slots > max(plan.cached_share * settings.slots, _FEWEST_SLOTS):
        slots //= 2
    return _apply(settings, depart("the prefix cache holds no more episodes", {"slots": slots}))


def _list_layouts(settings: Any) -> Iterator[list[Source]]:
    """Yield ways to use all cards, the published one first; none if the user has placed the run."""
    is_placed = any(settings.origin_of(name) != DEFAULT for name in _PLACEMENT)
    names_hardware = layers()["hardware"].keys() & split_names(settings.preset)
    if is_placed or names_hardware or not getattr(settings, "trains_language", True):
        return
    machine = Machine.parse(settings.preset_gpus)
    if _scores_locally(settings):
        reason = "the prior scores in the run's process, and nothing is sampled"
        yield [depart(reason, {"engines": 0, "learner_ranks": machine.gpus})]
        return
    if machine.gpus == 1:  # `train` adds an engine that the run can do without
        return
    training = settings if isinstance(settings, TrainSettings) else settings.training()
    if not fits_vllm(training.model, training.precision, if_absent=True):
        return
    name = _name_hardware(settings, machine)
    method = settings.model_dump(include={"algorithm", "rl_algorithm"})
    _defaults, *sources = list_preset_sources([name], settings.own_algorithm, method)
    values = merge_sources(sources).values
    layout = [cite(name, values)]
    if machine.gpus != NODE_GPUS:
        counts = {key: machine.gpus for key in _COUNTS if key in values}
        layout.append(depart(f"there are {machine.gpus} cards", counts))
    yield layout
    for share in _ENGINE_SHARES:
        yield [*layout, depart("the engine must leave more room", {"engine_memory": share})]


def _scores_locally(settings: Any) -> bool:
    """Return whether PriorZero would ask no engine, or has a prior that may need the network."""
    if settings.own_algorithm != "priorzero":
        return False
    prior = settings.guide
    writes = prior.ranks or prior.reasoning or not all(map(settings.has_list, settings.games))
    return ":" in prior.kind or (settings.reads_hidden_states and not writes)


def _name_hardware(settings: Any, machine: Machine) -> str:
    """Return the nearest preset for a node. One for 40 GB may offload, so it needs such a node."""
    model = getattr(settings, "language", settings).model
    has_40 = machine.gpus >= NODE_GPUS and 36 <= machine.gpu_bytes / 2**30 < 60
    return f"8x{40 if has_40 else 80}gb-{'1.5b' if count_parameters(model) < 2e9 else '7b'}"


def _apply(settings: Any, *sources: Source) -> Any:
    """Return ``settings`` with those values of ``sources`` that the preset is free to choose."""
    merged = merge_sources(sources)
    values = {
        path: value
        for path, value in flatten_settings(merged.values)
        if settings.origin_of(*path) == DEFAULT or settings.origin_of(*path).name == RECOMMENDED
    }
    return change_values(settings, values, {path: merged.origins[path] for path in values})


def _plan(settings: Any, machine: Machine | None = None) -> Any:
    """Return the memory plan; None for a model that has none."""
    plan_memory = load_object("pz_agents.learner.memory:plan_memory")  # it builds on this package
    try:
        return plan_memory(settings, machine or Machine.parse(settings.preset_gpus))
    except WrongModelError:
        return None


def _fits(plan: Any) -> bool:
    return plan is not None and bool(plan.fits_every_row and plan.fits_playing)
