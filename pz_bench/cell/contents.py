"""What decides a cell's number beside its settings: the files, models and code that they name.

``locate`` writes out where a text of the settings leads, so that one thing has one name in the
store and in tables. ``content`` puts a hash of what lies there in its place; a cell's id is made of
these. Both leave every other text as it is. A single word (``train``) that is also the name of a
folder may mean either: it is left as it is, and the folder's hash stands behind it.
A built-in name (``grpo``, ``mini``) is always that name; the folder is ``./grpo``.

An agent's arguments may also say where it writes, a log for example. What lies there says nothing
about how it plays. An argument does not show which of the two it is; the process that plays a cell
sees it (``note_writes``), and leaves a note (``outputs``).

A family of environments says which of its data files its arguments mean (``Family.files``). Where
nothing is named and nothing is published, the program makes the tasks and there is no file. Of a
family that does not say, all files count that its arguments name or that lie in its data folder. Of
an environment that does not come with pz, its code counts as well.
"""

import hashlib
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents._user_code import is_library_file, is_pz_module
from pz_agents.algorithms import ALGORITHMS, TRAINERS
from pz_agents.data import QUESTIONS_ENV
from pz_agents.models import change_folder, is_hub_id, is_named, model_identity
from pz_agents.models.files.commits import HubModel, find_commit
from pz_agents.sdk.loading import agent_names
from pz_agents.sdk.sources import entry_file, named_paths, source_hash
from pz_bench.cell.outputs import note_output, note_path
from pz_envs._records.splits import SPLIT_RULE
from pz_envs.catalog import find, find_family
from pz_envs.datasets import files_of, hash_content
from pz_envs.errors import ConfigError
from pz_envs.families import EnvRow, Kwargs

PZ_CODE = "pz"
"""Stands for the hash of an agent's code where that is pz's own, which is in no id."""

ENTRY_FILES_ONLY = ContextVar("entry_files_only", default=False)
"""While it is set, the hash of a user's code leaves out what that imports and names."""

_MODEL = re.compile(r"(vllm|supervised|openai|recipe):.+|tiny")
_CODE = re.compile(r"(.+\.py|[A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*):([A-Za-z_][\w.]*)")
_WRITING = os.O_WRONLY | os.O_RDWR
_MODEL_FILES = ("config.json", "adapter_config.json")


