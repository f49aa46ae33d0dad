"""Which tasks a model was trained on, and how many of an evaluation's tasks are among them.

A model's folder holds the keys of these tasks in ``trained_tasks.json``, with those of every model
that it started from. A key is a hash, so the file reveals no data. A question or a puzzle is known
by its text, whatever file it is in. A task of pz's other environments is known by its id, and one
of a user's environment by its id, its first observation and its instruction.
"""

import contextlib
import functools
import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence, Set
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.settings import DATA_ENV
from pz_agents.errors import ModelError
from pz_agents.models import change_folder, find_recipe_model, is_hub_id, model_folder
from pz_agents.models._specs import SPECIALISTS, find_folder
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.files.folders import read_config
from pz_agents.types import Trajectory
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs._records.record import RowError
from pz_envs._records.splits import question_key
from pz_envs.catalog import find
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic
from pz_envs.mathqa.questions import flatten_prompt

TASKS_FILE = "trained_tasks.json"

_PUZZLES = ("countdown", "sokoban")
"""Families whose first observation is the whole task."""


class Overlap(NamedTuple):
    """How many of ``total`` different evaluated tasks were ``trained`` on."""

    trained: int
    total: int

    @property
    def text(self) -> str:
        """One line for the console; empty if no task was trained on."""
        if not self.trained:
            return ""
        partly = "partly " if self.trained < self.total else ""
        return (
            f"{self.trained:,} of {self.total:,} evaluated tasks were trained on, so the score is "
            f"{partly}on training data"
        )


def count_trained(trained: Set[str] | None, keys: Iterable[str]) -> Overlap:
    """Count the different ``keys`` and those among ``trained``. An empty key is no task."""
    evaluated = set(keys) - {""}
    known = trained or set()
    # Records of earlier releases have a key without the part that the instruction adds.
    count = sum(key in known or key.partition("+")[0] in known for key in evaluated)
    return Overlap(count, len(evaluated))


def task_key(env_id: str, task_id: str, first_observation: str, instruction: str = "") -> str:
    """Return the key of a task; empty for an episode that failed before it had one."""
    if not (task_id or first_observation):
        return ""
    family = _find_family(env_id)
    if family in ("data", "math"):
        return _question_key(first_observation)
    if family in _PUZZLES:
        return _hash(family, first_observation)
    if family:
        return _hash(family, task_id, "")
    key = _hash(family, task_id, first_observation)
    return f"{key}+{_hash(instruction)}" if instruction else key


def episode_key(episode: Trajectory) -> str:
    """Return the key of the task that an episode played."""
    first = episode.steps[0].observation if episode.steps else episode.final_observation
    return task_key(episode.env_id, episode.task_id, first, episode.instruction)


def chat_key(messages: Sequence[Mapping[str, Any]]) -> str:
    """Return the key of a data set's row. The last reply, which is what is learned, is ignored."""
    asked = [number for number, message in enumerate(messages) if message["role"] == "user"]
    prompt: Any = messages[: asked[-1] + 1] if asked else messages
    try:
        return _question_key(flatten_prompt(prompt).text)
    except RowError:
        return _question_key("".join(message["content"] or "" for message in prompt))


def read_trained(model: str | Path | None) -> frozenset[str] | None:
    """Return the keys of the tasks that a model was trained on; None if it has no record.

    ``model`` is anything that ``--model`` takes, or the folder of a run of any algorithm.

    Raises:
        NewerFormatError: a later release wrote the record.
        WrongModelError: it is damaged.
    """
    folders: list[Path] = []

    def note(folder: str) -> str:
        folders.append(Path(folder).expanduser())
        return folder

    if isinstance(model, Path):
        folders.append(model)
    elif recipe := find_recipe_model(model):
        folders.append(recipe.folder)
    elif model in SPECIALISTS:
        folders.append(model_folder(model))
    elif is_hub_id(name := strip_backend(model or "")):
        with contextlib.suppress(ModelError):  # whoever plays it has fetched it
            folders.append(find_folder(name, weights=False, download=False))
    elif model and not model.startswith("openai:"):  # its folder holds a tokenizer only
        change_folder(model, note)
    for folder in folders:
        # PriorZero's language model is in policy/language, and was trained on the policy's tasks.
        above = [folder.parent] if folder.parts[-2:] == ("policy", "language") else []
        for place in (*above, folder, folder / "policy"):
            if (place / TASKS_FILE).is_file():
                record = read_config(place / TASKS_FILE)
                check_format(record.get(FORMAT_KEY), place / TASKS_FILE)
                return frozenset(record["tasks"])
    return None


def write_trained(folder: Path, keys: Iterable[str], start: str | Path = "") -> None:
    """Record in a model's folder the tasks of ``keys``, and those of the model ``start``."""
    tasks = {*keys, *(read_trained(start) or ())} - {""}
    record = {FORMAT_KEY: FORMAT_VERSION, "tasks": sorted(tasks)}
    write_atomic(folder / TASKS_FILE, json.dumps(record))


@functools.lru_cache(maxsize=256)
def _find_family(env_id: str) -> str:
    """Return the family of one of pz's own environments; empty for any other."""
    if env_id in (DATA_ENV, QUESTIONS_ENV):
        return "data"
    try:
        row = find(env_id)
    except ConfigError:  # a stored episode of an environment that is not installed here
        return ""
    is_shipped = row.entry_point.startswith("pz_envs.") and ".foreign" not in row.entry_point
    return row.family if is_shipped else ""


def _question_key(text: str) -> str:
    return _hash("question", str(question_key([{"role": "user", "content": text}])))


def _hash(*parts: str) -> str:
    return hashlib.sha256("\x1f".join(parts).encode(errors="replace")).hexdigest()[:16]
