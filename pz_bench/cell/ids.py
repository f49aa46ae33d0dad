"""The id of a new cell: a hash of everything that can change its number.

That is the settings with all defaults, the weights' and the data's identity, the libraries'
versions, and the source of a user's agent or algorithm. Labels, job counts, folders and pz's own
version are not in it. Two machines that would measure the same number give the cell the same id.
An id only names a new cell: ``given`` has what a stored one is found by.
"""

import contextlib
import functools
import hashlib
import importlib.metadata
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Any

from pz_agents import methods
from pz_agents.evaluation.trained import find_learner
from pz_agents.models import change_folder, model_identity, read_own_template
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.protocol import API_REPLY_TOKENS
from pz_agents.policy_records.play import read_play_record
from pz_agents.prompting.conversation import NATIVE
from pz_agents.sdk._external import command_prefix
from pz_agents.sdk.loading import complete_name, installed_agent
from pz_agents.training import checkpoint
from pz_bench.cell.contents import (
    PZ_CODE,
    content,
    data_contents,
    data_identity,
    hash_source,
    is_pz_code,
    is_written,
    map_texts,
    texts_in,
)
from pz_bench.cell.data import drop_file_arguments, uses_expert
from pz_bench.cell.programs import PROGRAM_FILES, command_content, command_of, hash_inputs
from pz_bench.cell.spec import Spec, mark_own_algorithm
from pz_bench.cell.training import (
    decided_settings,
    map_settings,
    training_settings,
)
from pz_envs._data_identity import replace_copies
from pz_envs._version import hash_packages
from pz_envs.catalog import engine_module, find, find_family, rows
from pz_envs.datasets import hash_content
from pz_envs.seeding import evaluation_seed

Identity = Mapping[str, Any]

DEFAULT_TASKS = "default_tasks"
"""The part of an identity that names what its game plays by default."""


