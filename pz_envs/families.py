"""What a family of environments says of itself: the types of the ``FAMILY`` that its folder has.

A family's folder holds all that is known of it: its ids, what its score means, its data files, what
is missing on a machine and how a chat model is told to play. ``pz_envs.catalog`` collects them.
Functions in a ``FAMILY`` import the engine when they are called, so that listing stays quick.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, NamedTuple

from pz_envs.pickles import unpickle_with_defaults

Kwargs = Mapping[str, Any]

DEFAULT_MAX_TURNS = 100


@dataclass(frozen=True, slots=True)
class EnvRow:
    """One environment id.

    ``kwargs`` are what ``gym.make`` passes; ``train_kwargs`` and ``eval_kwargs`` are added by
    trainers and by the benchmark (disjoint splits). ``metric`` is the number a leaderboard shows.
    ``dataset`` is the folder of its data, None when no data are needed; ``extra`` is what to
    install, None when nothing is. ``expert`` says that there is one (None: only the environment
    knows); it reaches success, or ``expert_score`` where that is not None.
    """

    id: str
    family: str
    entry_point: str
    kwargs: Kwargs = field(default_factory=dict)
    train_kwargs: Kwargs = field(default_factory=dict)
    eval_kwargs: Kwargs = field(default_factory=dict)
    metric: Literal["success", "score_norm"] = "success"
    max_turns: int = DEFAULT_MAX_TURNS
    dataset: str | None = None
    extra: str | None = None
    expert: bool | None = True
    expert_score: float | None = None

    @property
    def name(self) -> str:
        """The id as tables show it; see ``short_name``."""
        return short_name(self.id)

    @property
    def title(self) -> str:
        """A short heading: ``Zork1`` of ``pz/Zork1-v0``, ``Wordle`` of ``wordle.py:Wordle``."""
        if self.entry_point == self.id:
            return self.id.rpartition(":")[2]
        return self.name.removeprefix("pz/").removesuffix("-v0")


def short_name(env_id: str) -> str:
    """Return an id without the folder of the file that it names, which differs between machines."""
    place, _, name = env_id.rpartition(":")
    return f"{os.path.basename(place)}:{name}" if place.endswith(".py") else env_id


class DataFile(NamedTuple):
    """One file: its name below the data set's folder, the sha256 it must have, its source.

    ``convert`` turns what the source gives into text that is kept compressed (``.gz``); the sha256
    is then that of the text. A file with a ``size``, in bytes, may be large. Its ``mirrors`` are
    tried after ``url``.
    """

    name: str
    sha256: str
    url: str
    convert: Callable[[bytes], bytes] | None = None
    size: int | None = None
    mirrors: tuple[str, ...] = ()


class Dataset(NamedTuple):
    """Files that belong together, the folder they live in below a data root, and their licence."""

    name: str
    title: str
    folder: str
    licence: str
    files: tuple[DataFile, ...]


class TaskHashes(NamedTuple):
    """The hash of a set's tasks, and that of its stored solutions if it has any."""

    tasks: str
    solutions: str = ""


@dataclass(frozen=True, slots=True, eq=False)
class TaskSet:
    """Published tasks that come in more than one container; see ``pz_envs._data_identity``.

    reference: file name -> sha256 of the copy that stands for all others.
    download: the same of what ``data get`` writes; empty where those bytes vary.
    hashes: what ``hash_tasks`` returns for every copy.
    find_files: returns the files of this machine's copy, by name.
    hash_tasks: reads such files; raises DataError if they are broken or incomplete.
    folders: the names that an unpacked copy has.
    generated_with: an argument and its value, with which the game reads no data, although its
        family's ``files`` lists this set. Released ids have that list.
    """

    reference: Mapping[str, str]
    download: Mapping[str, str]
    hashes: TaskHashes
    find_files: Callable[[], Mapping[str, Path]]
    hash_tasks: Callable[[Mapping[str, Path]], TaskHashes]
    folders: tuple[str, ...] = ()
    generated_with: tuple[str, str] | None = None


class Download(NamedTuple):
    """A name for ``pz-envs data get``. ``generated_with`` is an argument that plays without it."""

    name: str
    generated_with: str = ""


