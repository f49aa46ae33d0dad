"""What a run is made from: hashes of its data, of the user's code, and of its starting models.

``inputs.json`` in a checkpoint maps a setting's name to the hash of what the setting names. Under
``files`` it has the other files that the user's code has imported or read, and not written. A
finished run is refused if one has changed. A run that trains on gets a warning, since correcting a
reward function that raised is the usual way to go on.
"""

import contextlib
import importlib.util
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents._user_code import is_library_file, is_pz_module
from pz_agents.models import is_named, list_commits, model_identity
from pz_agents.models.files.commits import read_commits, write_commits
from pz_agents.sdk._external import command_prefix, command_words
from pz_agents.sdk.folder_files import list_command_files
from pz_agents.sdk.live_modules import is_users
from pz_agents.sdk.sources import named_paths, source_files, source_hash
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.checkpoint import candidates
from pz_envs._file_journal import hash_if_present, is_below, list_accesses
from pz_envs.datasets import hash_content
from pz_envs.errors import PzError

INPUTS = "inputs.json"

_CODE = re.compile(r"(.+\.py|[A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*):[A-Za-z_][\w.]*")
_STARTING_MODELS = ("model", "language.model", "start_from")
_LOADED_MODELS = (
    *("model", "language.model", "reward_model", "text_encoder"),
    *("options.critic_model", "options.teacher_model"),
)


class _Input(NamedTuple):
    """One input: what the user calls it, its hash, and for a file that code names, its path."""

    name: str
    digest: str
    named_file: Path | None = None


class Inputs:
    """The inputs that a run's settings name, hashed as they are when this is made."""

    def __init__(self, settings: Any) -> None:
        self._inputs = _hash_program_folders(settings) | hash_texts(_texts(settings))
        self._commits = list_commits(list_models(settings))
        places = [place for _, text in _texts(settings) if (place := _find_users_code(text))]
        self._sources = {str(file) for place in places for file in source_files(place)}
        # A script may have imported them before the run began.
        self._modules = {file: hash_if_present(file) for file in _list_modules()} if places else {}

    def write(self, checkpoint: Path) -> None:
        """Write the hashes, and the commits of hub models, into a checkpoint's folder.

        A file that code names and that changed while the run trained is output, and is left out.
        """
        hashes = {
            key: item.digest
            for key, item in self._inputs.items()
            if item.named_file is None or _hash_path(item.named_file) == item.digest
        }
        values = {"hashes": hashes}
        if files := self._list_files(checkpoint):
            values["files"] = files
        write_json(checkpoint / INPUTS, values, indent=1, sort_keys=True)
        write_commits(checkpoint / "policy", self._commits)

    def _list_files(self, checkpoint: Path) -> dict[str, str]:
        """Return the hashes of the files that were read, beyond those that the settings name."""
        accesses = list_accesses()
        read = self._modules | {a.path: a.digest for a in reversed(accesses) if a.kind == "read"}
        skipped = self._sources | {access.path for access in accesses if access.kind == "write"}
        named = [os.path.abspath(item.named_file or item.name) for item in self._inputs.values()]
        run = os.path.abspath(checkpoint.parent.parent)
        outputs = os.path.abspath(checkpoint.parent) if is_below(os.getcwd(), run) else run
        return {
            os.path.relpath(path) if is_below(path, os.getcwd()) else path: digest
            for path, digest in read.items()
            if digest
            and path not in skipped
            and not any(is_below(path, top) for top in (outputs, *named))
        }

    def describe_changes(self, checkpoint: Path) -> str:
        """Return which inputs differ from those of ``checkpoint``; empty if none does."""
        before = read_input_hashes(checkpoint)
        changes = [
            f"{item.name} (`{key.partition(' ')[0]}`)"
            for key, item in self._inputs.items()
            if before.get(key, item.digest) != item.digest
        ]
        files = read_file_hashes(checkpoint)
        changes += [name for name in files if hash_if_present(name) not in ("", files[name])]
        return ", ".join(changes)


def hash_texts(texts: Iterable[tuple[str, str]]) -> dict[str, _Input]:
    """Return the inputs that pairs of a setting and its text name, by their keys."""
    inputs: dict[str, _Input] = {}
    for setting, text in texts:
        with contextlib.suppress(PzError, OSError):  # whatever uses the input reports it
            inputs.update(_hash_setting(setting, text))
    return inputs


