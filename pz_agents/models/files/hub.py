"""Models of the Hugging Face hub, downloaded into its cache when they are first needed.

A model's configuration and tokenizer come first, and fix its revision. Its weights come later, from
that revision, so a model has one identity before and after they arrive. A whole copy in the cache
is used without a request, and is never updated. Code and weights of other formats are left out.
The hub's client does the transfer, and locks each file against other processes.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from pz_agents.errors import WrongModelError
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    has_config,
    has_tokenizer,
    has_weights,
    is_adapter,
    read_config,
)
from pz_envs import datasets

HUB_ID = re.compile(r"[A-Za-z0-9][\w.-]*/[A-Za-z0-9][\w.-]*")

_CONFIGS = ("config.json", ADAPTER_CONFIG)
_TEMPLATES = "additional_chat_templates"
_SMALL_FILES = (
    *("*config.json", "tokenizer*.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.*", "merges.txt", "bpe.codes", "*.model", "*.tiktoken", "tekken.json"),
    *("chat_template.*", f"{_TEMPLATES}/*.jinja", "pz_*.json", "trained_tasks.json"),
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

_logger = logging.getLogger(__name__)


class HubModel(NamedTuple):
    """A model's id on the hub, and a commit. None: the one in the cache, or else the newest."""

    name: str
    revision: str | None = None


_failures: dict[HubModel, tuple[float, str]] = {}
"""When and why a download failed. A plan asks for one configuration hundreds of times."""


def is_offline() -> bool:
    """Return whether ``PZ_OFFLINE`` or ``HF_HUB_OFFLINE`` forbids downloads."""
    from huggingface_hub import constants

    return datasets.is_offline() or bool(constants.HF_HUB_OFFLINE)


def cached_revision(name: str) -> str:
    """Return the commit of a model's copy in the cache; empty without a copy."""
    reference = _repository_folder(name) / "refs" / "main"
    return reference.read_text("ascii").strip() if reference.is_file() else ""


def parse_snapshot(folder: Path) -> HubModel | None:
    """Return the model of a folder in any machine's hub cache; the folder need not exist."""
    match = _SNAPSHOT.search(str(folder))
    return HubModel(f"{match[1]}/{match[2]}", match[3]) if match else None


def hub_folder(model: HubModel, *, weights: bool = True, download: bool = True) -> Path:
    """Return a model's folder in the cache, with or without its ``weights``.

    Raises:
        WrongModelError: files are missing, and cannot or may not be downloaded.
    """
    folder = _snapshot_folder(model)
    lack = _describe_lack(model.name, folder, weights)
    if download and not is_offline():
        if lack:
            folder = download_model(model, weights=weights)
            lack = _describe_lack(model.name, folder, weights)
        elif not (has_tokenizer(folder) or is_adapter(folder)):
            with contextlib.suppress(WrongModelError):  # a critic needs none
                download_model(model, weights=False)
    if lack:
        revision = f" --revision {model.revision}" if model.revision else ""
        raise WrongModelError(f"{lack} Get it: hf download {model.name}{revision}")
    if not has_weights(folder):
        _refuse_remote_code(model.name, folder)
    return folder


def _repository_folder(name: str) -> Path:
    from huggingface_hub import constants

    return Path(constants.HF_HUB_CACHE) / f"models--{name.replace('/', '--')}"


def _snapshot_folder(model: HubModel) -> Path:
    revision = model.revision or cached_revision(model.name) or "main"
    return _repository_folder(model.name) / "snapshots" / revision


def _describe_lack(name: str, folder: Path, weights: bool) -> str:
    """Describe the part of a model that the cache lacks; empty if it is whole."""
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
        reason = _explain_failure(model.name, error)
        _failures[model] = time.monotonic() + _RETRY_SECONDS, reason
        raise WrongModelError(reason) from error
    return _snapshot_folder(model)


def _download(model: HubModel, weights: bool) -> None:
    from huggingface_hub import HfApi, hf_hub_download

    name, pinned = model.name, model.revision or cached_revision(model.name) or None
    revision = str(HfApi().model_info(name, revision=pinned, timeout=_TIMEOUT_SECONDS).sha)
    sizes = _list_files(name, revision)
    config = next((file for file in reversed(_CONFIGS) if file in sizes), None)
    entry = next((file for file in _WEIGHT_FILES if file in sizes), None)
    if config is None or entry is None:
        has_gguf = any(file.endswith(".gguf") for file in sizes)
        advice = f" Name one of its .gguf files, after: hf download {name} FILE" if has_gguf else ""
        lacking = "weights" if config else "config.json"
        raise WrongModelError(f"{name} on the hub has no {lacking} for transformers.{advice}")

    is_sharded = entry.endswith(".index.json")
    small = {file for file in sizes if any(fnmatchcase(file, glob) for glob in _SMALL_FILES)}
    if is_sharded:
        small.add(entry)
    folder = _snapshot_folder(HubModel(name, revision))
    with _progress_bars(shown=False):
        for file in sorted(small - set(_CONFIGS)):
            hf_hub_download(name, file, revision=revision)
        # Last, since it marks the others as whole. Without a revision it also sets the cache's.
        hf_hub_download(name, config, revision=pinned)
    if weights and not has_weights(folder):
        _refuse_remote_code(name, folder)
        shards = read_config(folder / entry)["weight_map"].values() if is_sharded else [entry]
        absent = {file: sizes.get(file, 0) for file in shards if not (folder / file).is_file()}
        _download_weights(name, folder, absent)


def _list_files(name: str, revision: str) -> dict[str, int]:
    """Return the bytes of each file in a model's top folder, and of its further templates."""
    from huggingface_hub import HfApi
    from huggingface_hub.hf_api import RepoFile

    return {
        entry.path: entry.size
        for entry in HfApi().list_repo_tree(name, revision=revision, recursive=True)
        if isinstance(entry, RepoFile) and os.path.dirname(entry.path) in ("", _TEMPLATES)
    }


def _download_weights(name: str, snapshot: Path, sizes: Mapping[str, int]) -> None:
    from huggingface_hub import hf_hub_download

    cache = _repository_folder(name).parent
    total, free = sum(sizes.values()), shutil.disk_usage(cache).free
    if total > free:
        raise WrongModelError(
            f"{name} needs {total / 1e6:,.0f} MB, and {cache} has {free / 1e6:,.0f} MB free. "
            "Make room, or name another folder in HF_HOME."
        )
    _logger.warning(
        "Downloading %s (%.0f MB) to %s. PZ_OFFLINE=1 turns downloads off", name, total / 1e6, cache
    )
    has_terminal = sys.stderr.isatty()
    with _progress_bars(shown=has_terminal):
        for number, file in enumerate(sorted(sizes), start=1):
            hf_hub_download(name, file, revision=snapshot.name)
            if not has_terminal and len(sizes) > 1:
                _logger.warning("Downloaded %d of %d files of %s", number, len(sizes), name)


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


def _explain_failure(name: str, error: Exception) -> str:
    from huggingface_hub import constants, errors

    if isinstance(error, WrongModelError):
        return str(error)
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
    cause = str(error).strip().partition("\n")[0][:200] or type(error).__name__
    return (
        f"No folder {name}, and its download from the Hugging Face hub failed ({cause}). "
        "Run the command again: finished files are kept. HF_ENDPOINT names a mirror."
    )
