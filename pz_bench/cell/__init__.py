"""One cell of the matrix: what is measured, under which name, and what came of it.

A cell is one (algorithm, environment, model, seed) with its budget. Its id is a hash of everything
that can change the number: the settings, the weights' and the data's identity, the package
versions and the source of a user's agent or algorithm. Labels, job counts, folders and pz's own
version are not in it. Two machines that would measure the same number give the cell the same id.

A further evaluation of what a cell has trained, on other tasks or of its best checkpoint, is a cell
too. It trains nothing; the cell whose weights it plays with is its ``source``. A cell with ``sft``
trains on from the weights of another cell, its ``start``.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib.metadata
import importlib.util
import json
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Any, get_args

import pydantic

from pz_agents import algorithms, methods
from pz_agents.config import EpisodeCount, Settings, parse_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.models import change_folder, model_identity
from pz_agents.models.files.folders import folder_label
from pz_agents.policy_records.play import EnvPlay, PlayRecord, read_play_record, record_of_settings
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.rollout.evaluate import MAX_EPISODES
from pz_agents.sdk._external import command_prefix
from pz_agents.sdk.loading import agent_names, installed_agent, is_program, is_run, needs_model
from pz_agents.training import checkpoint
from pz_agents.training.configure.loading import build_settings
from pz_bench._legacy.ids import ID_VERSION, drop_new_defaults
from pz_bench.cell.contents import (
    PZ_CODE,
    content,
    data_contents,
    data_identity,
    full_path,
    hash_source,
    is_pz_code,
    is_written,
    locate,
    locate_data,
    map_texts,
    texts_in,
)
from pz_bench.cell.corrections import find_corrections
from pz_bench.cell.programs import (
    PROGRAM_FILES,
    command_content,
    command_of,
    hash_inputs,
    locate_command,
)
from pz_bench.protocol.schema import Protocol
from pz_envs._editions import edition_of
from pz_envs._version import PACKAGES
from pz_envs.catalog import engine_module, find, rows
from pz_envs.datasets import hash_content
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.families import short_name
from pz_envs.files import sha256_file
from pz_envs.seeding import derive_seed, evaluation_seed

Identity = Mapping[str, Any]


class CellSettings(Settings):
    """How a cell is played and trained; a matrix sets these for many cells at once."""

    episodes: EpisodeCount = 5
    """Evaluation episodes, or `all`: each task of a finite set once."""

    max_turns: int = pydantic.Field(default=100, ge=1)
    """Turns an episode may take; in a matrix the environment's own, if it is not set."""

    max_tokens: int = pydantic.Field(default=100_000, ge=1)
    """Tokens a model may read and write in an episode."""

    max_seconds: float | None = pydantic.Field(default=None, gt=0)
    """Wall-clock seconds an episode may take; None: as many as it needs, so that the machine's
    speed decides no score."""

    max_invalid_streak: int = pydantic.Field(default=10, ge=1)
    """Refused actions in a row that end an episode."""

    max_repeats: int = pydantic.Field(default=20, ge=1)
    """Repetitions of one action in one situation that end an episode."""

    agent_kwargs: Mapping[str, Any] = {}
    """Arguments for the agent's constructor."""

    env_kwargs: Mapping[str, Any] = {}
    """Arguments for the environment, beside those of its catalogue row."""

    train: Mapping[str, Any] = {}
    """Training settings (`pz_agents.training.settings.TrainSettings`) of a trained algorithm."""

    sft: Mapping[str, Any] | None = None
    """Settings of an imitation run before the training; None: start from the model itself."""

    tasks: tuple[pydantic.NonNegativeInt, ...] = ()
    """The tasks to evaluate on, by their place in the environment's split, from 0."""

    protocol: Mapping[str, Any] = {}
    """The prompt, restarts and score of the evaluation, in place of pz's own."""

    @pydantic.model_validator(mode="before")
    @classmethod
    def _leave_out_null(cls, values: Any) -> Any:
        """Treat a key that is null as one that is not there."""
        if isinstance(values, Mapping):
            return {key: value for key, value in values.items() if value is not None}
        return values

    @pydantic.field_validator("episodes")
    @classmethod
    def _check_some(cls, value: int | str) -> int | str:
        if value == 0:
            raise ValueError("a cell plays at least one episode")
        if isinstance(value, int) and value > MAX_EPISODES:
            raise ValueError(f"a cell plays at most {MAX_EPISODES:,} episodes")
        return value