def list_file_texts(settings: Any) -> list[tuple[str, str]]:
    """Return each setting that may name code or data, with its text; models are left out."""
    return [(setting, text) for setting, text in _texts(settings) if not _names_model(setting)]


def read_file_hashes(checkpoint: Path) -> dict[str, str]:
    """Return the hashes of the other files that a run's code read, by path."""
    path = checkpoint / INPUTS
    return dict(read_json(path).get("files", {})) if path.is_file() else {}


def read_input_hashes(checkpoint: Path) -> dict[str, str]:
    """Return a checkpoint's hashes by "SETTING" or "SETTING FILE", if it has any."""
    path = checkpoint / INPUTS
    return dict(read_json(path)["hashes"]) if path.is_file() else {}


def hash_input(setting: str, text: str) -> str | None:
    """Return the hash that a checkpoint has of what a setting names; None if there is none."""
    with contextlib.suppress(PzError, OSError):
        return next((item.digest for _, item in _hash_setting(setting, text)), None)
    return None


def starting_models(settings: Any) -> list[str]:
    """Return the models and runs whose weights a run begins with."""
    return [text for setting, text in _texts(settings) if setting in _STARTING_MODELS]


def list_models(settings: Any) -> list[str]:
    """Return the models that pz loads for a run. What a user's code loads is not among them."""
    texts = dict(_texts(settings, with_free=True))
    if start := texts.get("start_from"):
        copies = (Path(start, folder, "language/config.json") for folder in ("", "policy"))
        if any(map(os.path.isfile, copies)):  # the run begins with that policy's model
            texts.pop("language.model", None)
    return [text for setting, text in texts.items() if setting in _LOADED_MODELS]


def find_stored_commits(run: Path | None, resume: str, start: str | Path | None) -> dict[str, str]:
    """Return the commits of hub models that a run began with, or else the run ``start``."""
    policies = [folder / "policy" for folder in candidates(run, resume)] if run else []
    if start:
        policies += [Path(start, "policy").expanduser(), Path(start).expanduser()]
    for policy in policies:
        with contextlib.suppress(PzError):  # a damaged checkpoint is reported later
            if commits := read_commits(policy):
                return commits
    return {}


def write_working_folder(run: Path, settings: Any) -> None:
    """Note the working folder in the folder ``run``, if the settings have paths relative to it."""
    paths = _relative_paths(settings)
    if paths:
        write_json(run / INPUTS, {"working_folder": os.getcwd(), "paths": paths}, indent=1)


def find_working_folder(run: Path) -> Path | None:
    """Return the folder that a run was started in, if its relative paths need that folder."""
    if not (run / INPUTS).is_file():
        return None
    noted = read_json(run / INPUTS)
    folder, paths = Path(noted["working_folder"]), noted["paths"]
    if all(map(os.path.exists, paths)):
        return None
    homes = (folder,) if folder.is_dir() else run.resolve().parents  # the project may have moved
    return next((home for home in homes if all((home / path).exists() for path in paths)), None)


def _relative_paths(settings: Any) -> list[str]:
    paths = []
    for setting, text in _texts(settings, with_free=True):
        code = _CODE.fullmatch(text)
        path = code[1] if code else text.partition("?")[0]
        is_file = (
            code or _names_path(setting, text) or (_names_model(setting) and not is_named(path))
        )
        if is_file and not os.path.isabs(path) and os.path.exists(path):
            paths.append(path)
        paths += [file for file in _agent_files(setting, text) if not os.path.isabs(file)]
    return paths


def _texts(settings: Any, *, with_free: bool = False) -> Iterator[tuple[str, str]]:
    """Yield each text among the settings that weights depend on, with its dotted name."""
    for name, value in settings.resolved().items():
        if with_free or name not in settings.free:
            yield from walk_texts(value, name)


def walk_texts(value: Any, name: str = "") -> Iterator[tuple[str, str]]:
    """Yield each text in ``value``, at any depth, with its dotted name below ``name``."""
    if isinstance(value, str) and value:
        yield name, value
    elif isinstance(value, Mapping | list | tuple):
        for key, part in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from walk_texts(part, f"{name}.{key}")


