"""Language models behind one protocol: from a short text to a model, and what its weights are.

A spec is ``tiny``, ``mini`` or another name of ``NAMED``, a ``save_pretrained`` folder, a training
run's folder, a ``.gguf`` file, ``recipe:NAME``, ``ORG/NAME[@REVISION]`` on the Hugging Face hub,
``openai:MODEL[@URL]``, ``vllm:`` or ``supervised:`` before one of these, or ``scripted:A|B``.
Arguments of the chat template follow a question mark: ``Qwen/Qwen3-8B?enable_thinking=false``.
So does ``load_in_4bit=true``, which quantizes the weights while they are loaded.
Importing this package imports neither torch nor transformers; loading a model does.
"""

import contextlib
import hashlib
import json
import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from urllib.parse import quote, unquote_plus

from pz_agents.config.keys import choose_key
from pz_agents.errors import ModelError
from pz_agents.models._recipes import PREFIX as _RECIPE
from pz_agents.models._recipes import find_recipe_model as find_recipe_model
from pz_agents.models._specs import KINDS as KINDS
from pz_agents.models._specs import NAMED as NAMED
from pz_agents.models._specs import find_folder
from pz_agents.models._specs import is_hub_id as is_hub_id
from pz_agents.models._specs import is_named as is_named
from pz_agents.models._specs import model_folder as model_folder
from pz_agents.models._specs import parse_name as parse_name
from pz_agents.models._specs import tiny_folder as tiny_folder
from pz_agents.models.chat.template_arguments import (
    TEMPLATE_ARGUMENT,
    read_template,
    split_arguments,
)
from pz_agents.models.files.adapter_base import BASE_KEY, read_base
from pz_agents.models.files.commits import HubModel, find_commit, strip_backend
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    FORMAT_FILE,
    folder_label,
    holds_model,
    is_adapter,
    is_run,
    merges_on_load,
    read_config,
)
from pz_agents.models.files.four_bit import asks_for_4bit, has_4bit_mark, is_4bit_config
from pz_agents.models.files.hub import (
    hub_folder,
    is_offline,
    parse_own_snapshot,
    parse_snapshot,
)
from pz_agents.models.files.reference import read_reference
from pz_agents.models.metering import attach_inherited_meter
from pz_agents.models.protocol import Completion, GenerateRequest, LanguageModel, Message
from pz_agents.models.transport import choose_transport
from pz_envs.catalog import load_object
from pz_envs.datasets import cache_dir, files_below, hash_file
from pz_envs.imports import pause_gc

__all__ = [
    "Completion",
    "GenerateRequest",
    "LanguageModel",
    "Message",
    "load_model",
    "model_identity",
]


_TINY = "c6d536b8212b4ed3"
"""Identity of the weights in ``tiny_model``; other weights need another one."""


MEMORY_FOLDER = "agent_memory"
"""The folder in a policy that has the memory of its run's agent, under the name of its class."""


@pause_gc()
def load_model(spec: str, *, device: str | None = None) -> LanguageModel:
    """Return the model that ``spec`` names. One of the hub is downloaded if it is not here.

    Args:
        spec: a name, a folder or a form that `pz-agents models` lists.
        device: a torch device for local weights; None takes CUDA when there is one, unless
            the model has fewer than 5 M parameters.

    Raises:
        ModelError: there is no such model, or it cannot be loaded.
    """
    kind = KINDS.get(spec.partition(":")[0])
    if kind is not None:
        model: LanguageModel = load_object(kind.load)(spec, device=device)
        attach_inherited_meter(model, spec)
        return _note_memory(model, spec)
    from pz_agents.models.transformers import TransformersModel

    folder, arguments = model_folder(spec), split_arguments(spec)[1]
    name = name_model(spec)
    if merges_on_load(folder):
        folder = merge_adapter(folder.resolve())
    model = TransformersModel(
        folder,
        device=device,
        name=name,
        template_arguments=arguments,
        load_in_4bit=asks_for_4bit(arguments),
    )
    return _note_memory(model, spec)


def open_model(spec: str, *, device: str | None = None) -> LanguageModel:
    """Do what ``load_model`` does, for a spec that may come from a stored file.

    Raises:
        WrongModelError: it would send a key to a server that the user has not named.
    """
    return load_model(choose_key(choose_transport(spec)), device=device)


def _note_memory(model: LanguageModel, spec: str) -> LanguageModel:
    """Return ``model``, with the attribute ``memory_folder`` if an agent's memory lies with it."""
    name = strip_backend(spec)
    if name and os.path.isdir(os.path.expanduser(name)):
        with contextlib.suppress(ModelError):  # a user's kind of model may read other folders
            if (folder := find_folder(name, weights=False) / MEMORY_FOLDER).is_dir():
                vars(model)["memory_folder"] = folder.resolve()
    return model


