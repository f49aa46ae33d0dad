"""What a run learns beside its weights: the algorithm's state and the agent's memory.

Each of the two is a folder that its ``save`` wrote. The run's process lets them learn once a step.
Their files go into each checkpoint, and with the weights to every process that plays.
"""

import contextlib
import logging
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.algorithms import Algorithm
from pz_agents.algorithms.state import StateFactory
from pz_agents.config import Settings
from pz_agents.errors import AgentError, AlgorithmError
from pz_agents.models import MEMORY_FOLDER
from pz_agents.models.protocol import LanguageModel
from pz_agents.sdk.agent_state import seed_global_generators
from pz_agents.sdk.frozen import Learner
from pz_agents.sdk.learning import (
    call_method,
    explain_other_purpose,
    list_missing_methods,
    read_stats,
    save_learner,
)
from pz_agents.sdk.loading import construct_agent, find_memory
from pz_agents.sdk.round_trip import describe_dropped, describe_lost, hash_attributes, list_lost
from pz_agents.types import Step, Trajectory
from pz_envs._records.splits import warn_once

Files = Mapping[str, bytes]
"""The content of files by their paths in a checkpoint."""

STATE, AGENT = "state", "agent"
"""The names of the two parts, with which their metrics begin."""

_COMMANDS = "admissible_commands"

_logger = logging.getLogger(__name__)


class _Part(NamedTuple):
    """What makes the objects of a state or a memory, and its folder in a checkpoint."""

    factory: StateFactory | Learner
    path: str


class Learned(NamedTuple):
    """The files after a step's learning, and the stats that ``learn`` returned."""

    files: Files
    metrics: dict[str, float]


class RunState:
    """The saved state and memory of one run, in one process.

    Attributes:
        files: of both parts; empty in a run that has neither. ``load`` replaces them.
    """

    def __init__(
        self, algorithm: Algorithm, options: Settings, model: LanguageModel, seed: int
    ) -> None:
        self.files: Files = {}
        self._model, self._seed = model, seed
        self._parts: dict[str, _Part] = {}
        self._temporary: tempfile.TemporaryDirectory[str] | None = None
        if algorithm.state is not None:
            self.add(STATE, StateFactory(algorithm.state, options, seed), STATE)

    def __bool__(self) -> bool:
        return bool(self._parts)

    @property
    def has_memory(self) -> bool:
        """Whether the run's agent learns."""
        return AGENT in self._parts

    @property
    def _folder(self) -> Path:
        self._temporary = self._temporary or tempfile.TemporaryDirectory(prefix="pz-states-")
        return Path(self._temporary.name)

    def add(
        self, name: str, factory: StateFactory | Learner, path: str, start: Path | None = None
    ) -> None:
        """Add a part that begins as the saved folder ``start``, or else blank."""
        self._parts[name] = _Part(factory, path)
        files = _save(factory.blank, self._parts[name]) if start is None else _read(start, path)
        self.load({**self.files, **files})

    def load_agent(
        self, spec: str, *, model: LanguageModel, kwargs: Mapping[str, Any], training: bool
    ) -> Any:
        """Return the agent ``spec``. One that learns plays with the run's memory, frozen."""
        agent = construct_agent(spec, model=model, kwargs=kwargs)
        if list_missing_methods(agent):
            return agent
        if not self.has_memory and (reason := explain_other_purpose(agent, spec)):
            warn_once(
                f"{reason}, so only its model is trained. For a memory that learns too, write "
                "learn(self, trajectories), save(self, folder) and load(self, folder)"
            )
            return construct_agent(spec, model=model, kwargs=kwargs)
        if not self.has_memory:
            # It learns with the policy itself: the run's limit on a reply is meant for commands.
            learner = Learner(spec, self._model, kwargs, self._seed)
            path = f"policy/{MEMORY_FOLDER}/{type(agent).__name__}"
            self.add(AGENT, learner, path, find_memory(self._model, agent))
        memory = self._folder / self._parts[AGENT].path
        return Learner(spec, model, kwargs, self._seed).freeze(memory, training=training)

    @contextlib.contextmanager
    def restore(self, name: str = STATE) -> Iterator[Any]:
        """Yield a new object of the part ``name``; None if the run has no such part."""
        if name not in self._parts:
            yield None
            return
        factory, path = self._parts[name]
        with factory.restore(self._folder / path, training=True) as restored:
            yield restored

    @contextlib.contextmanager
    def lend_to_program(self) -> Iterator[Any]:
        """Yield what ``restore`` does, for a program that may only read it.

        Raises:
            AlgorithmError: the program has changed it.
        """
        with self.restore() as state:
            before = hash_attributes(state)
            yield state
            if problem := describe_dropped(before, state):
                raise AlgorithmError(problem)

    def note_commands(self, episode: Trajectory) -> Trajectory:
        """Copy an episode's admissible commands into its notes, if a memory is to learn from it.

        Workers and the store pass on notes, but no lists of commands.
        """
        if not self.has_memory:
            return episode
        steps = (
            replace(step, notes={**step.notes, _COMMANDS: step.admissible_commands})
            for step in episode.steps
        )
        return replace(episode, steps=tuple(steps))

    def learn(self, step: int, episodes: Sequence[Trajectory], state: Any) -> Learned:
        """Let each part learn from the episodes that did not fail. ``files`` stay as they are.

        ``state`` is the object of ``restore`` that the credit rule has seen.
        """
        whole = [episode for episode in episodes if episode.status != "failed"]
        if self.has_memory:
            whole = [replace(item, steps=tuple(map(_read_commands, item.steps))) for item in whole]
        files: dict[str, bytes] = {}
        metrics: dict[str, float] = {}
        for name, part in self._parts.items():
            with (
                seed_global_generators(self._seed, "learn", step),
                contextlib.nullcontext(state) if name == STATE else self.restore(name) as learner,
            ):
                before = hash_attributes(learner)
                stats = call_method(learner, "learn", list(whole), part.factory.name)
                saved = _save(learner, part)
                _check_round_trip(part, saved, before, hash_attributes(learner))
            files |= saved
            metrics |= read_stats(stats, name)
        return Learned(files, metrics)

    def load(self, files: Files) -> None:
        """Replace the files of all parts."""
        for part in self._parts.values():
            shutil.rmtree(self._folder / part.path, ignore_errors=True)
        self.files = files
        if self._parts:
            self.write(self._folder)

    def write(self, folder: Path) -> None:
        """Write the files into ``folder``: a checkpoint, or published weights."""
        for part in self._parts.values():
            _write(self.files, part.path, folder / part.path)

    def read(self, folder: Path) -> None:
        """Load what ``write`` wrote. A part that is not there stays as it is."""
        files: dict[str, bytes] = {}
        for factory, path in self._parts.values():
            source = folder / path
            if not source.is_dir():
                _logger.warning("%s has nothing of %s, which begins anew", folder, factory.name)
                source = self._folder / path
            files |= _read(source, path)
        self.load(files)


