"""Reads and writes which model an adapter belongs to, in peft's own fields.

A commit fixes the weights of a hub model. A path does not, so an adapter that pz saves on a folder
also has the hash of that folder's weights and configuration, in ``pz_base.json``.
"""

import hashlib
import json
from collections.abc import Callable
from pathlib import Path

from pz_agents.errors import WrongModelError
from pz_agents.models.files.commits import HUB_SPEC, HubModel, read_commits, write_commits
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    bundled_name,
    is_adapter,
    is_run,
    list_weight_files,
    read_config,
)
from pz_agents.models.files.hub import hub_folder, parse_own_snapshot
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.datasets import hash_file

BASE_KEY = "base_model_name_or_path"

BASE_MODEL = "base-model"
"""The folder in a run with its own copy of the model that it began with."""

BASE_FILE = "pz_base.json"
"""The file in an adapter's folder with the hash of its base."""

_UNHASHED_KEYS = ("transformers_version", "_name_or_path", "use_cache")


def read_base(adapter: Path, *, download: bool = True) -> str:
    """Return the spec of an adapter's base model; empty if it names none.

    Without ``download`` a revision is sought in the cache alone, and left out if it is not there.

    Raises:
        WrongModelError: the revision that the adapter names cannot be found.
    """
    config = read_config(adapter / ADAPTER_CONFIG)
    base, revision = str(config.get(BASE_KEY) or ""), str(config.get("revision") or "main")
    if Path(base).name == BASE_MODEL and Path(base).is_absolute():  # its run may have moved
        copies = (run / BASE_MODEL for run in adapter.resolve().parents if is_run(run))
        # A run that trains an adapter on has that adapter there, and not its base.
        return str(next((copy for copy in copies if copy.is_dir() and not is_adapter(copy)), base))
    model = HubModel(base, revision)
    if revision == "main" or not HUB_SPEC.fullmatch(str(model)) or Path(base).is_dir():
        return base
    if revision not in read_commits(adapter).values():
        try:
            hub_folder(model, weights=False, download=download)
        except WrongModelError as error:
            if download:
                raise WrongModelError(
                    f"The adapter in {adapter} was trained on {model}, which is not found. To use "
                    f"it with other weights, change `revision` in its {ADAPTER_CONFIG}. {error}"
                ) from error
            return base
    return str(model)


def make_portable(
    adapter: Path, task_type: str = "CAUSAL_LM", hash_base: Callable[[Path], str] | None = None
) -> None:
    """Give a saved adapter peft's task type, and record its base by commit or by content.

    ``hash_base`` takes the place of ``hash_model``.
    """
    config = read_config(adapter / ADAPTER_CONFIG)
    config["task_type"] = config.get("task_type") or task_type
    base = Path(config.get(BASE_KEY) or "")
    if model := parse_own_snapshot(base):
        config |= {BASE_KEY: model.name, "revision": model.revision}
        write_commits(adapter, {model.name: str(model.revision)})
    elif base.is_absolute() and not bundled_name(str(base)):
        record = {FORMAT_KEY: FORMAT_VERSION, "sha256": (hash_base or hash_model)(base)}
        (adapter / BASE_FILE).write_text(json.dumps(record, indent=1) + "\n", "utf-8")
    (adapter / ADAPTER_CONFIG).write_text(json.dumps(config, indent=2, sort_keys=True), "utf-8")


def hash_model(folder: Path) -> str:
    """Return the hash of a whole model's weights and configuration; other files do not count."""
    file = folder / "config.json"
    config = read_config(file) if file.is_file() else {}
    kept = {key: value for key, value in config.items() if key not in _UNHASHED_KEYS}
    parts = [json.dumps(kept, sort_keys=True), *map(hash_file, list_weight_files(folder))]
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()


def check_base(adapter: Path, base: Path) -> None:
    """Check that ``base`` holds the model that an adapter was trained on, if it has recorded one.

    Raises:
        WrongModelError: it holds another.
        DataError: a later release wrote the record.
    """
    path = adapter / BASE_FILE
    if not path.is_file():
        return
    record = read_config(path)
    check_format(record.get(FORMAT_KEY), path)
    if record.get("sha256") != hash_model(base):
        raise WrongModelError(
            f"The adapter in {adapter} was trained on other weights, or another config.json, than "
            f"{base} has now. Put that model back, or name a copy of it as `{BASE_KEY}` in "
            f"{ADAPTER_CONFIG}. To use the adapter with the present one, delete {path}"
        )
