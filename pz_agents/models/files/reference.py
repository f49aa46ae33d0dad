"""A model's folder that refers to a revision on the hub, in place of a copy of its weights.

It has the model's configuration and tokenizer, and ``pz_weights.json``. Backends need the weights
beside those files, so they get a folder in pz's cache that links to the hub's cache.
"""

import hashlib
import json
import os
import shutil
import tempfile
from pathlib import Path

from pz_agents.errors import WrongModelError
from pz_agents.models.files.commits import COMMIT, HUB_ID, HubModel
from pz_agents.models.files.folders import read_config
from pz_agents.models.files.hub import hub_folder
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.datasets import cache_dir, hash_content

REFERENCE_FILE = "pz_weights.json"


def write_reference(folder: Path, model: HubModel) -> None:
    """Note in ``folder`` that its weights are those of ``model``."""
    record = {FORMAT_KEY: FORMAT_VERSION, "model": model.name, "revision": model.revision}
    (folder / REFERENCE_FILE).write_text(json.dumps(record, indent=1) + "\n", "utf-8")


def read_reference(folder: Path) -> HubModel | None:
    """Return the model that ``folder`` refers to, if it refers to one.

    Raises:
        WrongModelError: the reference is damaged.
        DataError: a later release wrote it.
    """
    path = folder / REFERENCE_FILE
    if not path.is_file():
        return None
    record = read_config(path)
    check_format(record.get(FORMAT_KEY), path)
    name, revision = str(record.get("model")), str(record.get("revision"))
    if not (HUB_ID.fullmatch(name) and COMMIT.fullmatch(revision)):
        raise WrongModelError(f"{path} needs a `model` of the hub, and a commit as `revision`")
    return HubModel(name, revision)


def link_weights(folder: Path, model: HubModel) -> Path:
    """Return a folder with the files of ``folder`` and the weights of ``model``.

    Raises:
        WrongModelError: the weights are not in the cache, and cannot be downloaded.
    """
    try:
        snapshot = hub_folder(model).absolute()
    except WrongModelError as error:
        raise WrongModelError(f"{folder} refers to the weights of {model.name}. {error}") from error
    digest = hashlib.sha256(f"{snapshot} {hash_content(folder)}".encode()).hexdigest()
    # The end of this path tells an adapter which revision it belongs to.
    linked = cache_dir().joinpath("models", f"linked-{digest[:16]}", *snapshot.parts[-3:])
    if linked.is_dir():
        return linked
    linked.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=linked.parent) as scratch:
        unfinished = Path(scratch, "model")
        shutil.copytree(folder, unfinished, ignore=shutil.ignore_patterns(REFERENCE_FILE))
        unfinished.chmod(0o755)  # the run may be read-only
        for file in snapshot.iterdir():
            is_weights = file.name.endswith((".safetensors", ".bin", ".index.json"))
            if is_weights and not (unfinished / file.name).exists():
                (unfinished / file.name).symlink_to(file)
        try:
            os.replace(unfinished, linked)
        except OSError:
            if not linked.is_dir():  # else another process was quicker
                raise
    return linked