def _read_commands(step: Step) -> Step:
    """Undo ``RunState.note_commands`` for one step."""
    notes = dict(step.notes)
    listed = notes.pop(_COMMANDS, None)
    return replace(step, notes=notes, admissible_commands=None if listed is None else tuple(listed))


def _save(learner: Any, part: _Part) -> Files:
    with tempfile.TemporaryDirectory(prefix="pz-state-") as folder:
        save_learner(learner, Path(folder), part.factory.name)
        return _read(Path(folder), part.path)


def _read(folder: Path, path: str) -> Files:
    """Return the files in ``folder`` as those of a checkpoint's ``path``."""
    files = sorted(file for file in folder.rglob("*") if file.is_file())
    return {f"{path}/{file.relative_to(folder).as_posix()}": file.read_bytes() for file in files}


def _write(files: Files, path: str, folder: Path) -> None:
    """Write the files of a checkpoint's ``path`` into ``folder``."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        if name.startswith(f"{path}/"):
            file = folder / name.removeprefix(f"{path}/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)


def _check_round_trip(
    part: _Part, saved: Files, before: Mapping[str, int], learned: Mapping[str, int]
) -> None:
    """Refuse attributes that ``learn`` has changed, and that the ``saved`` files lack.

    Raises:
        AlgorithmError: an algorithm's state has one.
        AgentError: an agent has one.
    """
    if learned == before:
        return
    with tempfile.TemporaryDirectory(prefix="pz-state-") as folder:
        _write(saved, part.path, Path(folder))
        with part.factory.restore(Path(folder), training=True) as loaded:
            lost = list_lost(before, learned, loaded)
    if lost:
        error = AlgorithmError if isinstance(part.factory, StateFactory) else AgentError
        raise error(f"{part.factory.name}: {describe_lost(lost)}")