class _Edition(NamedTuple):
    """Something that is played under a benchmark's id and is not that benchmark.

    name: a short name that replaces the environment's name in tables.
    note: one line that says what was played.
    remedy: how to play the benchmark itself; empty where there is no simple way.
    is_published: its tasks are a published data set too.
    """

    name: str
    note: str
    remedy: str = ""
    is_published: bool = False

    @classmethod
    def own_data(cls, title: str, path: object) -> _Edition:
        """Return the edition for a user's own file or folder, played by the engine of ``title``."""
        name = Path(str(path)).name
        return cls(f"{title} ({name})", f"Tasks from your own {name}, not a published set.")


class Prompt(NamedTuple):
    """How a chat model is told of a family's turns.

    The rules of the game are the environment's own ``info["instruction"]``; how to format a reply
    follows from its ``reply_tag``.

    advice: how to play well, put behind the rules.
    user: a turn, with ``{observation}``.
    commands: put behind the turn where commands are known, with ``{commands}``.
    separator: between commands.
    reminder: what ends a turn.
    history: most past turns that a prompt shows; None is the whole conversation.
    """

    advice: str = ""
    user: str = "{observation}"
    commands: str = "\n\nCommands that do something here: {commands}"
    separator: str = "; "
    reminder: str = "\n\nReply with <think>...</think> and then <action>...</action>."
    history: int | None = None

    def rules(self, instruction: str) -> str:
        """Return what a player is told once: the game's own instruction, and how to play well."""
        return "\n\n".join(filter(None, (instruction, self.advice)))

    def turn(self, observation: str, commands: Sequence[str] | None) -> str:
        """Return what a player is told each turn, without the reminder."""
        shown = self.commands.format(commands=self.separator.join(commands)) if commands else ""
        return self.user.format(observation=observation) + shown


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Family:
    """Environments that share an engine and the meaning of their score.

    name: as rows name it, e.g. ``"jericho"``.
    title: a heading for reports.
    score, success: definitions for reports, a sentence each.
    rows: its environments.
    position: where it stands in tables; families with the same one go by name.
    turns: what a table calls an episode's turns: steps, or attempts at one question.
    module: what a row's ``extra`` installs, where the module is not called as the extra is.
    datasets: what ``pz-envs data get`` can bring.
    prompt: how a chat model is told to play.
    missing: returns what a row lacks to be played here and the command that gets it, else None. It
        is asked when the row's extra is installed.
    files: returns the data files that are played with these arguments, by name: their paths, or
        the hash itself where that is known without the file. None: every file counts that is named
        in the arguments or lies in the data folder.
    has_rooms: its games are text adventures, whose texts say which room the player is in.
    stop_command: a command that leaves its games as they are and takes none of their turns.
    lists_commands: False if its games never list their admissible commands.
    """

    name: str
    title: str
    score: str
    success: str
    rows: tuple[EnvRow, ...] = ()
    position: int = 100
    turns: str = "Steps"
    module: str | None = None
    datasets: tuple[Dataset, ...] = ()
    prompt: Prompt = field(default_factory=Prompt)
    missing: Callable[[EnvRow], str | None] | None = None
    files: Callable[[Kwargs], Mapping[str, Path | str]] | None = None
    # From the arguments and the played files: what stands in for the benchmark (``_editions``).
    _edition: Callable[[Kwargs, Mapping[str, Path | str]], _Edition | None] | None = None
    # Returns what downloads the freely licensed files of these arguments; None if there are none.
    _free_download: Callable[[Kwargs], Callable[[], None] | None] | None = None
    has_rooms: bool = False
    stop_command: str | None = None
    lists_commands: bool = True
    _task_sets: tuple[TaskSet, ...] = ()
    # Returns the download that these arguments need; None if it is here or there is none.
    _missing_download: Callable[[Kwargs], Download | None] | None = None
    # Arguments that only choose among files, so that the files' hashes stand for them in an id.
    _file_arguments: tuple[str, ...] = ()
    # Names the tasks that are played by default, where the same arguments may have meant others.
    # It is part of a cell's id.
    _default_tasks: str = ""