def map_texts(value: Any, change: Callable[[str], str]) -> Any:
    """Return ``value`` with ``change`` applied to each text in its mappings and sequences."""
    if isinstance(value, str):
        return change(value)
    if isinstance(value, dict):
        return {key: map_texts(item, change) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [map_texts(item, change) for item in value]
    return value


def texts_in(value: Any) -> Iterator[str]:
    """Yield each text in the mappings and sequences of ``value``."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from texts_in(item)


def locate(text: str) -> str:
    """Return ``text`` with the path in it written out, if it has one that leads somewhere."""
    if _is_built_in(text):
        return text
    if _MODEL.fullmatch(text):
        return change_folder(text, full_path)
    file, colon, name = text.rpartition(":")
    if colon and file.endswith(".py"):
        return f"{full_path(file)}:{name}"
    return full_path(text) if _is_path(text) else text


def content(text: str, player: str = "") -> str:
    """Return ``text`` with hashes in place of what it names.

    Files that code names count as well, but for those that ``player`` was seen writing.
    """
    path = Path(os.path.expanduser(text))
    if re.search(r"\w", text) and os.path.exists(path) and not _is_built_in(text):
        digest = model_identity(str(path)) if _holds_model(path) else hash_content(path)
        return digest if _is_path(text) else f"{text} {digest}"
    if _MODEL.fullmatch(text) or _follows_hub_cache(text):
        return f"{change_folder(text, lambda folder: '')} {model_identity(text)}"
    code = _CODE.fullmatch(text)
    source = _hash_code(code[1], player) if code else None
    return f"{source}:{code[2]}" if code and source else text


def _follows_hub_cache(text: str) -> bool:
    """Return whether ``text`` names a hub model, and leaves its commit to the cache."""
    if not is_hub_id(text):
        return False
    model = HubModel.parse(text)
    return model.revision is None or find_commit(model) not in ("", model.revision)


def hash_source(source: str, player: str | None, user: str) -> str:
    """Return the hash of the code in a ``.py`` file or a module, which ``user`` comes from.

    The files that it names count as well, but for those that ``player`` was seen writing; None: the
    code alone counts.

    Raises:
        ConfigError: there is no such file or module.
    """
    digest = _hash_code(source, player)
    if digest is None:
        kind = "file" if source.endswith(".py") else "module"
        raise ConfigError(
            f"No {kind} `{source}` for {user}; correct the name, or run from its folder"
        )
    return digest


def _hash_code(place: str, player: str | None) -> str | None:
    file = entry_file(place) if ENTRY_FILES_ONLY.get() else None
    if file is not None and not (is_library_file(str(file)) or is_pz_module(place)):
        name = file.name if place.endswith(".py") else place
        return hashlib.sha256(f"{name} {hash_content(file)}\n".encode()).hexdigest()
    return source_hash(place, None if player is None else partial(is_written, player))


def code_place(text: str) -> str:
    """Return the file or the module in ``path/file.py:Name`` or ``module:Name``; else empty."""
    code = _CODE.fullmatch(text)
    return code[1] if code and not _MODEL.fullmatch(text) else ""


def named_in_code(text: str) -> list[str]:
    """Return the paths in the code that ``text`` names; see ``named_paths``."""
    return named_paths(place) if (place := code_place(text)) else []


def is_pz_code(name: str) -> bool:
    """Return whether ``name`` is ``module:Name`` of one of pz's own modules."""
    code = _CODE.fullmatch(name)
    return code is not None and not code[1].endswith(".py") and is_pz_module(code[1])


def full_path(text: str) -> str:
    """Return the absolute path of what ``text`` names; ``text`` itself where nothing is there.

    Of a file only the folder's links are followed: its own name may say what it holds.
    """
    path = os.path.expanduser(text)
    if os.path.isdir(path):
        return os.path.realpath(path)
    folder, name = os.path.split(path)
    return os.path.join(os.path.realpath(folder), name) if os.path.exists(path) else text


def _is_path(text: str) -> bool:
    """Return whether ``text`` can hardly be anything but a path, if it leads somewhere."""
    return re.search(r"\w", text) is not None and (
        "/" in text or "." in text or _holds_model(Path(text))
    )


def _is_built_in(text: str) -> bool:
    """Return whether a folder here has the name of one of pz's players, models or templates."""
    if not os.path.isdir(text):
        return False
    from pz_agents.prompting.conversation import TEMPLATES  # slow to import

    return is_named(text) or text in (*ALGORITHMS, *TRAINERS, *agent_names(), *TEMPLATES, "whole")


def _holds_model(folder: Path) -> bool:
    return any(os.path.exists(folder / name) for name in _MODEL_FILES)


def note_writes(agent: str, texts: Iterable[str], cell: Path | None = None) -> None:
    """Note from now on which of the files and folders in ``texts`` this process writes."""
    named = {_real_path(text) for text in texts if text}

    def notice(event: str, arguments: tuple[Any, ...]) -> None:
        if event != "open" or not named or not isinstance(arguments[0], str):
            return
        if not (arguments[2] or 0) & _WRITING:
            return
        path = Path(_real_path(arguments[0]))
        for written in named.intersection(map(str, (path, *path.parents))):
            named.discard(written)
            note_output(agent, written, cell)

    sys.addaudithook(notice)


def is_written(agent: str, text: str) -> bool:
    """Return whether ``agent`` was ever seen writing what ``text`` names."""
    return os.path.exists(text) and is_noted(agent, text)


def is_noted(agent: str, text: str) -> bool:
    """Return whether ``text`` names an output of ``agent``, which may have been deleted."""
    return bool(text) and "\0" not in text and note_path(agent, _real_path(text)).exists()


def _real_path(text: str) -> str:
    return os.path.realpath(os.path.expanduser(text))


def data_identity(env_id: str, env_kwargs: Kwargs, player: str = "") -> dict[str, str]:
    """Return file name -> hash of what would be played from here; empty where no file decides.

    A file that is named and not here has no hash: making the environment says that it is missing.
    ALFWorld plays generated households where none of its files is here.

    Args:
        env_id: of the environment.
        env_kwargs: its arguments, beside those of its row.
        player: files that were written while this agent played are no data.

    Raises:
        ConfigError: no such environment.
    """
    row = find(env_id)
    return _code(row, player) | {
        name: file if isinstance(file, str) else hash_content(file)
        for name, file in _files(row, env_kwargs).items()
    }


def locate_data(env_id: str, env_kwargs: Kwargs) -> dict[str, Any]:
    """Return ``env_kwargs`` with the paths of files that are played written out.

    Raises:
        ConfigError: no such environment.
    """
    row = find(env_id)
    if find_family(row.family).files is None:
        return {key: map_texts(value, locate) for key, value in env_kwargs.items()}
    played = set(_files(row, env_kwargs).values())
    return {
        key: full_path(value)
        if isinstance(value, str) and Path(value).expanduser() in played
        else value
        for key, value in env_kwargs.items()
    }


def data_contents(env_id: str, env_kwargs: Kwargs) -> dict[str, Any]:
    """Return what ``locate_data`` gives with hashes in place of what it names.

    Raises:
        ConfigError: no such environment.
    """
    known = find_family(find(env_id).family).files is not None
    return {
        key: value
        if known and not (isinstance(value, str) and os.path.isabs(value))
        else map_texts(value, content)
        for key, value in locate_data(env_id, env_kwargs).items()
    }


def find_own_file(env_id: str, env_kwargs: Kwargs) -> str | None:
    """Return the user's file of questions or puzzles that is played, if there is one."""
    path, source = env_kwargs.get("path"), env_kwargs.get("source")
    if path is not None and (env_id == QUESTIONS_ENV or _family(env_id) == "math"):
        return str(path)
    if source not in (None, "generated", "tasks") and _family(env_id) == "countdown":
        return str(source)
    return None


def _family(env_id: str) -> str | None:
    try:
        return find(env_id).family
    except ConfigError:  # a stored cell of a package that is not installed here
        return None


def _files(row: EnvRow, env_kwargs: Kwargs) -> Mapping[str, Path | str]:
    given = {**row.kwargs, **row.eval_kwargs, **env_kwargs}
    files = find_family(row.family).files
    if files is not None:
        return files(given)
    paths = [Path(locate(text)) for text in texts_in(given)]
    named = {path.name: path for path in paths if path.is_absolute() and path.exists()}
    return named | files_of(row.dataset or row.family)


def _code(row: EnvRow, player: str) -> dict[str, str]:
    """Return the hash of an environment's code by the name of its file or module."""
    if row.id == QUESTIONS_ENV:  # pz's own code is in no id, but how it splits a file is
        return dict(SPLIT_RULE)
    if row.entry_point.startswith(("pz_envs.", "pz_bench.")):
        return {}
    source = (row.id if ":" in row.id else row.entry_point).rpartition(":")[0]
    return {os.path.basename(source): hash_source(source, player, f"the environment `{row.name}`")}
