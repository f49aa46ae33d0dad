"""The record of how a policy plays: its prompt, its choice of commands, and its limits.

A run stores it with the policy as ``pz_play.json``. Whatever plays that policy later reads it: a
run's evaluations, ``eval``, ``--from``, ``pz-bench`` and PriorZero's prior. Runs of earlier
releases get theirs from ``config.json``. Reading a record loads no model and runs no user's code.
"""

import contextlib
import itertools
import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal

import pydantic

from pz_agents.algorithms import ALGORITHMS, imitates
from pz_agents.config import Settings, parse_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.errors import ModelError
from pz_agents.migrate import upgrade_play_record, upgrade_template
from pz_agents.models import KINDS, find_recipe_model, is_hub_id, model_folder, read_own_template
from pz_agents.models._choices import read_choose
from pz_agents.models._specs import SPECIALISTS
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.files.folders import read_config
from pz_agents.policy_records.runs import read_own_settings
from pz_agents.sdk.object_names import is_stored_object
from pz_agents.sdk.sources import source_hash
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs._records.splits import warn_once
from pz_envs.datasets import hash_content
from pz_envs.errors import PzError
from pz_envs.files import write_atomic

FILE = "pz_play.json"

BARE_TEMPLATE = "brief"
"""The prompt template that adds nothing to a row of a file. Imitation teaches rows in this form."""


Choose = Annotated[bool | Literal["whole", "think"], pydantic.BeforeValidator(read_choose)]
"""How a command is chosen: freely, or an admissible one: by token, whole, or after a thought."""

_OF_ROUTES = ("stop_scores", "has_route")
_COLUMNS = ("input", "output", "skip")


class EnvPlay(Settings):
    """How a policy plays one environment."""

    env_kwargs: Mapping[str, Any] = {}
    """Arguments of the environment."""

    max_turns: int | None = None
    """Turn limit of an episode."""


class Origin(Settings):
    """Where a user's file lay when a policy was trained on it, and what it held."""

    path: str
    """Its absolute path."""

    digest: str
    """A hash of the data, or of the code with all that it imports from its folder."""


class PlayRecord(Settings):
    """How a policy plays. None means that the record does not say."""

    template: str | None = None
    """The prompt template; None: the one that fits the model."""

    instruction: str | None = None
    """What rows of a file are asked with. Empty: they are asked bare, as imitation taught them."""

    choose: Choose | None = None
    """How a command is chosen."""

    max_new_tokens: int | None = None
    """Token limit of a reply."""

    temperature: float | None = None
    """Temperature of training."""

    eval_temperature: float | None = None
    """Temperature of a run's evaluations, of ``eval`` and of tables."""

    precision: Literal["auto", "float32", "bfloat16"] | None = None
    """Type of matrix products."""

    environments: Mapping[str, EnvPlay] = {}
    """The environments that it was trained on, by name."""

    files: Mapping[str, Mapping[str, Any]] = {}
    """The files that it was trained on, by path, each with the columns that were named."""

    origins: Mapping[str, Origin] = {}
    """The user's files among ``environments`` and ``files``, by the path that these give."""

    stop_scores: Mapping[str, float] = {}
    """By a task's id, the best score that training found. The policy ends an episode there."""

    has_route: bool = False
    """It has learned a route by `return_to_states`."""

    def agent_kwargs(self, *, on_file: bool = False, evaluation: bool = False) -> dict[str, Any]:
        """Return the arguments of the agent ``zeroshot`` that the record decides.

        Args:
            on_file: the agent is asked the rows of a file, not an environment's tasks.
            evaluation: take ``eval_temperature``.
        """
        is_bare = on_file and self.instruction == ""
        values = {
            "template": self.template or (BARE_TEMPLATE if is_bare else None),
            "choose": self.choose,
            "max_new_tokens": self.max_new_tokens,
            "temperature": self.eval_temperature if evaluation else self.temperature,
            "stop_scores": dict(self.stop_scores) or None,
        }
        return {name: value for name, value in values.items() if value is not None}

    def with_finite_tasks(self) -> PlayRecord:
        """Return the record with the arguments for playing `all` tasks."""
        environments = {}
        for env, play in self.environments.items():
            kwargs = drop_task_draw(env, play.env_kwargs)
            environments[env] = play.model_copy(update={"env_kwargs": kwargs})
        return self.model_copy(update={"environments": environments})

    def in_env(self, env: str) -> EnvPlay:
        """Return how it plays ``env``; nothing is said of one that it was not trained on."""
        plays = (play for name, play in self.environments.items() if self._is_same_env(name, env))
        return next(plays, EnvPlay())

    def without_tasks(self) -> PlayRecord:
        """Return the record without its environments' arguments; their turn limits stay."""
        limits = {env: EnvPlay(max_turns=play.max_turns) for env, play in self.environments.items()}
        return self.model_copy(update={"environments": limits})

    def has_file(self, path: str) -> bool:
        """Return whether ``path`` is one of ``files``, or was trained on as ``Questions``."""
        names = (*self.files, self.in_env(QUESTIONS_ENV).env_kwargs.get("path"))
        return any(self._is_same_file(name, path) for name in names if name)

    def file_kwargs(self, path: str) -> dict[str, Any]:
        """Return the arguments of ``Questions`` that the record decides for the file ``path``."""
        named = (kwargs for name, kwargs in self.files.items() if self._is_same_file(name, path))
        namesakes = (
            kwargs
            for name, kwargs in self.files.items()
            if Path(name).name == Path(path).name and _has_columns(Path(path), kwargs)
        )
        asked = {} if self.instruction is None else {"instruction": self.instruction}
        return {**next(itertools.chain(named, namesakes), {}), **asked}

    def _is_same_env(self, recorded: str, env: str) -> bool:
        (before, _, old), (now, _, new) = recorded.rpartition(":"), env.rpartition(":")
        if not (before.endswith(".py") and now.endswith(".py")):
            return recorded.removeprefix("pz_envs:").lower() == env.removeprefix("pz_envs:").lower()
        if is_stored_object(recorded) and is_stored_object(env):  # an edit gives another folder
            return old == new and Path(before).name in (Path(now).name, "notebook.py")
        return old == new and self._is_same_file(before, now)

    def _is_same_file(self, recorded: str, path: str) -> bool:
        """Return whether ``path`` has the place or the content of a file that was trained on."""
        then, now = self.origins.get(recorded) or _find_origin(recorded), _find_origin(path)
        if then is None or now is None:  # nothing is left to compare but the names
            return Path(recorded).name == Path(path).name
        has_moved = not os.path.exists(then.path) and Path(recorded) == Path(path)
        return has_moved or then.path == now.path or then.digest == now.digest