class Tasks(Settings):
    """What a cell is evaluated on."""

    env: str
    """An environment's id."""

    env_kwargs: Mapping[str, Any] = {}
    """Arguments for the environment."""

    episodes: int
    """Evaluation episodes."""

    agent_kwargs: Mapping[str, Any] | None = None
    """Arguments for the agent; None: those of the further evaluation too."""

    @pydantic.model_serializer(mode="wrap")
    def _leave_out_null(self, dump: pydantic.SerializerFunctionWrapHandler) -> Any:
        return {key: value for key, value in dump(self).items() if value is not None}


class CellSpec(CellSettings):
    """What one cell measures; everything here can change the number."""

    algorithm: str
    """An agent or a training algorithm: a name, `package.module:Name` or `path/file.py:Name`."""

    env: str
    """An id of pz_envs, `path/file.py:Name`, `package.module:Name`, or `package:Id` for one that
    the package registers with Gymnasium."""

    model: str | None = None
    """The language model; None for agents without one."""

    seed: int = pydantic.Field(default=0, ge=0)
    """Moves the agent's own randomness and the training; the instances are the same for all."""

    episodes: int = pydantic.Field(default=5, ge=1)
    """Evaluation episodes."""

    trained_on: Tasks | None = None
    """The tasks of the cell whose trained weights play here; in all else that cell is this one."""

    best: bool = False
    """That cell's best checkpoint plays, and not its last."""

    own_algorithm: bool = False
    """`algorithm` names a user's training algorithm. Planning sets this, so that reports need not
    run the user's file."""

    run_method: str = ""
    """Where `algorithm` is the folder of a trained run, its method. Planning sets this, so that
    reports need not read the folder."""

    @pydantic.model_serializer(mode="wrap")
    def _leave_out_source(self, dump: pydantic.SerializerFunctionWrapHandler) -> Any:
        """Write nothing about a source or a start that is not there: ids are made of this."""
        absent = [] if self.trained_on else ["trained_on", "best"]
        absent += [
            name
            for name in ("sft", "own_algorithm", "run_method", "tasks", "protocol")
            if not getattr(self, name)
        ]
        return {key: value for key, value in dump(self).items() if key not in absent}

    def read_protocol(self) -> Protocol | None:
        """Return the cell's protocol, if it has one; raises ConfigError for a wrong key."""
        return parse_settings(Protocol, self.protocol, "protocol") if self.protocol else None

    @property
    def _task_keys(self) -> dict[str, Any]:
        """What tells its column from others with the same environment and arguments."""
        keys = {
            "tasks": list(self.tasks),
            "protocol": self.protocol and self.protocol.get("name", "own"),
        }
        return {key: value for key, value in keys.items() if value}

    @property
    def source(self) -> CellSpec:
        """The cell that trains what plays here; this one where it is no further evaluation."""
        tasks = {key: value for key, value in self.trained_on or () if value is not None}
        return self.model_copy(update={**tasks, "trained_on": None, "best": False})

    @property
    def start(self) -> CellSpec:
        """The cell that trains first: that of ``sft`` where there is one, else the source."""
        changes = {"algorithm": "sft", "train": self.sft, "sft": None, "own_algorithm": False}
        return self.source.model_copy(update=changes if self.sft else {})

    @property
    def plays_otherwise(self) -> bool:
        """Whether this is one of the `players` of a trained cell."""
        return self.agent_kwargs != self.source.agent_kwargs

    @property
    def is_trained(self) -> bool:
        """Whether what plays was trained, by this cell or by its source."""
        return self.own_algorithm or is_trained(self.algorithm)

    @property
    def trains(self) -> bool:
        """Whether this cell trains before it is evaluated."""
        return self.trained_on is None and self.is_trained

    @property
    def id(self) -> str:
        """The cell's id on this machine, now; a stored cell keeps the id it was stored under."""
        return cell_id(identity(self))

    @property
    def player(self) -> str:
        """Who plays, as a table shows it: an agent from a file by file name, not by folder."""
        if self.best:
            return f"{self.source.player} (best)"
        if self.run_method:
            return folder_label(self.algorithm)
        if self.sft:
            return f"sft+{algorithms.short_name(self.algorithm)}"
        if prefix := command_prefix(self.algorithm):
            words = self.algorithm.removeprefix(prefix).split(" ")
            names = (Path(word).name if Path(word).is_file() else word for word in words)
            return f"{prefix}{' '.join(names)}"
        location, colon, name = self.algorithm.rpartition(":")
        is_file = colon and location.endswith(".py")
        return f"{Path(location).name}:{name}" if is_file else self.algorithm

    @property
    def _selection(self) -> dict[str, Any]:
        """The settings that select the method."""
        return {**self.train, "algorithm": self.algorithm}

    @property
    def method(self) -> str:
        """``player`` under the name of the method that runs, whichever spelling selected it.

        `graph` stays: it never named another method, and scripts select rows by it.
        """
        if self.algorithm not in algorithms.TRAINERS or self.algorithm == "graph":
            return self.run_method or self.player
        name = methods.method_name(self._selection)
        if name != self.algorithm and methods.has_prior(self._selection) and not self._named_model:
            name += " with prior"
        return f"{name} (best)" if self.best else name

    @property
    def _other_presets(self) -> str:
        """The presets of its training that ``method`` does not imply."""
        return ",".join(methods.other_presets(self._selection))

    @property
    def title(self) -> str:
        """One line that names the cell to a person."""
        if self.env == QUESTIONS_ENV:
            return self._title_on(f"Questions ({Path(str(self.env_kwargs.get('path'))).name})")
        return self._title_on(short_name(self.env))

    def _title_with(self, data_hashes: Mapping[str, str] | None) -> str:
        """Return the title, with a stand-in for a benchmark under its own name.

        Args:
            data_hashes: ``data`` of the cell's identity; None looks at this machine's files.
        """
        edition = edition_of(self.env, self.env_kwargs, data_hashes)
        return self.title if edition is None else self._title_on(edition.name)

    def _title_on(self, env_name: str) -> str:
        return f"{self._who(self.method, self._other_presets)} on {env_name}, seed {self.seed}"

    def _json_title(self, title: str) -> str:
        """Return ``title`` with the trainer's name and all presets, as programs have read it."""
        shown = self._who(self.method, self._other_presets)
        return title.replace(shown, self._who(self.player, self.train.get("preset")), 1)

    def _who(self, name: str, presets: str | None) -> str:
        model = f" {short_model(self._named_model)}" if self._named_model else ""
        has_presets = presets and self.algorithm in algorithms.TRAINERS
        return f"{name}{model} ({presets})" if has_presets else f"{name}{model}"

    @property
    def _named_model(self) -> str | None:
        """The model or the run that plays, or the prior that the training settings name."""
        if self.run_method:
            return self.algorithm
        language = self.train.get("language")
        prior = language.get("model") if isinstance(language, Mapping) else self.train.get("model")
        return self.model or (str(prior) if prior else None)

    @property
    def slot(self) -> tuple[str, ...]:
        """The place in a table that this cell fills; a newer cell of the same slot replaces it."""
        source = [self.source.env, self.source.env_kwargs] if self.trained_on else []
        settings = [self.agent_kwargs, self.env_kwargs, self.train, *source]
        settings += [self.sft] if self.sft else []
        settings += [self._task_keys] if self._task_keys else []
        kwargs = json.dumps(settings, sort_keys=True)
        return (self.player, self.model or "", short_name(self.env), str(self.seed), kwargs)


