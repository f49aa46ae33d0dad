"""Models of the Hugging Face hub, downloaded into its cache when they are first needed.

A model's configuration and tokenizer come first, and fix its revision. Its weights come later, from
that revision, so a model has one identity before and after they arrive. A copy that another
program has cached is completed once. After that it is used without a request, and never updated.
Code and weights of other formats are left out. The hub's client does the transfer, and locks each
file against other processes.
"""

import contextlib
import glob
import json
import logging
import os
import re
import shutil
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path

from pz_agents.errors import WrongModelError
from pz_agents.models.files.commits import HubModel, find_commit, repository_folder
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    VERL_ADAPTER,
    has_config,
    has_tokenizer,
    has_weights,
    is_adapter,
    read_config,
)
from pz_envs import datasets
from pz_envs.errors import PzError
from pz_envs.files import write_atomic

_CONFIGS = ("config.json", ADAPTER_CONFIG)
_TEMPLATES = "additional_chat_templates"
_SMALL_FILES = (
    *("*config.json", "tokenizer*.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.*", "merges.txt", "bpe.codes", "*.model", "*.tiktoken", "tekken.json"),
    *("chat_template.*", f"{_TEMPLATES}/*.jinja", "pz_*.json", "trained_tasks.json"),
    f"{VERL_ADAPTER}/adapter_model.*",
)
_WEIGHT_FILES = (
    *("adapter_model.safetensors", "adapter_model.bin"),
    *("model.safetensors", "model.safetensors.index.json"),
    *("pytorch_model.bin", "pytorch_model.bin.index.json"),
)
"""The first of these that a model has is loaded: its weights, or the index of their shards."""

_API_PROVIDERS = frozenset(
    {"openai", "anthropic", "azure", "bedrock", "deepseek", "gemini", "groq", "mistral", "ollama"}
    | {"openrouter", "together", "vertex", "x-ai", "xai"}
)
"""Other tools write an API's model as ``PROVIDER/NAME``."""

_SNAPSHOT = re.compile(r"[/\\]models--([\w.-]+?)--([\w.-]+)[/\\]snapshots[/\\]([0-9a-f]{40})$")
_TIMEOUT_SECONDS = 30.0
_RETRY_SECONDS = 120.0

# A copy that may be whole must not hold up a machine without a network for long, or often.
_CHECK_TIMEOUT_SECONDS = 5.0
_CHECK_RETRY_SECONDS = 3600.0

_logger = logging.getLogger(__name__)


_failures: dict[HubModel, tuple[float, str]] = {}
"""When and why a download failed. A plan asks for one configuration hundreds of times."""

_checked: set[Path] = set()
"""Copies that this process has compared with the hub, and for which it could write no note."""


def is_offline() -> bool:
    """Return whether ``PZ_OFFLINE`` or ``HF_HUB_OFFLINE`` forbids downloads."""
    from huggingface_hub import constants

    return datasets.is_offline() or bool(constants.HF_HUB_OFFLINE)


def parse_snapshot(folder: Path) -> HubModel | None:
    """Return the model of a folder in any machine's hub cache; the folder need not exist."""
    match = _SNAPSHOT.search(str(folder))
    return HubModel(f"{match[1]}/{match[2]}", match[3]) if match else None


def parse_own_snapshot(folder: Path) -> HubModel | None:
    """Return the model of a folder in the user's own hub cache, or of pz's links to it.

    Its id would not find a folder in another cache offline.
    """
    model = parse_snapshot(folder)
    if model is None:
        return None
    homes = (_snapshot_folder(model), datasets.cache_dir() / "models")
    return model if any(folder.resolve().is_relative_to(home.resolve()) for home in homes) else None


def hub_folder(model: HubModel, *, weights: bool = True, download: bool = True) -> Path:
    """Return a model's folder in the cache, with or without its ``weights``.

    Raises:
        WrongModelError: files are missing, and cannot or may not be downloaded.
    """
    folder = _snapshot_folder(model)
    if download and not is_offline():
        if has_config(folder) and _is_check_due(folder):
            _complete_copy(model, folder)
        if _describe_lack(model, folder, weights):
            folder = download_model(model, weights=weights)
        elif weights and not _has_loadable_weights(folder):
            with contextlib.suppress(WrongModelError):  # vLLM reads further formats
                download_model(model)
    if lack := _describe_lack(model, folder, weights):
        raise WrongModelError(f"{lack} Get it: {model.download_command}")
    if not has_weights(folder):
        _refuse_remote_code(model.name, folder)
    return folder


