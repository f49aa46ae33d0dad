"""Language models behind one protocol: from a short text to a model, and what its weights are.

A spec is ``tiny``, ``smollm2``, a ``save_pretrained`` folder, a training run's folder, a ``.gguf``
file, ``ORGANISATION/NAME`` on the Hugging Face hub, ``openai:MODEL@URL``, ``vllm:`` or
``supervised:`` before one of these, or ``scripted:REPLY|REPLY``. Arguments of the chat template
follow a question mark: ``Qwen/Qwen3-8B?enable_thinking=false``.
Importing this package imports neither torch nor transformers; loading a model does.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, unquote_plus

from pz_agents.config import AnySettings, parse_settings
from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models._folders import (
    ADAPTER_CONFIG,
    FORMAT_FILE,
    find_policy,
    folder_label,
    has_weights,
    holds_model,
    is_adapter,
    is_run,
    read_config,
)
from pz_agents.models._template_arguments import separate_options, split_arguments
from pz_agents.models.protocol import Completion, GenerateRequest, LanguageModel, Message
from pz_envs._formats import FORMAT_VERSION
from pz_envs.catalog import load_object
from pz_envs.datasets import cache_dir, files_below, hash_file
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.imports import pause_gc

__all__ = [
    "Completion",
    "GenerateRequest",
    "LanguageModel",
    "Message",
    "load_model",
    "model_identity",
]


class Kind(NamedTuple):
    """Models that are named by a word and a colon before what they are made of.

    form: how one is written.
    about: what it is, in a few words.
    load: ``"package.module:name"`` of what makes one, given its whole name and ``device``.
    options: likewise the class of its options, where they follow a folder or a model's name. What
        that holds is then part of the model's identity; else its whole name is.
    """

    form: str
    about: str
    load: str
    options: str = ""


KINDS: Mapping[str, Kind] = {
    "vllm": Kind(
        "vllm:FOLDER",
        "the same weights in vLLM, where it is installed",
        "pz_agents.models.vllm:vllm_model",
        options="pz_agents.models.vllm:EngineSettings",
    ),
    "supervised": Kind(
        "supervised:MODEL",
        "any of these in a process of its own, restarted when it dies",
        "pz_agents.models.remote:supervised_model",
    ),
    "openai": Kind(
        "openai:NAME@URL",
        "a model behind an OpenAI-compatible server, e.g. vLLM; not trainable",
        "pz_agents.models.openai:openai_model",
    ),
    "scripted": Kind(
        "scripted:A|B",
        "says A, then B, and again; for tests",
        "pz_agents.models.scripted:scripted_model",
    ),
}
"""A model server is a file here, with a subclass of ``ChatModel``, and a row in this table."""

_ALLOWED = (
    "Allowed: `tiny`, `smollm2`, a folder that save_pretrained wrote, a run's folder, "
    "a .gguf file, `Organisation/Name` of the Hugging Face hub, "
    f"{', '.join(f'`{kind.form}`' for kind in KINDS.values())}"
)
NAMED = ("tiny", "smollm2")
"""Models that go by a name of their own."""

_TINY = "c6d536b8212b4ed3"
"""Identity of the weights in ``tiny_model``; other weights need another one."""

_HUB_ID = re.compile(r"[A-Za-z0-9][\w.-]*/[A-Za-z0-9][\w.-]*")
_BASE = "base_model_name_or_path"


@pause_gc()
def load_model(spec: str, *, device: str | None = None) -> LanguageModel:
    """Return the model that ``spec`` names.

    Args:
        spec: a name, a folder or a form that `pz-agents models` lists.
        device: a torch device for local weights; None takes CUDA when there is one.

    Raises:
        ModelError: there is no such model, or it cannot be loaded.
    """
    kind = KINDS.get(spec.partition(":")[0])
    if kind is not None:
        model: LanguageModel = load_object(kind.load)(spec, device=device)
        return model
    from pz_agents.models.transformers import TransformersModel

    folder, arguments = model_folder(spec), split_arguments(spec)[1]
    name = name_model(spec, folder)
    return TransformersModel(folder, device=device, name=name, template_arguments=arguments)


def name_model(spec: str, folder: Path) -> str:
    """Return what a table calls the local model ``spec``, whose weights are in ``folder``."""
    name = split_arguments(spec)[0]
    if name in NAMED or is_hub_id(name):
        return spec
    label = Path(name).stem if name.endswith(".gguf") else folder_label(folder.resolve())
    return label + spec.removeprefix(name)


def parse_name(spec: str, options: type[AnySettings]) -> tuple[str, AnySettings]:
    """Return what ``KIND:NAME?option=value&option=value`` names, and its options.

    Behind ``vllm:`` the name keeps the arguments that are for the chat template.

    Args:
        spec: a model's whole name.
        options: the class of its options.

    Raises:
        ModelError: there is no name, or an option that does not exist.
    """
    kind, _, rest = spec.partition(":")
    name, _, query = rest.partition("?")
    if not name:
        raise ModelError(f"`{spec}` names no model. Write {KINDS[kind].form}")
    if kind == "vllm":
        query, arguments = separate_options(query, options.model_fields)
        name += f"?{arguments}" if arguments else ""
    try:
        return name, parse_settings(options, dict(parse_qsl(query, keep_blank_values=True)), spec)
    except ConfigError as error:
        raise ModelError(str(error)) from error


def model_identity(spec: str) -> str:
    """Return a hash of what decides the model's answers, without loading it.

    That of ``tiny`` is fixed. A folder is all that it holds but texts for people (``.md``), an
    adapter also the weights it belongs to, a model of the hub its name and revision. What a server
    holds cannot be seen from here: ``openai:`` is the model's name, the URL and the tokenizer.

    Raises:
        ModelError: the folder does not exist.
    """
    kind = spec.partition(":")[0]
    if spec == "tiny":
        return _TINY
    if kind == "openai":
        from pz_agents.models.openai import parse_spec

        name, url, settings = parse_spec(spec)
        tokenizer = (settings.tokenizer or Path()).expanduser()
        read = settings.tokenizer is not None and tokenizer.is_dir()
        return _hash(kind, name, url, _folder_hash(tokenizer) if read else "")
    if kind == "supervised":
        return model_identity(spec.partition(":")[2])
    if kind in KINDS:
        options = KINDS[kind].options
        if not options:
            return _hash(spec)
        return _hash(kind, model_identity(parse_name(spec, load_object(options))[0]))
    name, arguments = split_arguments(spec)
    if arguments:
        return _hash(model_identity(name), json.dumps(arguments, sort_keys=True))
    if is_hub_id(name):
        return _hash("hub", name, _revision(name))
    folder = Path(name).expanduser()
    if is_run(folder) and not holds_model(folder / "policy"):
        return _folder_hash(folder)  # an agent may read more of it than a language model
    return _folder_hash(model_folder(spec))


def _folder_hash(folder: Path) -> str:
    """Return the hash of a model's files, and of those that an adapter in it is for."""
    parts = [
        f"{name}={hash_file(path)}"
        for name, path in files_below(folder)
        if path.suffix != ".md" and name not in (ADAPTER_CONFIG, FORMAT_FILE)
    ]
    if is_adapter(folder):
        config = read_config(folder / ADAPTER_CONFIG)
        base = config.pop(_BASE, None)
        parts += [json.dumps(config, sort_keys=True), model_identity(str(base)) if base else ""]
    return _hash("folder", *parts)