def short_model(model: str) -> str:
    """Return a model's name without the folders that it lies in; a run's policy by its run."""
    return change_folder(model, folder_label)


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


def located(spec: CellSpec) -> CellSpec:
    """Return ``spec`` with every path in it written out, so that one cell has one form.

    Raises:
        ConfigError: the environment does not exist.
    """
    spec = mark_own_algorithm(spec)
    given = spec.model_dump(mode="json")
    train = _map_settings(spec, given["train"], locate)
    if command_prefix(agent := str(given["train"].get("agent", ""))):
        train["agent"] = locate_command(agent)
    if "env_kwargs" in train:
        train["env_kwargs"] = locate_data(spec.env, given["train"]["env_kwargs"])
    program = command_prefix(spec.algorithm)
    values = {
        "algorithm": (locate_command if program else locate)(spec.algorithm),
        "env": find(spec.env).id,
        "model": None if spec.model is None else change_folder(spec.model, full_path),
        "env_kwargs": locate_data(spec.env, given["env_kwargs"]),
        "agent_kwargs": _map_read(spec, given["agent_kwargs"], locate),
        "train": train,
        "sft": located(spec.start).train if spec.sft else None,
    }
    return spec.model_copy(update=values)


def mark_own_algorithm(spec: CellSpec) -> CellSpec:
    """Return ``spec`` with ``own_algorithm`` set where it names one; the user's file is run."""
    if spec.is_trained or not algorithms.is_algorithm(spec.algorithm):
        return spec
    return spec.model_copy(update={"own_algorithm": True})


