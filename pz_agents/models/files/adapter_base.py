"""Reads and writes which model an adapter belongs to, in peft's own fields."""

import json
from pathlib import Path

from pz_agents.errors import WrongModelError
from pz_agents.models.files.commits import HUB_SPEC, HubModel, read_commits, write_commits
from pz_agents.models.files.folders import ADAPTER_CONFIG, is_adapter, is_run, read_config
from pz_agents.models.files.hub import hub_folder, parse_own_snapshot

BASE_KEY = "base_model_name_or_path"

BASE_MODEL = "base-model"
"""The folder in a run with the model of another run that it began with."""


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


def make_portable(adapter: Path, task_type: str = "CAUSAL_LM") -> None:
    """Give a saved adapter peft's task type, and a hub model's id and commit for its path."""
    config = read_config(adapter / ADAPTER_CONFIG)
    config["task_type"] = config.get("task_type") or task_type
    if model := parse_own_snapshot(Path(config.get(BASE_KEY) or "")):
        config |= {BASE_KEY: model.name, "revision": model.revision}
        write_commits(adapter, {model.name: str(model.revision)})
    (adapter / ADAPTER_CONFIG).write_text(json.dumps(config, indent=2, sort_keys=True), "utf-8")