def _snapshot_folder(model: HubModel) -> Path:
    revision = find_commit(model) or model.revision or "main"
    return repository_folder(model.name) / "snapshots" / revision


def _has_loadable_weights(folder: Path) -> bool:
    return has_weights(folder) and any((folder / file).is_file() for file in _WEIGHT_FILES)


def _note_path(snapshot: Path) -> Path:
    """Return where pz notes the small files of a commit; null if the hub did not list them."""
    return datasets.cache_dir() / "hub" / f"{snapshot.parents[1].name}--{snapshot.name}.json"


def _write_note(snapshot: Path, files: list[str] | None) -> None:
    try:
        _note_path(snapshot).parent.mkdir(parents=True, exist_ok=True)
        write_atomic(_note_path(snapshot), json.dumps({"files": files}))
    except OSError, PzError:
        _checked.add(snapshot)


def _is_check_due(snapshot: Path) -> bool:
    """Return whether to ask the hub for small files that a copy may lack."""
    if snapshot in _checked:
        return False
    note = _note_path(snapshot)
    try:
        files = read_config(note).get("files")
    except WrongModelError:
        return True
    if files is None:
        is_usable = has_tokenizer(snapshot) or is_adapter(snapshot)
        wait = _CHECK_RETRY_SECONDS if is_usable else _RETRY_SECONDS
        return time.time() - note.stat().st_mtime > wait
    return not all((snapshot / file).is_file() for file in files)


def _complete_copy(model: HubModel, snapshot: Path) -> None:
    try:
        _download(model, weights=False, timeout=_CHECK_TIMEOUT_SECONDS)
    except Exception as error:  # as in download_model
        _write_note(snapshot, None)
        _logger.warning(
            "Using the cached files of %s without checking that they are complete (%s). "
            "PZ_OFFLINE=1 skips the check",
            *(model, _first_line(error)),
        )


def _describe_lack(model: HubModel, folder: Path, weights: bool) -> str:
    """Describe the part of a model that the cache lacks; empty if it is whole."""
    name = model.name
    if not folder.is_dir() and (revision := find_commit(model) or model.revision):
        return f"The Hugging Face cache lacks revision {revision} of {name}."
    if not folder.is_dir():
        return (
            f"No folder {name}, and no model of that name in the Hugging Face cache. "
            f"If an API serves it, write openai:{name.removeprefix('openai/')}@URL. "
            "Otherwise it must be downloaded."
        )
    if weights and not has_weights(folder):
        return f"The Hugging Face cache has files of {name}, but not all of its weights."
    if not has_config(folder):
        return f"The Hugging Face cache has files of {name}, but no config.json."
    return ""


def download_model(model: HubModel, *, weights: bool = True) -> Path:
    """Download the files that the cache lacks, even with ``PZ_OFFLINE``, and return their folder.

    Raises:
        WrongModelError: it failed. Only a call for ``weights`` then tries again at once.
    """
    retry_at, reason = _failures.get(model, (0.0, ""))
    if not weights and time.monotonic() < retry_at:
        raise WrongModelError(reason)
    try:
        _download(model, weights)
    except Exception as error:  # the hub's client passes on errors of several libraries
        reason = _explain_failure(model, error)
        _failures[model] = time.monotonic() + _RETRY_SECONDS, reason
        raise WrongModelError(reason) from error
    return _snapshot_folder(model)


def _download(model: HubModel, weights: bool, timeout: float = _TIMEOUT_SECONDS) -> None:
    from huggingface_hub import HfApi

    name, revision = model.name, find_commit(model) or model.revision
    commit = str(HfApi().model_info(name, revision=revision, timeout=timeout).sha)
    sizes = _list_files(name, commit)
    config = next((file for file in reversed(_CONFIGS) if file in sizes), None)
    entry = next((file for file in _WEIGHT_FILES if file in sizes), None)
    if config is None or entry is None:
        has_gguf = any(file.endswith(".gguf") for file in sizes)
        advice = f" Name one of its .gguf files, after: hf download {name} FILE" if has_gguf else ""
        lacking = "weights" if config else "config.json"
        raise WrongModelError(f"{name} on the hub has no {lacking} for transformers.{advice}")

    folder = _snapshot_folder(HubModel(name, commit))
    is_sharded = entry.endswith(".index.json")
    small = [
        file
        for file in sizes
        if file not in _CONFIGS and any(fnmatchcase(file, pattern) for pattern in _SMALL_FILES)
    ]
    index = [entry] if is_sharded and not _has_loadable_weights(folder) else []
    if absent := [file for file in (*small, *index) if not (folder / file).is_file()]:
        _fetch(name, commit, absent)
    _write_note(folder, small)
    if not (has_config(folder) and find_commit(model)):
        # Last, so that a cut download passes for no model. This also sets the cache's reference.
        _fetch(name, revision, [config])
    if weights and not _has_loadable_weights(folder):
        _refuse_remote_code(name, folder)
        shards = read_config(folder / entry)["weight_map"].values() if is_sharded else [entry]
        due = {file: sizes.get(file, 0) for file in shards if not (folder / file).is_file()}
        _download_weights(name, folder, due)