def identity(spec: CellSpec) -> dict[str, Any]:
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
    settings["env_kwargs"] = data_contents(spec.env, settings["env_kwargs"])
    settings["agent_kwargs"] = _map_read(spec, settings["agent_kwargs"], content)
    if spec.sft:
        settings |= {"sft": spec.start.id, "training_seed": _decided(spec.source)["seed"]}
    envs = [spec.env]
    if spec.trained_on is not None:
        settings["train"], settings["trained_on"], envs = {}, spec.source.id, []
    elif trained:
        settings["train"], envs = _training(spec)
    if spec.algorithm in methods.METHODS:  # every spelling of a method is one cell
        settings["algorithm"] = methods.select_trainer(spec._selection)["algorithm"]
    versions = dict(_versions(spec.env, spec.model is not None, trained))
    if installed is not None and installed.dist is not None:
        versions[installed.dist.name] = installed.dist.version
    corrections = find_corrections(training_settings(spec)) if spec.trains else []
    corrections += ["program-plays-as-trained"] if plays_trained_in_program(spec) else []
    command = "" if spec.trained_on else command_of(spec.algorithm, spec.train)
    optional = {"corrections": corrections, PROGRAM_FILES: command and hash_inputs(command)}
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


def plays_trained_in_program(spec: CellSpec) -> bool:
    """Return whether a program takes its sampling from the run that trained its model."""
    if spec.is_trained or spec.model is None or ":" not in spec.algorithm:
        return False
    if {"temperature", "max_new_tokens"} <= spec.agent_kwargs.keys():
        return False
    return read_run_settings(spec.model) is not None and is_program(spec.algorithm)


def _map_read(spec: CellSpec, value: Any, change: Callable[[str], str]) -> Any:
    """Apply ``change`` to the texts in ``value`` but those that say where the agent writes."""
    player = spec.player
    return map_texts(value, lambda text: text if is_written(player, text) else change(text))


def _map_settings(spec: CellSpec, train: Mapping[str, Any], change: Callable[[str], str]) -> Any:
    """Apply ``change`` to the texts in training settings, but not to words such as ``cosine``.

    A folder may have the name of a preset or of a setting's value by chance.
    """

    def change_unless_word(text: str) -> str:
        is_word = os.path.isdir(text) and spec.is_trained and text in _setting_words(spec)
        return text if is_word else change(text)

    return {
        key: value if key == "preset" else map_texts(value, change_unless_word)
        for key, value in train.items()
    }


def _setting_words(spec: CellSpec) -> set[str]:
    """Return the fixed words among which the training settings and options of a cell choose."""
    kinds: list[Any] = [algorithms.load_trainer(spec.algorithm).Settings]
    if uses_model(spec.algorithm):
        kinds.append(type(algorithms.load_algorithm(spec.algorithm).defaults))
    words: set[str] = set()
    for kind in kinds:
        if isinstance(kind, str):
            words.add(kind)
        elif get_args(kind):
            kinds += get_args(kind)
        elif isinstance(kind, type) and issubclass(kind, pydantic.BaseModel):
            annotations = (field.annotation for field in kind.model_fields.values())
            kinds += [annotation for annotation in annotations if annotation not in kinds]
    return words


def _training(spec: CellSpec) -> tuple[dict[str, Any], list[str]]:
    """Return what of the training settings can change a weight, and the environments it plays."""
    training = training_settings(spec)
    settings = training.identity()
    drop_new_defaults(settings, training)
    env_kwargs = data_contents(spec.env, settings.pop("env_kwargs"))
    read = {key: value for key, value in settings.items() if key not in _decided(spec)}
    played = {spec.env, *({row.id for row in rows()} & set(texts_in(read)))}
    hashed = _map_settings(spec, read, functools.partial(content, player=spec.player))
    if prefix := command_prefix(read.get("agent", "")):
        hashed["agent"] = prefix + command_content(read["agent"])
    return hashed | {"env_kwargs": env_kwargs}, sorted(played)


@functools.cache
def code_version() -> str:
    """Return the hash of the sources of our three packages as they lie here: 16 hex digits.

    It is recorded with a cell and is no part of its id: most changes of code change no number.
    """
    digest = hashlib.blake2b(digest_size=8)
    for package in ("pz_envs", "pz_agents", "pz_bench"):
        spec = importlib.util.find_spec(package)
        for folder in (spec.submodule_search_locations if spec else None) or ():
            for path in sorted(Path(folder).rglob("*.py")):
                name = f"{package}/{path.relative_to(folder).as_posix()}"
                digest.update(f"{name} {sha256_file(path)}\n".encode())
    return digest.hexdigest()


