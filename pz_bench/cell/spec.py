"""What a cell measures, and the names that tables and messages give it."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Self

import pydantic

from pz_agents import algorithms, methods
from pz_agents.config import EpisodeCount, Settings, parse_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.models import change_folder
from pz_agents.models.files.folders import folder_label
from pz_agents.rollout.episode import NO_LIMIT
from pz_agents.rollout.evaluate import MAX_EPISODES
from pz_agents.sdk._external import command_prefix
from pz_agents.sdk.loading import BUILT_IN, agent_names, is_run, needs_model
from pz_bench.cell.outputs import note_import_writes
from pz_bench.protocol.schema import TEMPLATED, Protocol
from pz_envs._editions import edition_of
from pz_envs.catalog import split_attempts
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.families import short_name

CHOSEN = "auto_chosen"
"""A key of a cell's `train` and `sft`: the names of the settings there that pz has chosen."""


def drop_chosen(train: Mapping[str, Any]) -> dict[str, Any]:
    """Return a cell's `train` or `sft` without the machine, and what pz has chosen for it."""
    chosen = {CHOSEN, "preset_gpus", *train.get(CHOSEN, ())}
    return {name: value for name, value in train.items() if name not in chosen}


class CellSettings(Settings):
    """How a cell is played and trained; a matrix sets these for many cells at once."""

    episodes: EpisodeCount = 5
    """Evaluation episodes, or `all`; if not set, a trained column has its verdict's."""

    max_turns: int = pydantic.Field(default=100, ge=1)
    """Turns of an episode, or of each of its attempts; in a matrix the game's own if not set."""

    max_tokens: int = pydantic.Field(default=100_000, ge=1)
    """Tokens a model may sample in an episode."""

    max_seconds: float | None = pydantic.Field(default=None, gt=0)
    """Wall-clock seconds an episode may take; None: as many as it needs, so that the machine's
    speed decides no score."""

    max_invalid_streak: int = pydantic.Field(default=NO_LIMIT, ge=1)
    """Refused actions in a row that end an episode; the default is no limit."""

    max_repeats: int = pydantic.Field(default=NO_LIMIT, ge=1)
    """Repetitions of one action in one situation that end an episode; the default is no limit."""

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

    max_turns: int | None = None
    """Turn limit; None: that of the further evaluation too."""

    @pydantic.model_serializer(mode="wrap")
    def _leave_out_null(self, dump: pydantic.SerializerFunctionWrapHandler) -> Any:
        return {key: value for key, value in dump(self).items() if value is not None}


@dataclass(frozen=True, slots=True)
class Filled:
    """The values in a cell that pz has filled in, and the user did not write.

    Cells that differ only in this are equal.

    Attributes:
        limits: of the evaluation, such as ``max_turns``.
        train: training settings, from a row's `presets`, from a rule or from a built-in matrix.
        presets: the row's `presets`.
        built_in: names the built-in matrix and its row, if all of `train` is that row's.
        agent_kwargs: the decoding that it has taken from a run beside it.
        seed: whether the matrix names no `seeds`.
        game: names its game as the matrix has written it; empty if no run may add arguments.
    """

    limits: Mapping[str, Any] = field(default_factory=dict, compare=False)
    train: Mapping[str, Any] = field(default_factory=dict, compare=False)
    presets: str = field(default="", compare=False)
    built_in: str = field(default="", compare=False)
    agent_kwargs: Mapping[str, Any] = field(default_factory=dict, compare=False)
    seed: bool = field(default=False, compare=False)
    game: str = field(default="", compare=False)