def fetch_model(spec: str, *, weights: bool = True) -> None:
    """Download what the model ``spec`` needs from the hub, if anything; nothing is loaded.

    Without ``weights`` only its small files come, which fix its identity. Where pz is offline,
    missing weights are an error all the same, since they cannot come later.

    Raises:
        ModelError: files of the hub are missing, and cannot or may not be downloaded.
    """
    kind, _, rest = spec.partition(":")
    if kind in ("supervised", "vllm"):
        return fetch_model(rest, weights=weights)
    name = spec.partition("?")[0]
    if kind in KINDS or name.startswith(_RECIPE) or name.endswith(".gguf"):
        return None
    if name == "smollm2" or is_hub_id(name) or parse_snapshot(Path(name)):
        folder = find_folder(name, weights=weights or is_offline())
    else:
        try:
            folder = find_folder(name)
        except ModelError:  # loading reports it, and an agent may read it as something else
            return None
    if reference := read_reference(folder):
        hub_folder(reference, weights=weights or is_offline())
    elif is_adapter(folder) and (base := read_base(folder)):
        try:
            fetch_model(base, weights=weights)
        except ModelError as error:
            raise type(error)(f"The adapter {name} belongs to `{base}`. {error}") from error
    return None


def list_commits(specs: Iterable[str]) -> dict[str, str]:
    """Return the commit of each fetched hub model among ``specs`` and their adapters' bases."""
    commits = {}
    for spec in specs:
        name = strip_backend(spec)
        if is_hub_id(name) and (commit := find_commit(HubModel.parse(name))):
            commits[name] = commit
        if is_hub_id(name) or os.path.isdir(os.path.expanduser(name)):
            with contextlib.suppress(ModelError):  # loading reports it
                folder = find_folder(name, weights=False, download=False)
                if is_adapter(folder) and (base := read_base(folder, download=False)):
                    commits |= list_commits([base])
    return commits


def check_model(spec: str) -> Path:
    """Return the folder of a local model whose weights are here, or can still be downloaded.

    Raises:
        ModelError: there is no such model.
    """
    fetch_model(spec, weights=False)
    return model_folder(spec, weights=False)


def find_hub_weights(spec: str) -> HubModel | None:
    """Return the revision on the hub that has all weights of the local model ``spec``, if any."""
    folder = model_folder(spec, weights=False)
    if is_adapter(folder) or asks_for_4bit(split_arguments(spec)[1]):
        return None
    return read_reference(folder) or parse_own_snapshot(folder)


def read_own_template(spec: str) -> str:
    """Return the attribute ``template`` of the model ``spec``, without loading or downloading it.

    A model whose files are not here is taken for a chat model.
    """
    name = strip_backend(spec)
    if name == "smollm2" or name.startswith(_RECIPE):
        return "brief"
    if name.startswith("scripted:"):
        return "compact"
    if name.startswith("openai:") or name.endswith(".gguf"):
        return "chat"
    with contextlib.suppress(ModelError, OSError):
        folder = find_folder(name, weights=False, download=False)
        if not is_adapter(folder):
            return str(read_config(folder / "config.json").get("pz_template", "chat"))
        if base := read_base(folder, download=False):
            return read_own_template(base)
    return "chat"


def loads_in_4bit(spec: str) -> bool:
    """Return whether ``spec`` is a local model with 4-bit weights; none are loaded or downloaded.

    Raises:
        ModelError: the argument ``load_in_4bit`` is neither true nor false.
    """
    if not spec or spec.partition(":")[0] in KINDS:
        return False
    name, arguments = split_arguments(spec)
    if asks_for_4bit(arguments):
        return True
    if is_named(name) or name.startswith(_RECIPE) or name.endswith(".gguf"):
        return False
    with contextlib.suppress(ModelError):  # loading reports it
        folder = find_folder(name, weights=False)
        if is_adapter(folder):
            return has_4bit_mark(folder) or loads_in_4bit(read_base(folder))
        return is_4bit_config(read_config(folder / "config.json"))
    return False


def name_model(spec: str) -> str:
    """Return the label in tables of the local model ``spec``."""
    name = split_arguments(spec)[0]
    if is_named(name) or is_hub_id(name) or name.startswith(_RECIPE):
        return change_folder(spec, folder_label)
    if name.endswith(".gguf"):
        label = Path(name).stem
    else:
        label = folder_label(model_folder(name, weights=False).resolve())
    return label + spec.removeprefix(name)


