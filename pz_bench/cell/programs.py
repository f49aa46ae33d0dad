"""What an agent that is a command adds to a cell's id: its words, and the files that it reads.

pz cannot look into another process, so every file in the program's folders counts, unless its
option ``files`` lists them. A file that changed during a cell is output only for as long as it
stays as that cell left it, so a later edit always counts.
"""

import contextlib
import os
import shlex
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents.sdk._external import command_prefix, command_words
from pz_agents.sdk.folder_files import given_files, list_command_files
from pz_agents.sdk.sources import source_files, source_hash
from pz_bench.cell.contents import content, locate
from pz_bench.cell.outputs import COMMAND, note_output, note_path
from pz_envs._file_journal import hash_if_present
from pz_envs.datasets import hash_content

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
    located = (word if _is_output(word) else locate(word) for word in words)
    return command_prefix(agent) + shlex.join(located)


def command_content(agent: str) -> str:
    """Return the command line in ``external:COMMAND`` with hashes in place of the files it names.

    An interpreter on ``PATH`` goes by its name, wherever it lies. Of folders only the one that is
    run counts: others are mostly written to.

    Raises:
        AgentError: it cannot be read.
    """
    program, *words = _words_of(agent)
    name = os.path.basename(program)
    hashed = [name if shutil.which(name) else content(program)]
    for before, word in zip([program, *words], words, strict=False):
        option, equals, value = word.rpartition("=")
        path = Path(value).expanduser()
        if before == "-m":
            module = Path(*word.split("."))
            path = module if module.is_dir() else module.with_suffix(".py")
        is_input = os.path.isfile(path) and not _is_output(path)
        if is_input or (os.path.isdir(path) and before in (program, "-m")):
            digest = source_hash(str(path)) if path.suffix == ".py" else hash_content(path)
            word = f"{option}{equals}{digest}"
        hashed.append(word)
    return shlex.join(hashed)


def hash_inputs(agent: str, options: Mapping[str, Any]) -> list[str]:
    """Return the path and the hash of each further file that a command may read.

    ``command_content`` has its scripts and what they import, and the agent's ``options`` have the
    ``files`` that they list.
    """
    if "files" in options:
        return []
    words = _words_of(agent)
    scripts = (str(file) for file in given_files(words) if file.suffix == ".py")
    imported = {file for script in scripts for file in source_files(script)}
    files = (file for file in set(list_command_files(words)) - imported if not _is_output(file))
    return sorted(f"{os.path.relpath(file)} {hash_if_present(str(file))}" for file in files)


@contextlib.contextmanager
def note_outputs(agent: str, cell: Path | None = None) -> Iterator[None]:
    """Note which files in a command's words and folders are written inside this block."""
    before = _hash_files(agent)
    try:
        yield
    finally:
        for file, digest in _hash_files(agent).items():
            if digest != before.get(file) and not (file in before and file.suffix in _SCRIPTS):
                note_output(COMMAND + digest, os.path.realpath(file), cell)


def _hash_files(agent: str) -> dict[Path, str]:
    if not agent:
        return {}
    words = _words_of(agent)
    files = (*given_files(words[1:]), *list_command_files(words))
    return {file: hash_if_present(str(file)) for file in files}


def _is_output(path: str | Path) -> bool:
    real = os.path.realpath(os.path.expanduser(path))
    return note_path(COMMAND + hash_if_present(real), real).exists()
