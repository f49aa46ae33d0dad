"""Reads a model's spec: its kind, its options, and the folder that has its weights."""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qsl

from pz_agents.config import Settings, parse_settings
from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models._recipes import find_recipe_model
from pz_agents.models.chat.template_arguments import separate_options, split_arguments
from pz_agents.models.files.commits import HUB_SPEC, HubModel
from pz_agents.models.files.contents import find_model
from pz_agents.models.files.folders import (
    bundled_name,
    find_policy,
    has_config,
    has_weights,
    is_run,
)
from pz_agents.models.files.hub import hub_folder, parse_snapshot
from pz_agents.models.files.reference import link_weights, read_reference
from pz_envs.errors import ConfigError, did_you_mean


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
        "openai:NAME[@URL]",
        "a model at OpenAI, or behind a compatible server at URL; not trainable",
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
    "Allowed: `tiny`, `mini`, `smollm2`, a folder that save_pretrained wrote, a run's folder, "
    "a .gguf file, `Organisation/Name` of the Hugging Face hub, `mini-shop`, `mini-prior`, "
    "`mini-countdown`, `mini-math`, `mini-science`, `mini-query`, `smollm2-prior`, `recipe:NAME`, "
    f"{', '.join(f'`{kind.form}`' for kind in KINDS.values())}"
)

SPECIALISTS = {
    "mini-countdown": "countdown",
    "mini-math": "math",
    "mini-science": "scienceworld",
    "mini-query": "shop-query",
}
"""The bundled models for one game, each with its recipe. They play by their stored records."""

PRETRAINED = ("mini", "mini-shop", *SPECIALISTS)
"""The policies that come with pz; ``pz-agents pretrain`` made them."""

TAUGHT_PRIORS = ("mini-prior", "smollm2-prior")
"""The priors that come with pz; ``pz-agents teach-prior`` made them."""

NAMED = ("tiny", *PRETRAINED, "smollm2", *TAUGHT_PRIORS)
"""Models that go by a name of their own."""


def parse_name[AnySettings: Settings](
    spec: str, options: type[AnySettings]
) -> tuple[str, AnySettings]:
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


def is_hub_id(spec: str) -> bool:
    """Return whether ``spec`` names a model of the Hugging Face hub: of its form and no folder."""
    name = spec.partition("?")[0]
    is_file = name.endswith(".gguf")
    return HUB_SPEC.fullmatch(name) is not None and not is_file and not Path(name).is_dir()


def is_named(name: str) -> bool:
    """Return whether ``name`` means one of ``NAMED``, and no folder of the user's.

    A specialist's name meant a folder in earlier releases, so a model in such a folder wins.
    """
    return name in NAMED and not (name in SPECIALISTS and has_config(Path(name)))


def tiny_folder() -> Path:
    """Return the folder of the model ``tiny``; ``tools/tiny_warmup.py`` made it."""
    return Path(__file__).with_name("tiny_model")


def model_folder(spec: str, *, weights: bool = True) -> Path:
    """Return where the weights lie: the folder itself, a run's policy, or the hub's local copy.

    A model of the hub is downloaded, and that of a recipe is built, if it is not there yet.

    Args:
        spec: a local model, with or without template arguments.
        weights: False asks only for the configuration and the tokenizer, and downloads no weights.

    Raises:
        ModelError: there is no such folder, or the model cannot be downloaded.
    """
    folder = find_folder(spec, weights=weights)
    reference = read_reference(folder) if weights else None
    return link_weights(folder, reference) if reference else folder


def find_folder(spec: str, *, weights: bool = True, download: bool = True) -> Path:
    """Do what ``model_folder`` does, but return a folder that refers to the hub as it is."""
    spec = split_arguments(spec)[0]
    if recipe := find_recipe_model(spec):
        return recipe.build()
    is_bundled = is_named(spec)
    if (name := bundled_name(spec)) and not has_config(Path(spec)):  # of another installation
        spec, is_bundled = name, True
    if spec == "tiny":
        return tiny_folder()
    if is_bundled and spec in (*PRETRAINED, *TAUGHT_PRIORS):
        return Path(__file__).with_name(f"{spec.replace('-', '_')}_model")
    if spec == "smollm2" or spec.endswith(".gguf"):
        from pz_agents.models.files import gguf

        if spec == "smollm2":
            return gguf.smollm2_folder(weights=weights, download=download)
        return gguf.convert_gguf(Path(spec).expanduser())
    if is_hub_id(spec):
        return find_model(hub_folder(HubModel.parse(spec), weights=weights, download=download))
    folder = Path(spec).expanduser()
    # An adapter may name its base by a folder in a hub cache, perhaps that of another machine.
    if (model := parse_snapshot(folder)) and not (has_weights if weights else has_config)(folder):
        return find_model(hub_folder(model, weights=weights, download=download))
    if is_run(folder):
        return find_policy(folder)
    folder = find_model(folder)
    if not has_config(folder):
        raise WrongModelError(
            f"No model `{spec}`.{did_you_mean(spec, NAMED)} {_ALLOWED}"
            + (f"; {folder} holds no config.json" if folder.is_dir() else "")
        )
    return folder