def canonical(value: Any) -> str:
    """Return the one JSON text of ``value``: sorted keys, no spaces, no NaN."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), allow_nan=False)


def flatten_settings(values: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the dotted key and the JSON text of each value in nested mappings."""
    for key, value in values.items():
        if isinstance(value, Mapping):
            yield from flatten_settings(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", json.dumps(value, sort_keys=True, ensure_ascii=False)


def cell_id(parts: Identity) -> str:
    """Return the id that ``identity``'s parts decide: 16 hex digits."""
    return hashlib.blake2b(canonical(parts).encode(), digest_size=8).hexdigest()


def identity(spec: Spec) -> dict[str, Any]:
    """Return everything that can change the cell's number, ready for ``cell_id``.

    A text in the settings that names something to read has the hash of that in its place.

    Raises:
        ConfigError: the environment, the algorithm or the model does not exist.
    """
    spec = mark_own_algorithm(spec)
    trained = spec.is_trained
    installed = None if trained else installed_agent(spec.algorithm)
    settings = spec.model_dump(mode="json")
    settings["algorithm"] = command_prefix(spec.algorithm) or spec.algorithm.rpartition(":")[2]
    if spec.run_method:
        settings["algorithm"] = "run"
    settings["env"] = find(spec.env).name
    settings["model"] = spec.model and change_folder(spec.model, lambda folder: "")
    settings["env_kwargs"] = _hash_arguments(spec.env, settings["env_kwargs"])
    settings["agent_kwargs"] = map_arguments(spec, settings["agent_kwargs"], content)
    if spec.sft:
        settings |= {
            "sft": cell_id(identity(spec.start)),
            "training_seed": decided_settings(spec.source)["seed"],
        }
    envs = [spec.env]
    if spec.trained_on is not None:
        settings["train"], settings["trained_on"], envs = {}, cell_id(identity(spec.source)), []
    elif trained:
        settings["train"], envs = _training(spec)
    if spec.algorithm in methods.METHODS:  # every spelling of a method is one cell
        settings["algorithm"] = methods.select_trainer(spec._selection)["algorithm"]
    versions = dict(_versions(spec.env, spec.model is not None, trained))
    if installed is not None and installed.dist is not None:
        versions[installed.dist.name] = installed.dist.version
    command = "" if spec.trained_on else command_of(spec.algorithm, spec.train)
    options = spec.train.get("agent_kwargs", {}) if trained else spec.agent_kwargs
    optional: dict[str, Any] = {PROGRAM_FILES: command and hash_inputs(command, options)}
    optional["model_defaults"] = not command and _list_model_defaults(spec)
    optional[DEFAULT_TASKS] = find_family(find(spec.env).family)._default_tasks
    return {name: part for name, part in optional.items() if part} | {
        "spec": settings,
        "first_env_seed": evaluation_seed(spec.env, 0),
        "model": None if spec.model is None else model_identity(spec.model),
        "data": _data(spec, envs),
        "agent": _policy_hash(spec.algorithm)
        if spec.run_method
        else PZ_CODE
        if is_pz_code(spec.algorithm) and not trained
        else _source_hash(spec.algorithm, spec.player, installed),
        "versions": versions,
    }


def _list_model_defaults(spec: Spec) -> dict[str, Any]:
    """Return the arguments that an untrained cell's agent takes from its kind of model."""
    if spec.model is None or spec.is_trained or spec.run_method or spec._has_prompt:
        return {}
    defaults: dict[str, Any] = {}
    if spec.algorithm != "tools" and read_own_template(spec.model) == "chat":
        defaults["template"] = NATIVE
    if strip_backend(spec.model).startswith("openai:"):
        defaults["max_new_tokens"] = API_REPLY_TOKENS
        if spec.algorithm == "reflexion":
            defaults["reflection_tokens"] = API_REPLY_TOKENS
    given = {**read_play_record(spec.model).agent_kwargs(), **spec.agent_kwargs} if defaults else {}
    return {name: value for name, value in defaults.items() if given.get(name) is None}


def map_arguments(spec: Spec, value: Any, change: Callable[[str], str]) -> Any:
    """Apply ``change`` to the texts in ``value`` but those that say where the agent writes."""
    player = spec.player
    return map_texts(value, lambda text: text if is_written(player, text) else change(text))


def _hash_arguments(env: str, env_kwargs: Mapping[str, Any]) -> dict[str, Any]:
    return drop_file_arguments(env, data_contents(env, env_kwargs))


def _training(spec: Spec) -> tuple[dict[str, Any], list[str]]:
    """Return what of the training settings can change a weight, and the environments it plays."""
    settings = training_settings(spec).identity()
    env_kwargs = _hash_arguments(spec.env, settings.pop("env_kwargs"))
    read = {key: value for key, value in settings.items() if key not in decided_settings(spec)}
    played = {spec.env, *({row.id for row in rows()} & set(texts_in(read)))}
    hashed = map_settings(spec, read, functools.partial(content, player=spec.player))
    if prefix := command_prefix(read.get("agent", "")):
        hashed["agent"] = prefix + command_content(read["agent"])
    return hashed | {"env_kwargs": env_kwargs}, sorted(played)


@functools.cache
def code_version() -> str:
    """Return the hash of the sources of our three packages as they lie here: 16 hex digits.

    It is recorded with a cell and is no part of its id: most changes of code change no number.
    """
    return hash_packages("pz_envs", "pz_agents", "pz_bench")


def _data(spec: Spec, envs: Sequence[str]) -> dict[str, str]:
    """Return the hashes of the files that are played, and of others that training plays."""
    played = _hash_files(spec, spec.env, spec.env_kwargs)
    trained = _hash_training_files(spec, envs).items()
    return played | {name: digest for name, digest in trained if digest not in played.values()}


def hash_training_data(spec: Spec) -> dict[str, str]:
    """Return the hashes of all files that a cell's training plays, named as in its ``data``."""
    return _hash_training_files(spec, _training(spec)[1])


def _hash_training_files(spec: Spec, envs: Sequence[str]) -> dict[str, str]:
    return {
        f"train {name}" if env == spec.env else f"train {env} {name}": digest
        for env in envs
        for name, digest in _hash_files(spec, env, spec._training_env_kwargs).items()
    }


def _hash_files(spec: Spec, env: str, env_kwargs: Mapping[str, Any]) -> dict[str, str]:
    hashes = data_identity(env, env_kwargs, spec.player)
    return replace_copies(find(env), hashes, with_solutions=uses_expert(spec))


def _policy_hash(run: str) -> str:
    """Return the hash of what a run has trained, whatever else its folder holds."""
    folder = Path(run)
    if not (folder / "policy").is_dir():
        folder = checkpoint.newest(folder / "checkpoints") or folder
    digest = hash_content(folder / "policy" if (folder / "policy").is_dir() else folder)
    agent = find_learner(run)  # what it has saved means nothing without its code
    return digest + ((agent and _source_hash(complete_name(agent), agent, None)) or "")


def _source_hash(algorithm: str, player: str, entry: EntryPoint | None) -> str | None:
    """Return the hash of the code of an agent or an algorithm, None for a name of ours.

    Of a program (``external:COMMAND``), its command line with that of the files it names.
    """
    if command_prefix(algorithm):
        return command_content(algorithm)
    source, colon, _ = (entry.value if entry else algorithm).rpartition(":")
    if not colon:
        return None
    # What an installed agent reads beside its code comes with its version.
    return hash_source(source, None if entry else player, f"`{algorithm}`")


@functools.cache
def _versions(env_id: str, with_model: bool, trained: bool) -> Mapping[str, str]:
    engine = engine_module(find(env_id))
    packages = [engine] if engine else []
    packages += ["torch", "transformers"] if with_model else []
    packages += ["trl"] if trained else []
    versions = dict.fromkeys(packages, "not installed")
    for package in packages:
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            versions[package] = importlib.metadata.version(package)
    return versions