def _revision(hub_id: str) -> str:
    """Return the commit that the hub's copy in the local cache is of; empty without a copy."""
    from huggingface_hub.constants import HF_HUB_CACHE

    reference = Path(HF_HUB_CACHE) / f"models--{hub_id.replace('/', '--')}" / "refs" / "main"
    return reference.read_text("ascii").strip() if reference.is_file() else ""


def change_folder(spec: str, change: Callable[[str], str]) -> str:
    """Return ``spec`` with ``change`` applied to the folder that it names, if it names one."""
    kind, _, rest = spec.partition(":")
    if kind == "supervised":
        return f"{kind}:{change_folder(rest, change)}"
    if kind in KINDS and KINDS[kind].options:
        name, mark, options = rest.partition("?")
        return f"{kind}:{change_folder(name, change)}{mark}{options}"
    if kind == "openai":
        return re.sub(
            r"(?<=[?&]tokenizer=)[^&]+",
            lambda found: quote(change(unquote_plus(found[0]))),
            spec,
        )
    name = spec if kind in KINDS else split_arguments(spec)[0]
    if name in NAMED or kind in KINDS or is_hub_id(name):
        return spec
    return change(name) + spec.removeprefix(name)


def is_hub_id(spec: str) -> bool:
    """Return whether ``spec`` names a model of the Hugging Face hub: of its form and no folder."""
    name = spec.partition("?")[0]
    is_file = name.endswith(".gguf")
    return _HUB_ID.fullmatch(name) is not None and not is_file and not Path(name).is_dir()