def _fetch(name: str, revision: str | None, files: Iterable[str], *, bars: bool = False) -> None:
    from huggingface_hub import snapshot_download

    with _progress_bars(shown=bars):
        snapshot_download(name, revision=revision, allow_patterns=list(map(glob.escape, files)))


def _list_files(name: str, revision: str) -> dict[str, int]:
    """Return the bytes of each file in a model's top folder, its templates and its adapter."""
    from huggingface_hub import HfApi
    from huggingface_hub.hf_api import RepoFile

    return {
        entry.path: entry.size
        for entry in HfApi().list_repo_tree(name, revision=revision, recursive=True)
        if isinstance(entry, RepoFile)
        and os.path.dirname(entry.path) in ("", _TEMPLATES, VERL_ADAPTER)
    }


def _download_weights(name: str, snapshot: Path, sizes: Mapping[str, int]) -> None:
    cache = repository_folder(name).parent
    total, free = sum(sizes.values()), shutil.disk_usage(cache).free
    if total > free:
        raise WrongModelError(
            f"{name} needs {total / 1e6:,.0f} MB, and {cache} has {free / 1e6:,.0f} MB free. "
            "Make room, or name another folder in HF_HOME."
        )
    _logger.warning(
        "Downloading %s (%.0f MB) to %s. PZ_OFFLINE=1 turns downloads off", name, total / 1e6, cache
    )
    _fetch(name, snapshot.name, sizes, bars=sys.stderr.isatty())


@contextlib.contextmanager
def _progress_bars(*, shown: bool) -> Iterator[None]:
    from huggingface_hub.utils.tqdm import (
        are_progress_bars_disabled,
        disable_progress_bars,
        enable_progress_bars,
    )

    with contextlib.ExitStack() as stack:
        if not (shown or are_progress_bars_disabled()):
            disable_progress_bars()
            stack.callback(enable_progress_bars)
        yield


def _refuse_remote_code(name: str, folder: Path) -> None:
    """Raise if transformers would need the model's own code, and so would offer to run it."""
    for file, key in (("config.json", "model_type"), ("tokenizer_config.json", "tokenizer_class")):
        config = read_config(folder / file) if (folder / file).is_file() else {}
        if not config.get("auto_map"):
            continue
        import transformers

        kind = str(config.get(key))
        if kind not in transformers.CONFIG_MAPPING and not hasattr(transformers, kind):
            raise WrongModelError(
                f"{name} needs code of its own (`{kind}`), and pz runs no code from the hub. "
                f"Serve it, for example with vLLM, and write openai:{name}@URL."
            )


def _explain_failure(model: HubModel, error: Exception) -> str:
    from huggingface_hub import constants, errors

    if isinstance(error, WrongModelError):
        return str(error)
    name = model.name
    if isinstance(error, errors.RevisionNotFoundError):
        revision = find_commit(model) or model.revision
        return f"{name} has no commit, branch or tag `{revision}` on the Hugging Face hub."
    if isinstance(error, errors.GatedRepoError):
        return (
            f"{name} is gated. Ask for access at {constants.ENDPOINT}/{name}, then log in with "
            "`hf auth login` or set HF_TOKEN."
        )
    owner, _, short_name = name.partition("/")
    if isinstance(error, errors.RepositoryNotFoundError | errors.HFValidationError):
        if owner in _API_PROVIDERS:
            return (
                f"{name} is not on the Hugging Face hub, and looks like an API's model. "
                f"Write openai:{short_name}@URL."
            )
        return (
            f"No folder {name}, and no such model on the Hugging Face hub. Check the spelling. "
            f"A private model needs `hf auth login`, and an API's is written openai:{name}@URL."
        )
    return (
        f"No folder {name}, and its download from the Hugging Face hub failed "
        f"({_first_line(error)}). Run the command again: finished files are kept. HF_ENDPOINT "
        "names a mirror, which may also need HF_HUB_DISABLE_XET=1."
    )


def _first_line(error: Exception) -> str:
    return str(error).strip().partition("\n")[0][:200] or type(error).__name__