def _hash_setting(setting: str, text: str) -> Iterator[tuple[str, _Input]]:
    """Yield the inputs that one setting names, each with its key in ``inputs.json``."""
    if setting == "start_from":
        policy = Path(text).expanduser() / "policy"
        yield setting, _Input(text, hash_content(policy if policy.is_dir() else policy.parent))
    elif (files := _agent_files(setting, text)) or (setting == "agent" and command_prefix(text)):
        for word in files:
            digest = source_hash(word) if word.endswith(".py") else hash_content(Path(word))
            yield f"{setting} {Path(word).name}", _Input(word, digest or "")
        named = (path for word in files if word.endswith(".py") for path in named_paths(word))
        for path in map(Path, filter(os.path.isfile, named)):
            name = os.path.relpath(path)
            yield f"{setting} {name}", _Input(name, _hash_path(path), path)
    elif _names_model(setting):
        yield setting, _Input(text, model_identity(text))
    elif (code := _CODE.fullmatch(text)) and (file := _find_code(code[1])):
        yield setting, _Input(code[1], source_hash(file) or "")
        paths = set(map(Path, filter(os.path.isfile, named_paths(file))))
        for path in sorted(paths):
            is_namesake = sum(other.name == path.name for other in paths) > 1
            name = os.path.relpath(path, os.path.dirname(file) or ".") if is_namesake else path.name
            yield f"{setting} {name}", _Input(name, _hash_path(path), path)
    elif _names_path(setting, text) and (digest := _hash_path(Path(text).expanduser())):
        yield setting, _Input(text, digest)


def _hash_program_folders(settings: Any) -> dict[str, _Input]:
    """Return the files that the agent may read if it is a command; no journal sees those."""
    agent = dict(_texts(settings)).get("agent", "")
    inputs = {}
    if prefix := command_prefix(agent):
        with contextlib.suppress(PzError):  # whatever starts the program reports it
            for path in list_command_files(command_words(agent.removeprefix(prefix))):
                name = os.path.relpath(path)
                inputs[f"agent {name}"] = _Input(name, _hash_path(path), path)
    return inputs


def _agent_files(setting: str, text: str) -> list[str]:
    """Return the files that an agent's command line names, or the one of an agent or its tools."""
    if setting.partition(".")[0] not in ("agent", "agent_kwargs"):
        return []
    if prefix := command_prefix(text):
        with contextlib.suppress(PzError):  # whatever starts the program reports it
            return list(filter(os.path.isfile, command_words(text.removeprefix(prefix))))
    return [text] if text.endswith(".py") and os.path.isfile(text) else []


def _names_model(setting: str) -> bool:
    return setting == "start_from" or (setting.endswith("model") and "env_kwargs" not in setting)


def _names_path(setting: str, text: str) -> bool:
    """Return whether a text is meant as a path, and is no word that a folder is also called."""
    return setting.endswith(".path") or (
        "env_kwargs." in setting and bool(re.search(r"[./]", text) and re.search(r"\w", text))
    )


def _find_users_code(text: str) -> str | None:
    code = _CODE.fullmatch(text)
    file = (_find_code(code[1]) if code else text) or ""
    return file if file.endswith(".py") and os.path.isfile(os.path.expanduser(file)) else None


def _list_modules() -> list[str]:
    """Return the files of the user's modules that this process has imported, but for its script."""
    script = sys.modules["__main__"]
    modules = (item for item in list(sys.modules.values()) if item is not script and is_users(item))
    return [os.path.abspath(str(module.__file__)) for module in modules]


def _find_code(place: str) -> str | None:
    """Return the file of a user's code; None for pz's own and for installed packages."""
    if place.endswith(".py"):
        return place
    if is_pz_module(place):
        return None
    try:
        spec = importlib.util.find_spec(place)
    except ImportError, ValueError:
        return None
    file = str(spec.origin) if spec is not None and spec.has_location else ""
    return file if file.endswith(".py") and not is_library_file(file) else None


def _hash_path(path: Path) -> str:
    return hash_content(path) if os.path.exists(path) else ""