def is_trained(algorithm: str) -> bool:
    """Return whether ``algorithm`` is one of pz's that are trained; see ``CellSpec.is_trained``."""
    return algorithm in algorithms.ALGORITHMS or algorithm in algorithms.TRAINERS


def is_guided(algorithm: str) -> bool:
    """Return whether a row's `models` guide the search that ``algorithm`` trains.

    `planner` and `unizero` stay without a prior: matrices list them beside language models.
    """
    if (method := methods.METHODS.get(algorithm)) and method.presets:
        return True
    searches = algorithm in algorithms.TRAINERS
    return searches and "language" in algorithms.load_trainer(algorithm).Settings.model_fields


def training_settings(spec: CellSpec) -> Any:
    """Return how a trained cell is trained: ``spec.train`` over what the cell itself decides.

    Raises:
        ConfigError: ``spec.train`` has an unknown or wrong setting, one that the cell decides, or
            one that would put processes outside the cell's own GPUs.
    """
    spec = spec.source
    decided = _decided(spec)
    for key in decided.keys() & spec.train.keys():
        raise ConfigError(f"{spec.title}: `train.{key}` is the cell's own; set it in the row")
    given = {"env_kwargs": spec.env_kwargs, **spec.train, **decided}
    settings = build_settings(given, f"{spec.title}: train", record=_starting_record(spec))
    for key in ("runtime", "resources"):
        if (value := getattr(settings, key, None)) and value != "local":
            raise ConfigError(
                f"{spec.title}: `train.{key}` is {value}, and pz-bench places a cell's processes "
                "itself, on one machine. Leave it out, and any preset that sets it. `engines` and "
                "`learner_ranks` ask for GPUs; for a cluster: pz-bench run --ray ADDRESS"
            )
    return settings


def _starting_record(spec: CellSpec) -> PlayRecord:
    """Return how the model that a cell's training starts from plays.

    The arguments of its environments are left out: the matrix decides the tasks.
    """
    if spec.sft:
        record = record_of_settings(training_settings(spec.start).resolved())
    else:
        record = read_play_record(spec.model)
    limits = {env: EnvPlay(max_turns=play.max_turns) for env, play in record.environments.items()}
    return record.model_copy(update={"environments": limits})


def _decided(spec: CellSpec) -> dict[str, Any]:
    """Return the training settings that the cell itself decides."""
    # With the seed of its sft, a run would be given the very tasks whose solutions it was shown.
    seed = derive_seed(spec.seed, "after sft") % 2**31 if spec.sft else spec.seed
    decided: dict[str, Any] = {"algorithm": spec.algorithm, "env": spec.env, "seed": seed}
    return decided | ({"model": spec.model} if uses_model(spec.algorithm) else {})


def uses_model(algorithm: str) -> bool:
    """Return whether ``algorithm`` plays with a language model."""
    if algorithm in algorithms.TRAINERS:
        return False
    return algorithms.is_algorithm(algorithm) or needs_model(algorithm)


def check_algorithm(algorithm: str) -> None:
    """Raise ConfigError, with the nearest name, when ``algorithm`` is no agent and no trainer."""
    known = dict.fromkeys((*agent_names(), *algorithms.ALGORITHMS, *algorithms.TRAINERS))
    if ":" not in algorithm and algorithm not in known and not is_run(algorithm):
        hint = did_you_mean(algorithm, known)
        raise ConfigError(
            f"No algorithm `{algorithm}`.{hint} Known: {', '.join(known)}; or name a trained run's "
            "folder, or your own as package.module:Name or path/file.py:Name."
        )


def _data(spec: CellSpec, envs: Sequence[str]) -> dict[str, str]:
    """Return the hashes of the files that are played, and of others that training plays."""
    played = data_identity(spec.env, spec.env_kwargs, spec.player)
    trained: dict[str, str] = {}
    for env in envs:
        prefix = "train" if env == spec.env else f"train {env}"
        env_kwargs = spec.train.get("env_kwargs", spec.env_kwargs)
        for name, digest in data_identity(env, env_kwargs, spec.player).items():
            if digest not in played.values():
                trained[f"{prefix} {name}"] = digest
    return played | trained


def _policy_hash(run: str) -> str:
    """Return the hash of what a run has trained, whatever else its folder holds."""
    folder = Path(run)
    if not (folder / "policy").is_dir():
        folder = checkpoint.newest(folder / "checkpoints") or folder
    return hash_content(folder / "policy" if (folder / "policy").is_dir() else folder)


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
    return dict.fromkeys(PACKAGES, ID_VERSION) | versions
