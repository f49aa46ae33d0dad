"""A trained cell's training settings: the row's `train`, with what the cell itself decides."""

import os
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any, get_args

import pydantic

from pz_agents import algorithms
from pz_agents.policy_records.play import PlayRecord, read_play_record, record_of_settings
from pz_agents.settings import resolve
from pz_bench.cell.contents import map_texts
from pz_bench.cell.spec import CHOSEN, Spec, uses_model
from pz_bench.protocol.schema import TEMPLATED
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

_resolved: ContextVar[dict[str, Any]] = ContextVar("resolved")


def resolve_once() -> AbstractContextManager[object]:
    """Return a block in which equal trainings are resolved once. No file may change in it."""
    return _resolved.set({})


def training_settings(spec: Spec) -> Any:
    """Return how a trained cell is trained: ``spec.train`` over what the cell itself decides.

    Raises:
        ConfigError: ``spec.train`` has an unknown or wrong setting, one that the cell decides, or
            one that would put processes outside the cell's own GPUs.
    """
    spec = spec.source
    decided = decided_settings(spec)
    for key in decided.keys() & spec.train.keys():
        raise ConfigError(f"{spec.title}: `train.{key}` is the cell's own; set it in the row")
    given = {"env_kwargs": spec._training_env_kwargs, **spec.train, **decided}
    given.pop(CHOSEN, None)
    if spec._trains_with_prompt:
        prompted = {"prompt": spec.protocol.get("prompt"), "bare_commands": True}
        given["agent_kwargs"] = {**prompted, **given.get("agent_kwargs", {})}
        given.setdefault("agent", TEMPLATED)
    record, known = _starting_record(spec), _resolved.get({})
    if (asked := repr((given, record))) not in known:
        known[asked] = resolve(given, f"{spec.title}: train", record=record)
    settings = known[asked]
    for key in ("runtime", "resources"):
        if (value := getattr(settings, key, None)) and value != "local":
            raise ConfigError(
                f"{spec.title}: `train.{key}` is {value}, and pz-bench places a cell's processes "
                "itself, on one machine. Leave it out, and any preset that sets it. `engines` and "
                "`learner_ranks` ask for GPUs; for a cluster: pz-bench run --ray ADDRESS"
            )
    return settings


def align_training(stored: Mapping[str, Any], today: Mapping[str, Any], spec: Spec) -> Any:
    """Return a stored identity's training settings with the keys that today's has.

    A setting that one of them lacks has its default there. One that pz no longer has is left out.
    """
    if stored == today or not (stored and today):
        return stored
    settings = training_settings(spec)
    aligned = _align_section(stored, today, settings)
    if "options" in today and uses_model(spec.algorithm):
        defaults = algorithms.load_algorithm(spec.algorithm).defaults.model_dump(mode="json")
        old, new = (defaults | train.get("options", {}) for train in (stored, today))
        changed = {name: value for name, value in old.items() if value != new.get(name)}
        aligned["options"] = {**today["options"], **changed}
    return aligned


def _align_section(stored: Any, today: Any, section: Any) -> Any:
    if isinstance(section, tuple) and isinstance(stored, list) and len(stored) == len(section):
        return list(map(_align_section, stored, today, section))
    if not (isinstance(section, pydantic.BaseModel) and isinstance(stored, Mapping)):
        return stored
    aligned = {}
    for name, value in today.items():
        field, part = type(section).model_fields[name], getattr(section, name)
        if name in stored:
            aligned[name] = _align_section(stored[name], value, part)
        elif part == field.get_default(call_default_factory=True):
            aligned[name] = value
    return aligned


def _starting_record(spec: Spec) -> PlayRecord:
    """Return how the model that a cell's training starts from plays.

    The arguments of its environments are left out: the matrix decides the tasks.
    """
    if spec.sft:
        record = record_of_settings(training_settings(spec.start).resolved())
    else:
        record = read_play_record(spec.model)
    return record.without_tasks()


def decided_settings(spec: Spec) -> dict[str, Any]:
    """Return the training settings that the cell itself decides."""
    # With the seed of its sft, a run would be given the very tasks whose solutions it was shown.
    seed = derive_seed(spec.seed, "after sft") % 2**31 if spec.sft else spec.seed
    decided: dict[str, Any] = {"algorithm": spec.algorithm, "env": spec.env, "seed": seed}
    return decided | ({"model": spec.model} if uses_model(spec.algorithm) else {})


def map_settings(spec: Spec, train: Mapping[str, Any], change: Callable[[str], str]) -> Any:
    """Apply ``change`` to the texts in training settings, but not to words such as ``cosine``.

    A folder may have the name of a preset or of a setting's value by chance.
    """

    def change_unless_word(text: str) -> str:
        is_word = os.path.isdir(text) and spec.is_trained and text in _setting_words(spec)
        return text if is_word else change(text)

    return {
        key: value if key == "preset" else map_texts(value, change_unless_word)
        for key, value in train.items()
    }


def _setting_words(spec: Spec) -> set[str]:
    """Return the fixed words among which the training settings and options of a cell choose."""
    kinds: list[Any] = [algorithms.load_trainer(spec.algorithm).Settings]
    if uses_model(spec.algorithm):
        kinds.append(type(algorithms.load_algorithm(spec.algorithm).defaults))
    words: set[str] = set()
    for kind in kinds:
        if isinstance(kind, str):
            words.add(kind)
        elif get_args(kind):
            kinds += get_args(kind)
        elif isinstance(kind, type) and issubclass(kind, pydantic.BaseModel):
            annotations = (field.annotation for field in kind.model_fields.values())
            kinds += [annotation for annotation in annotations if annotation not in kinds]
    return words