def model_identity(spec: str) -> str:
    """Return a hash of what decides the model's answers, without loading or downloading it.

    That of ``tiny`` is fixed. A folder is all that it holds but texts for people (``.md``), an
    adapter also the weights it belongs to, a model of the hub its name and revision, and
    ``recipe:NAME`` its recipe. What a server holds cannot be seen from here: ``openai:`` is the
    model's name, the URL and the tokenizer.

    Raises:
        ModelError: the folder does not exist.
    """
    kind = spec.partition(":")[0]
    if spec == "tiny":
        return _TINY
    if kind == "openai":
        from pz_agents.models.openai.spec import parse_spec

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
    if TEMPLATE_ARGUMENT in arguments:
        arguments[TEMPLATE_ARGUMENT] = read_template(str(arguments[TEMPLATE_ARGUMENT]))
    if arguments:
        return _hash(model_identity(name), json.dumps(arguments, sort_keys=True))
    if recipe := find_recipe_model(name):
        return recipe.identity
    if is_hub_id(name):
        model = HubModel.parse(name)
        return _hash("hub", model.name, find_commit(model))
    if name == "smollm2":
        from pz_agents.models.files import gguf

        if gguf.awaits_smollm2():
            return gguf.SMOLLM2_IDENTITY
    folder = Path(name).expanduser()
    if not is_named(name) and is_run(folder) and not holds_model(folder / "policy"):
        return _folder_hash(folder)  # an agent may read more of it than a language model
    return _folder_hash(find_folder(spec, download=False))


def _folder_hash(folder: Path) -> str:
    """Return the hash of a model's files, and of those that an adapter in it is for."""
    parts = [
        f"{name}={hash_file(path)}"
        for name, path in files_below(folder)
        if path.suffix != ".md" and name not in (ADAPTER_CONFIG, FORMAT_FILE)
    ]
    if is_adapter(folder):
        config = read_config(folder / ADAPTER_CONFIG)
        config.pop(BASE_KEY, None)
        base = read_base(folder, download=False)
        parts += [json.dumps(config, sort_keys=True), model_identity(base) if base else ""]
    return _hash("folder", *parts)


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
    if name.startswith(_RECIPE):
        file = name.removeprefix(_RECIPE)
        return _RECIPE + (change(file) if Path(file).suffix else file) + spec.removeprefix(name)
    if is_named(name) or kind in KINDS or is_hub_id(name):
        return spec
    return change(name) + spec.removeprefix(name)


def untrainable(name: str) -> str:
    """Return what to tell whoever would train a model whose weights another process has."""
    return (
        f"`{name}` cannot be trained here: its weights are not in this process. Use `tiny` or a "
        "folder with a transformers model"
        + (", and set `engines`: they sample with vLLM" if name.startswith("vllm:") else "")
    )


def merge_adapter(folder: Path, parent: Path | None = None) -> Path:
    """Return a folder with the whole weights of the model in ``folder``, to train on from.

    An adapter is added to its base once, into a folder in ``parent`` (None: beside the adapter).
    One that is merged on loading goes into pz's cache. Any other folder is returned, and so is an
    adapter on 4-bit weights: it cannot be merged, and is trained on itself.
    """
    if not is_adapter(folder) or loads_in_4bit(str(folder)):
        return folder
    from pz_agents.models.weights.merging import needs_only_weights, warn_of_rounding, write_merged

    if merges_on_load(folder):  # it may lie in the installed package
        parent = cache_dir() / "models"
    elif parent is None and folder.parts[-2:] == ("policy", "language"):
        parent = folder.parents[1]  # a run replaces its whole policy when it goes on
    # Formats before 2 merged all other adapters wrongly, so their folders are not used again.
    version = "" if needs_only_weights(folder) else ".v2"
    merged = (parent or folder.parent) / f"merged-{_folder_hash(folder)}{version}"
    if merged.is_dir():
        warn_of_rounding(folder, merged)
    else:
        write_merged(folder, merged)
    return merged


def starting_model(spec: str) -> str:
    """Return what a training run loads for ``spec``: of an adapter, see ``merge_adapter``."""
    if spec.partition(":")[0] in KINDS:
        return spec
    name = split_arguments(spec)[0]
    folder = model_folder(name)
    if not is_adapter(folder) or (loads_in_4bit(spec) and not merges_on_load(folder)):
        return spec
    is_ours = not is_hub_id(name) and os.access(folder.resolve().parent, os.W_OK)
    parent = None if is_ours else cache_dir() / "models"
    return f"{merge_adapter(folder.resolve(), parent)}{spec.removeprefix(name)}"


def _hash(*parts: str) -> str:
    return hashlib.sha256("\x1f".join(parts).encode()).hexdigest()[:16]