def _has_columns(path: Path, named: Mapping[str, Any]) -> bool:
    """Return whether a file's first row has the ``input`` and ``output`` that a run named."""
    from pz_envs._records.columns import Columns
    from pz_envs._records.record import RowError
    from pz_envs._records.sources import read_rows

    given = [named[key] for key in ("input", "output") if key in named]
    names = [name for item in given for name in ([item] if isinstance(item, str) else item)]
    try:
        columns = Columns(next(read_rows(path.expanduser()), {}))
        return bool([columns.resolve(name, "") for name in names])
    except PzError, RowError:  # whatever reads the file reports it
        return False


def _find_origin(name: str) -> Origin | None:
    path = Path(name).expanduser()
    if not os.path.exists(path):
        return None
    digest = source_hash(name) if name.endswith(".py") else hash_content(path)
    return Origin(path=str(path.resolve()), digest=digest or "")


def record_of_settings(settings: Mapping[str, Any]) -> PlayRecord:
    """Return the record of a run, given its settings as in ``config.json``."""
    is_imitation = imitates(str(settings.get("algorithm")))
    datasets, env_kwargs = settings.get("datasets") or (), settings.get("env_kwargs") or {}
    main: dict[str, Any] = {"env_kwargs": env_kwargs, "max_turns": settings.get("max_turns")}
    environments = {} if datasets or not settings.get("env") else {settings["env"]: main}
    listed: set[str] = set()
    for share in settings.get("envs") or ():
        if isinstance(share, str):  # a world model's games have the same arguments
            environments[share] = main
            continue
        if share["env"] in listed:  # of an environment that is there twice, the first counts
            continue
        listed.add(share["env"])
        usual = environments.get(share["env"], {**main, "env_kwargs": {}})
        environments[share["env"]] = {
            "env_kwargs": {**usual["env_kwargs"], **share["env_kwargs"]},
            "max_turns": share["max_turns"] or usual["max_turns"],
        }
    values = {
        **{name: settings.get(name) for name in ("template", "max_new_tokens", "temperature")},
        "instruction": "" if datasets and is_imitation else env_kwargs.get("instruction"),
        "choose": settings.get("choose", False),
        "eval_temperature": settings.get("eval_temperature", 0.0),
        "has_route": settings.get("return_to_states", False),
        "precision": settings.get("precision"),
        "environments": environments,
        "files": {
            source["path"]: {key: source[key] for key in _COLUMNS if source.get(key)}
            for source in datasets
        },
    }
    return parse_settings(PlayRecord, values, "how the run plays")


