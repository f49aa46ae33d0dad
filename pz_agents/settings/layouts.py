"""Places ranks and engines on a machine's GPUs, by the memory plan. No weight depends on this."""

import json
from collections.abc import Iterator
from typing import Any

from pz_agents.config.origins import DEFAULT, Source
from pz_agents.errors import WrongModelError
from pz_agents.models import model_folder
from pz_agents.models.size import count_parameters
from pz_agents.runtime._gpus import Machine
from pz_agents.settings.draft import Draft
from pz_agents.settings.presets import read_preset
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

NODE_GPUS = 8
"""The cards that the published batches and the presets for nodes are for."""

COUNTS = ("learner_ranks", "engines", "workers")

PLACEMENT = (*COUNTS, "colocate_all", "runtime", "resources", "max_staleness", "overlap")

ENGINE_SHARES = (0.5, 0.35, 0.25)
"""The values of `engine_memory` that are tried after the preset's."""

_MODEL_TYPES = ("llama", "mistral", "qwen2", "qwen3")
"""Architectures whose weights have the same names in transformers and in vLLM's loader."""


def choose_layout(run: Draft) -> dict[str, Any]:
    """Return the first layout that fits best and agrees with the run's settings; empty if none."""
    fitting = []
    usual = {name: field.default for name, field in run.kind.model_fields.items()}
    unplaced = run.with_values()  # these two are valid only with a layout's engines
    unplaced.set(Source(DEFAULT, {"colocate_all": False, "vllm_required": False}))
    for layout in _list_layouts(unplaced.validate()):
        trial = run.with_values(layout)
        if any(trial.peek(name) != (usual | layout).get(name) for name in PLACEMENT):
            continue
        try:
            placed = trial.validate()
            if isinstance(placed, TrainSettings):
                algorithm_options(placed)
        except ConfigError:  # some options rule out ranks or engines
            continue
        if (plan := _plan(placed)) and plan.fits:
            fits_all = bool(plan.fits_every_row and plan.fits_playing)
            fitting.append(((fits_all, plan.cached_share), layout))
    return max(fitting, key=lambda pair: pair[0])[1] if fitting else {}


def plan_run(run: Draft) -> Any:
    """Return the memory plan of a draft in its best layout; None for a model that has none."""
    settings = run.with_values(choose_layout(run)).validate()
    if Machine.parse(settings.preset_gpus).gpus == 1:  # its engine is placed after the rules
        settings = settings.model_copy(update={"engines": 0, "colocate_all": False})
    return _plan(settings)


def _list_layouts(settings: Any) -> Iterator[dict[str, Any]]:
    """Yield ways to use all cards, the published one first."""
    if not getattr(settings, "trains_language", True):
        return
    machine = Machine.parse(settings.preset_gpus)
    if _scores_locally(settings):
        yield {"engines": 0, "learner_ranks": machine.gpus}
        return
    training = settings if isinstance(settings, TrainSettings) else settings.training()
    # On one card, `train` adds an engine that the run can do without.
    if machine.gpus == 1 or not fits_vllm(training.model, training.precision, if_absent=True):
        return
    # The presets for 40 GB may offload, so they need such a node.
    has_40 = machine.gpus >= NODE_GPUS and 36 <= machine.gpu_bytes / 2**30 < 60
    size = "1.5b" if count_parameters(training.model) < 2e9 else "7b"
    layout = read_preset(f"8x{40 if has_40 else 80}gb-{size}", settings.algorithm)
    layout |= {name: machine.gpus for name in COUNTS if name in layout}
    yield layout
    for share in ENGINE_SHARES:
        yield {**layout, "engine_memory": share}


def _scores_locally(settings: Any) -> bool:
    """Return whether PriorZero would ask no engine, or has a prior that may need the network."""
    if settings.own_algorithm != "priorzero":
        return False
    prior = settings.guide
    writes = prior.ranks or prior.reasoning or not all(map(settings.has_list, settings.games))
    return ":" in prior.kind or (settings.reads_hidden_states and not writes)


def fits_vllm(model: str, precision: str, *, if_absent: bool) -> bool:
    """Return whether vLLM may sample this model unasked; ``if_absent`` without its files."""
    if precision == "float32":
        return False
    try:
        config = json.loads((model_folder(model, weights=False) / "config.json").read_text("utf-8"))
    except WrongModelError:
        return if_absent  # the models that are planned without their files are Qwen2s
    except OSError, ValueError:
        return False
    return config.get("model_type") in _MODEL_TYPES and "quantization_config" not in config


def _plan(settings: Any) -> Any:
    plan_memory = load_object("pz_agents.learner.memory:plan_memory")  # it builds on this package
    try:
        return plan_memory(settings, Machine.parse(settings.preset_gpus))
    except WrongModelError:
        return None