class Spec(CellSettings):
    """A ``CellSpec`` without its ``id``, which is made of all that is here."""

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

    _filled: Filled = pydantic.PrivateAttr(default_factory=Filled)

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
    def _attempts(self) -> int:
        """The most attempts in one of its episodes."""
        return split_attempts(self.env, self.env_kwargs)[0]

    @property
    def _most_turns(self) -> int:
        """The most turns of an episode with all its attempts, and of its controls."""
        return self.max_turns * (self._attempts + sum(range(2, self._attempts + 1)))

    @property
    def _trains_with_prompt(self) -> bool:
        """Whether its language model learns with the protocol's prompt."""
        return bool(self.protocol.get("training") and self.model and self.is_trained)

    @property
    def _has_prompt(self) -> bool:
        """Whether the protocol's prompt is the one that its model sees."""
        return self.algorithm == TEMPLATED or self._trains_with_prompt

    @property
    def _task_keys(self) -> dict[str, Any]:
        """What tells its column from others with the same environment and arguments."""
        keys = {
            "tasks": list(self.tasks),
            "protocol": self.protocol and self.protocol.get("name", "own"),
        }
        return {key: value for key, value in keys.items() if value}

    @property
    def source(self) -> Self:
        """The cell that trains what plays here; this one where it is no further evaluation."""
        tasks = {key: value for key, value in self.trained_on or () if value is not None}
        source = self.model_copy(update={**tasks, "trained_on": None, "best": False})
        return source._with_default_turns(source.max_turns) if "max_turns" in tasks else source

    @property
    def start(self) -> Self:
        """The cell that trains first: that of ``sft`` where there is one, else the source."""
        changes = {"algorithm": "sft", "train": self.sft, "sft": None, "own_algorithm": False}
        source = self.source
        if not self.sft:
            return source
        chosen = {name: self.sft[name] for name in self.sft.keys() - drop_chosen(self.sft)}
        return source.model_copy(update=changes)._with_filled(Filled(source._filled.limits, chosen))

    def _with_filled(self, filled: Filled) -> Self:
        spec = self.model_copy()
        spec._filled = filled
        return spec

    def _with_default_turns(self, turns: int) -> Self:
        """Return the cell with a turn limit that the user has not written."""
        limits = {**self._filled.limits, "max_turns": turns}
        spec = self.model_copy(update={"max_turns": turns})
        return spec._with_filled(replace(self._filled, limits=limits))

    def _with_episodes(self, count: int) -> Self:
        """Return the cell whose ``source`` plays so many episodes. A further test keeps its own."""
        if self.trained_on is None:
            return self.model_copy(update={"episodes": count})
        source = self.source
        is_test = (self.env, self.env_kwargs) != (source.env, source.env_kwargs)
        own = self.episodes if is_test or self.episodes != source.episodes else count
        tasks = self.trained_on.model_copy(update={"episodes": count})
        return self.model_copy(update={"episodes": own, "trained_on": tasks})

    def _with_source_turns(self, turns: int) -> Self:
        """Return a further evaluation whose source has this turn limit."""
        assert self.trained_on is not None
        own = None if turns == self.max_turns else turns
        return self.model_copy(
            update={"trained_on": self.trained_on.model_copy(update={"max_turns": own})}
        )

    @property
    def _given_agent_kwargs(self) -> dict[str, Any]:
        """The agent's arguments without those that pz has filled in."""
        filled = self._filled.agent_kwargs
        return {name: value for name, value in self.agent_kwargs.items() if name not in filled}

    @property
    def _training_env_kwargs(self) -> dict[str, Any]:
        """The game's arguments that its training is given. Only `train` can name a split."""
        scored = {name: value for name, value in self.env_kwargs.items() if name != "split"}
        return dict(self.train.get("env_kwargs", scored))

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
        if name == methods.LEARN:
            name = f"learn {Path(str(self.train.get('agent', 'own-examples'))).name}"
        elif (
            name != self.algorithm and methods.has_prior(self._selection) and not self._named_model
        ):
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
        return f"{self._shown_player} on {env_name}, seed {self.seed}"

    @property
    def _shown_player(self) -> str:
        """The method with its model and presets."""
        name, presets = self.method, self._other_presets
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
        settings = [self.agent_kwargs, self.env_kwargs, drop_chosen(self.train), *source]
        settings += [drop_chosen(self.sft)] if self.sft else []
        settings += [self._task_keys] if self._task_keys else []
        kwargs = json.dumps(settings, sort_keys=True)
        return (self.player, self.model or "", short_name(self.env), str(self.seed), kwargs)


def mark_own_algorithm[AnySpec: Spec](spec: AnySpec) -> AnySpec:
    """Return ``spec`` with ``own_algorithm`` set where it names one; the user's file is run."""
    if spec.is_trained or not _is_algorithm(spec.algorithm):
        return spec
    return spec.model_copy(update={"own_algorithm": True})


def _is_algorithm(name: str) -> bool:
    with note_import_writes() if ":" in name else contextlib.nullcontext():
        return algorithms.is_algorithm(name)


def short_model(model: str) -> str:
    """Return a model's name without the folders that it lies in; a run's policy by its run."""
    return change_folder(model, folder_label)


def is_trained(algorithm: str) -> bool:
    """Return whether ``algorithm`` is one of pz's that are trained; see ``CellSpec.is_trained``."""
    return algorithm in algorithms.ALGORITHMS or algorithm in algorithms.TRAINERS


def is_guided(algorithm: str) -> bool:
    """Return whether a row's `models` guide the search that ``algorithm`` trains, or its agent.

    `unizero` has no prior, also in a row with language models.
    """
    method = methods.METHODS.get(algorithm)
    if algorithm in (methods.LEARN, "planner") or (method and method.presets):
        return True
    searches = algorithm in algorithms.TRAINERS
    return searches and "language" in algorithms.load_trainer(algorithm).Settings.model_fields


def uses_model(algorithm: str) -> bool:
    """Return whether ``algorithm`` plays with a language model."""
    if algorithm in algorithms.TRAINERS:
        return False
    return _is_algorithm(algorithm) or needs_model(algorithm)


def check_algorithm(algorithm: str) -> None:
    """Raise ConfigError, with the nearest name, when ``algorithm`` is no agent and no trainer."""
    trained = (*algorithms.ALGORITHMS, *algorithms.TRAINERS)
    if ":" in algorithm or algorithm in (*BUILT_IN, *trained):
        return  # `agent_names` reads every installed distribution
    known = dict.fromkeys((*agent_names(), *trained))
    if algorithm not in known and not is_run(algorithm):
        hint = did_you_mean(algorithm, known)
        raise ConfigError(
            f"No algorithm `{algorithm}`.{hint} Known: {', '.join(known)}; or name a trained run's "
            "folder, or your own as package.module:Name or path/file.py:Name."
        )
