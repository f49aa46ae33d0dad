"""What a folder holds: a model, an adapter, a training run's policy, or only part of a model.

Only file names and JSON files are read here, so this needs neither torch nor transformers.
"""

import contextlib
import json
import re
import shlex
from pathlib import Path, PurePath
from typing import Any

from pz_agents.errors import WrongModelError
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs._records.splits import warn_once

ADAPTER_CONFIG = "adapter_config.json"
"""The file that tells an adapter's folder from a whole model's."""

VERL_ADAPTER = "lora_adapter"
"""The subfolder in which verl's model merger puts an adapter, beside the unchanged weights."""

FORMAT_FILE = "pz_format.json"
"""Holds the format version of a converted model in pz's cache; it is no part of the model."""

MERGE_FILE = "pz_merge.json"
"""Marks an adapter that is merged into its base when it is loaded; holds a format version."""

_BUNDLED_FOLDER = re.compile(r"[/\\]pz_agents[/\\]models[/\\](tiny|mini(?:_\w+)?)_model[/\\]?$")
_VOCABULARIES = ("tokenizer.json", "vocab.*", "*.model", "*.tiktoken", "tekken.json")
_POLICIES = ("policy", "policy/language")  # the second is PriorZero's language model


def read_config(path: Path) -> dict[str, Any]:
    """Return the JSON object in the file ``path``.

    Raises:
        WrongModelError: the file holds none.
    """
    try:
        return dict(json.loads(path.read_text("utf-8-sig")))
    except (OSError, ValueError, TypeError) as error:
        raise WrongModelError(f"{path} holds no JSON object that can be read: {error}") from error


def is_adapter(folder: Path) -> bool:
    """Return whether ``folder`` holds an adapter of peft."""
    return (folder / ADAPTER_CONFIG).is_file()


def bundled_name(folder: str) -> str | None:
    """Return the name of the bundled model that a folder of any installation of pz holds.

    The folder need not exist any more: the weights behind such a name never change.
    """
    found = _BUNDLED_FOLDER.search(folder)
    return found[1].replace("_", "-") if found else None


def merges_on_load(folder: Path) -> bool:
    """Return whether ``folder`` holds an adapter that is loaded as merged weights.

    Raises:
        DataError: a later release wrote it.
    """
    if not (is_adapter(folder) and (folder / MERGE_FILE).is_file()):
        return False
    check_format(read_config(folder / MERGE_FILE).get(FORMAT_KEY), folder)
    return True


def holds_model(folder: Path) -> bool:
    """Return whether ``folder`` has the configuration of a transformers model or of an adapter."""
    try:
        return is_adapter(folder) or "model_type" in read_config(folder / "config.json")
    except WrongModelError:
        return False


def has_config(folder: Path) -> bool:
    """Return whether ``folder`` has a ``config.json``, or an adapter's."""
    return (folder / "config.json").is_file() or is_adapter(folder)


def has_tokenizer(folder: Path) -> bool:
    """Return whether ``folder`` holds a tokenizer's vocabulary."""
    return any(any(folder.glob(pattern)) for pattern in _VOCABULARIES)


def has_weights(folder: Path) -> bool:
    """Return whether ``folder`` holds weights, and every shard that their index lists."""
    indexes = list(folder.glob("*.index.json"))
    if not indexes:
        return any(any(folder.glob(name)) for name in ("*.safetensors", "*model*.bin"))
    shards = (set(read_config(index).get("weight_map", {}).values()) for index in indexes)
    return any(all((folder / name).is_file() for name in names) for names in shards)


def list_weight_files(folder: Path) -> list[Path]:
    """Return the files in ``folder`` from which transformers reads a whole model's weights."""
    for name in ("model.safetensors", "pytorch_model.bin"):
        if (folder / name).is_file():
            return [folder / name]
        if (index := folder / f"{name}.index.json").is_file():
            shards = sorted(set(read_config(index).get("weight_map", {}).values()))
            return [folder / shard for shard in shards if (folder / shard).is_file()]
    return []


def is_run(folder: Path) -> bool:
    """Return whether ``folder`` is that of a training run, or of one of its checkpoints."""
    parts = ("policy", "checkpoints", "experience.db")
    return not holds_model(folder) and any((folder / name).exists() for name in parts)


def find_policy(run: Path) -> Path:
    """Return the folder of the language model that a run, or its checkpoint, has trained.

    Raises:
        WrongModelError: the run is not finished, or has trained no language model.
    """
    for name in _POLICIES:
        if holds_model(run / name):
            _warn_of_later_checkpoint(run)
            return run / name
    if (run / "policy").is_dir():
        raise WrongModelError(
            f"The run {run} has trained no language model, so it cannot be named as a model"
        )
    steps = sorted(step.parent for step in run.glob("checkpoints/step_*[0-9]/policy"))
    newest = f", or name its newest checkpoint: {steps[-1]}" if steps else ""
    raise WrongModelError(
        f"The run {run} is not finished: it has no policy/. Finish it (pz-agents train --out "
        f"{shlex.quote(str(run))}){newest}"
    )


def _warn_of_later_checkpoint(run: Path) -> None:
    """Warn if a finished run was continued and then stopped, so that its policy is not the last."""
    manifest = run / "policy" / "manifest.json"
    with contextlib.suppress(WrongModelError):
        step = read_config(manifest).get("step")  # format 2 has none
        names = (path.name.removeprefix("step_") for path in run.glob("checkpoints/step_*"))
        newest = max((int(name) for name in names if name.isdecimal()), default=0)
        if isinstance(step, int) and step < newest:
            warn_once(
                f"{run / 'policy'} holds step {step}; the run has gone on to step {newest} and is "
                f"not finished. Finish it: pz-agents train --out {shlex.quote(str(run))}"
            )


def folder_label(folder: str | PurePath) -> str:
    """Return what tables call the model in ``folder``; the folder need not exist.

    That is the folder's name. A run's policy has the name of the run, and a checkpoint's policy
    has its step as well: ``run-step_000010``.
    """
    parts = list(PurePath(folder).relative_to(PurePath(folder).anchor).parts)
    if parts[-2:] == ["policy", "language"]:
        parts.pop()
    if len(parts) > 1 and parts[-1] == "policy":
        parts.pop()
    if len(parts) > 2 and parts[-2] == "checkpoints":
        return f"{parts[-3]}-{parts[-1]}"
    return parts[-1] if parts else ""