def write_play_record(folder: Path, record: PlayRecord) -> None:
    """Store ``record`` with the model in ``folder``."""
    places = (name.rpartition(":")[0] for name in record.environments)
    names = (*(place for place in places if place.endswith(".py")), *record.files)
    found = {name: record.origins.get(name) or _find_origin(name) for name in names}
    origins = {name: origin.model_dump() for name, origin in found.items() if origin}
    unset = {"origins"} | {name for name in _OF_ROUTES if not getattr(record, name)}
    values = {FORMAT_KEY: FORMAT_VERSION, **record.model_dump(mode="json", exclude=unset)}
    values |= {"origins": origins} if origins else {}
    write_atomic(folder / FILE, json.dumps(values, indent=1, sort_keys=True) + "\n")


def drop_task_draw(env: str, env_kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return a game's arguments without ScienceWorld's `draw=task`, whose tasks have no end."""
    kwargs = dict(env_kwargs)
    is_scienceworld = env.removeprefix("pz_envs:").lower() == "pz/scienceworld-v0"
    if is_scienceworld and kwargs.get("draw") == "task":
        del kwargs["draw"]
    return kwargs


def read_play_record(model: str | Path | None) -> PlayRecord:
    """Return how ``model`` plays; an empty record for a model that pz has not trained.

    Args:
        model: anything that names a model, such as a run, its policy, or ``vllm:`` before these.

    Raises:
        ConfigError: the stored record has a wrong value.
        NewerFormatError: a later release wrote it.
        WrongModelError: it is damaged.
    """
    if recipe := find_recipe_model(str(model or "")):
        record: PlayRecord = recipe.record
        return record
    folder = _find_folder(str(model or ""))
    if folder is None:
        return PlayRecord()
    if (folder / FILE).is_file():
        record = _read_file(folder / FILE)
        name = strip_backend(str(model))
        return _drop_references(record, name) if is_hub_id(name) else record
    is_of_run = folder.name == "policy" or folder.name.startswith("merged-")
    return read_run_record(folder.parent) if is_of_run else PlayRecord()


def _drop_references(record: PlayRecord, model: str) -> PlayRecord:
    """Return a record from the hub without settings that could name code, a file or a server."""
    environments, dropped = {}, []
    for env, play in record.environments.items():
        kwargs = {key: value for key, value in play.env_kwargs.items() if _is_plain(value)}
        dropped += [f"`{key}` of {env}" for key in play.env_kwargs if key not in kwargs]
        environments[env] = EnvPlay(env_kwargs=kwargs, max_turns=play.max_turns)
    changes: dict[str, Any] = {"environments": environments}
    if not _is_plain(record.template):
        dropped.append("`template`")
        changes["template"] = None
    if dropped:
        warn_once(
            f"{model} was trained with {', '.join(dropped)}. A model from the hub may not choose "
            "code, files or servers, so give these settings yourself"
        )
    return record.model_copy(update=changes)


def _is_plain(value: Any) -> bool:
    """Return whether a value is a number, a flag, a single word, or a list of these."""
    if isinstance(value, list | tuple):
        return all(map(_is_plain, value))
    if isinstance(value, str):
        return re.fullmatch(r"[\w-]*", value) is not None
    return not isinstance(value, Mapping)


def read_player_record(folder: str) -> PlayRecord:
    """Return how a run, or its policy, plays that chooses from lists of commands.

    Its settings say that, unless its turn limit has grown: then the policy has a record.
    """
    path = Path(folder).expanduser()
    stored = [file for file in (path / FILE, path / "policy" / FILE) if file.is_file()]
    return _read_file(stored[0]) if stored else read_run_record(folder)


def _read_file(path: Path) -> PlayRecord:
    values = read_config(path)
    check_format(version := values.pop(FORMAT_KEY, None), path)
    values = upgrade_template(values, version, lambda: read_own_template(str(path.parent)))
    return parse_settings(PlayRecord, upgrade_play_record(values, version), str(path))


def read_run_record(folder: str | Path) -> PlayRecord:
    """Return the record that follows from the settings in a run's, or a checkpoint's, folder."""
    if not (settings := read_own_settings(Path(folder).expanduser())):
        return PlayRecord()
    is_built_in = settings["algorithm"] in ALGORITHMS  # a user's file is not run
    return record_of_settings(settings if is_built_in else {**settings, "algorithm": ""})


def _find_folder(model: str) -> Path | None:
    """Return the folder that has a model's record; None for servers and most names."""
    name = strip_backend(model)
    is_folder = name and name.partition(":")[0] not in KINDS and Path(name).expanduser().is_dir()
    if name in SPECIALISTS or is_folder or is_hub_id(name):
        with contextlib.suppress(ModelError):  # loading the model reports it
            return model_folder(name, weights=False).resolve()
    return None