def untrainable(name: str) -> str:
    """Return what to tell whoever would train a model whose weights another process has."""
    return (
        f"`{name}` cannot be trained here: its weights are not in this process. Use `tiny` or a "
        "folder with a transformers model"
        + (", and set `engines`: they sample with vLLM" if name.startswith("vllm:") else "")
    )


def tiny_folder() -> Path:
    """Return the folder of the model ``tiny``; ``benchmarks/tiny_warmup.py`` made it."""
    return Path(__file__).with_name("tiny_model")


def model_folder(spec: str, *, weights: bool = True) -> Path:
    """Return where the weights lie: the folder itself, a run's policy, or the hub's local copy.

    Nothing is downloaded: a study of 7B models should not begin with a surprise.

    Args:
        spec: a local model, with or without template arguments.
        weights: False accepts a copy from the hub whose weights are not downloaded.

    Raises:
        ModelError: there is no such folder, or the model was never downloaded; the message has
            the command that does it.
    """
    spec = split_arguments(spec)[0]
    if spec == "tiny":
        return tiny_folder()
    if spec == "smollm2" or spec.endswith(".gguf"):
        from pz_agents.models import gguf

        file = Path(spec).expanduser()
        return gguf.smollm2_folder() if spec == "smollm2" else gguf.convert_gguf(file)
    if is_hub_id(spec):
        from huggingface_hub import snapshot_download
        from huggingface_hub.errors import LocalEntryNotFoundError

        try:
            folder = Path(snapshot_download(spec, local_files_only=True))
        except LocalEntryNotFoundError:
            raise WrongModelError(
                f"No folder {spec}, and no model of that name in the Hugging Face cache. "
                f"Get it: hf download {spec}"
            ) from None
        if weights and not has_weights(folder):
            raise WrongModelError(
                f"The Hugging Face cache has files of {spec}, but not all of its weights. "
                f"Get it: hf download {spec}"
            )
        return folder
    folder = Path(spec).expanduser()
    if is_run(folder):
        return find_policy(folder)
    if not any((folder / name).is_file() for name in ("config.json", "adapter_config.json")):
        raise WrongModelError(
            f"No model `{spec}`.{did_you_mean(spec, NAMED)} {_ALLOWED}"
            + (f"; {folder} holds no config.json" if folder.is_dir() else "")
        )
    return folder


def merge_adapter(folder: Path, parent: Path | None = None) -> Path:
    """Return a folder with the whole weights of the model in ``folder``, to train on from.

    An adapter is added to its base once, into a folder in ``parent`` (None: beside the adapter).
    Any other folder is returned.
    """
    if not is_adapter(folder):
        return folder
    from pz_agents.models._merging import needs_only_weights, write_merged

    # Earlier formats merged all other adapters wrongly, so their folders are not used again.
    version = "" if needs_only_weights(folder) else f".v{FORMAT_VERSION}"
    merged = (parent or folder.parent) / f"merged-{_folder_hash(folder)}{version}"
    if not merged.is_dir():
        write_merged(folder, merged)
    return merged


def starting_model(spec: str) -> str:
    """Return what a training run loads for ``spec``: of an adapter, the merged weights."""
    if spec.partition(":")[0] in KINDS:
        return spec
    name = split_arguments(spec)[0]
    folder = model_folder(name)
    if not is_adapter(folder):
        return spec
    is_ours = not is_hub_id(name) and os.access(folder.resolve().parent, os.W_OK)
    parent = None if is_ours else cache_dir() / "models"
    return f"{merge_adapter(folder.resolve(), parent)}{spec.removeprefix(name)}"


def _hash(*parts: str) -> str:
    return hashlib.sha256("\x1f".join(parts).encode()).hexdigest()[:16]
