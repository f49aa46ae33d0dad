"""What an agent that is a command adds to a cell's id: its words, and the files that it reads.

A file that the program writes is no part of the id. pz cannot look into another process, so it
compares the files before and after a cell, and leaves a note in its cache. A new file is output.
So is one that changed during two cells; a single change may have been the user's edit.
"""

from __future__ import annotations

import contextlib
import glob
import os
import shlex
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.sdk._external import command_prefix, command_words
from pz_agents.sdk.command_files import given_files, reached_paths
from pz_agents.sdk.sources import source_hash
from pz_bench.cell.contents import content, locate
from pz_bench.cell.outputs import COMMAND, OUTPUT, note_output, note_path
from pz_envs.datasets import hash_content
from pz_envs.files import write_atomic

PROGRAM_FILES = "agent_files"
"""The part of a cell's identity that ``hash_inputs`` makes."""

_SCRIPTS = (".py", ".sh", ".js", ".mjs", ".ts", ".rb")


def command_of(algorithm: str, train: Mapping[str, Any]) -> str:
    """Return the agent of a cell if it is a command, such as ``program:COMMAND``; else empty."""
    return next(filter(command_prefix, (algorithm, str(train.get("agent", "")))), "")


def _words_of(agent: str) -> list[str]:
    prefix = command_prefix(agent)
    return command_words(agent.removeprefix(prefix), prefix)


def locate_command(agent: str) -> str:
    """Return the name of an agent that is a program (``external:COMMAND``) with full paths.

    Raises:
        AgentError: it cannot be read.
    """
    words = _words_of(agent)
    located = (word if _is_output(words, word) else locate(word) for word in words)
    return command_prefix(agent) + shlex.join(located)


def command_content(agent: str) -> str:
    """Return the command line in ``external:COMMAND`` with hashes in place of the files it names.

    An interpreter on ``PATH`` goes by its name, wherever it lies. Of folders only the one that is
    run counts: others are mostly written to.

    Raises:
        AgentError: it cannot be read.
    """
    program, *words = command = _words_of(agent)
    name = os.path.basename(program)
    hashed = [name if shutil.which(name) else content(program)]
    for before, word in zip([program, *words], words, strict=False):
        option, equals, value = word.rpartition("=")
        path = Path(value).expanduser()
        if before == "-m":
            module = Path(*word.split("."))
            path = module if module.is_dir() else module.with_suffix(".py")
        is_input = os.path.isfile(path) and not _is_output(command, str(path))
        if is_input or (os.path.isdir(path) and before in (program, "-m")):
            digest = source_hash(str(path)) if path.suffix == ".py" else hash_content(path)
            word = f"{option}{equals}{digest}"
        hashed.append(word)
    return shlex.join(hashed)


def list_inputs(agent: str) -> list[Path]:
    """Return the files that a command's scripts read or start."""
    words = _words_of(agent)
    files = filter(os.path.isfile, reached_paths(words))
    return [file for file in files if not _is_output(words, str(file))]


def hash_inputs(agent: str) -> list[str]:
    """Return the name and the hash of each of ``list_inputs``."""
    return sorted(f"{file.name} {hash_content(file)}" for file in list_inputs(agent))


@contextlib.contextmanager
def note_outputs(agent: str, cell: Path | None = None) -> Iterator[None]:
    """Note which of the files that a command names are written inside this block."""
    words = _words_of(agent) if agent else []
    paths = [*map(str, reached_paths(words)), *(word.rpartition("=")[2] for word in words)]
    before = _stamp(paths)
    try:
        yield
    finally:
        for path, stamp in _stamp(paths).items():
            if stamp != before.get(path) and not (path in before and path.endswith(_SCRIPTS)):
                note = note_path(writer := _writer(words), path)
                if path not in before or (note.exists() and note.read_text() != stamp):
                    note_output(writer, path, cell)
                else:
                    write_atomic(note, stamp)


def _stamp(paths: Sequence[str]) -> dict[str, str]:
    """Return the size and the time of each file among these paths and globs."""
    files = (file for path in paths for file in (glob.glob(path) if "*" in path else [path]))
    stats = {os.path.realpath(file): os.stat(file) for file in files if os.path.isfile(file)}
    return {file: f"{stat.st_size} {stat.st_mtime_ns}" for file, stat in stats.items()}


def _is_output(words: Sequence[str], path: str) -> bool:
    note = note_path(_writer(words), os.path.realpath(path))
    return note.exists() and note.read_text() in (OUTPUT, *_stamp([path]).values())


def _writer(words: Sequence[str]) -> str:
    """Return whose notes a command has: its script's, since another program may read that file."""
    scripts = (os.path.realpath(file) for file in given_files(words) if file.suffix in _SCRIPTS)
    return COMMAND + next(scripts, os.path.basename(words[0]))
