"""The files that a program may read: all in its script's folder and in the working folder.

pz cannot see what another process opens, and does not guess it from the script. Left out are only
hidden and installed files, logs, notebooks, matrices, large data sets, and what pz itself writes.
"""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from pz_agents._user_code import is_library_file
from pz_agents.errors import WrongAgentError
from pz_envs.datasets import cache_dir, download_root

OUTPUT_FOLDERS = frozenset({"runs", "leaderboards", "__pycache__"})
"""The folders that are written during a benchmark, by default."""

_SKIPPED_SUFFIXES = (".log", ".out", ".ipynb")
_DATA_SET_FILES = 1000
"""A subfolder with more files than this is a data set."""

_FOLDER_MARKS = (
    {"pyvenv.cfg"},
    {"conda-meta"},
    {"cell.json"},
    {"object.pickle"},
    {"config.json", "metrics.jsonl"},
    {"config.json", "inputs.json"},
)
"""The entries of a Python environment, a cell, a stored object, and a run."""

_MATRIX = re.compile(rb"^rows:", re.MULTILINE)


def given_files(words: Sequence[str]) -> list[Path]:
    """Return the files that are words of a command, or the values of its options."""
    paths = (os.path.expanduser(word.rpartition("=")[2]) for word in words)
    return [Path(os.path.abspath(path)) for path in paths if os.path.isfile(path)]


def list_command_files(words: Sequence[str]) -> list[Path]:
    """Return the files that a command may read, beside its scripts and arguments."""
    scripts = list(filter(_is_script, given_files(words)))
    files = list_folder_files([*(script.parent for script in scripts), Path.cwd()])
    given = {*scripts, *given_files(words[1:])}
    return [file for file in files if file not in given]


def check_files(files: str | Sequence[str]) -> None:
    """Raise a ``WrongAgentError`` if a path in a program's option ``files`` leads nowhere."""
    for name in [files] if isinstance(files, str) else files:
        if not os.path.exists(os.path.expanduser(str(name))):
            raise WrongAgentError(f"The option files names `{name}`, which {Path.cwd()} lacks")


def list_folder_files(folders: Iterable[Path]) -> list[Path]:
    """Return the files in these absolute ``folders`` and below them that a program may read."""
    return sorted({file for folder in set(folders) for file in _walk(folder)})


def _is_script(file: Path) -> bool:
    """Return whether a file is a user's code, and no interpreter, data or output."""
    if file.parent.name == "bin" and not file.suffix[1:].isalpha():
        return False
    is_code = file.suffix in (".py", ".sh", ".js", ".mjs", ".ts", ".rb") or os.access(file, os.X_OK)
    return is_code and not is_library_file(str(file))


def _walk(top: Path) -> Iterator[Path]:
    visited = {os.path.realpath(cache_dir()), os.path.realpath(download_root())}
    for name, subfolders, files in os.walk(top, followlinks=True):
        folder, real = Path(name), os.path.realpath(name)
        if folder != top and (real in visited or _is_skipped(folder, subfolders, files)):
            subfolders.clear()
            continue
        visited.add(real)
        subfolders[:] = sorted(name for name in subfolders if not name.startswith("."))
        skipped = (".", *_list_table_prefixes(files))
        paths = (folder / file for file in files if not file.startswith(skipped))
        yield from filter(_may_be_input, paths)


def _is_skipped(folder: Path, subfolders: Collection[str], files: Collection[str]) -> bool:
    entries = {*subfolders, *files}
    if folder.name in (*OUTPUT_FOLDERS, "node_modules") or len(files) > _DATA_SET_FILES:
        return True
    if folder.name == "suites" and (".shared" in entries or any(folder.parent.glob("*/cell.json"))):
        return True
    return any(mark <= entries for mark in _FOLDER_MARKS)


def _list_table_prefixes(files: Collection[str]) -> Iterator[str]:
    """Yield how the files of each leaderboard among ``files`` begin."""
    for stem in (file.removesuffix(".html") for file in files if file.endswith(".html")):
        if f"{stem}.csv" in files and f"{stem}.md" in files:
            yield from (f"{stem}.", f"{stem}-")


def _may_be_input(file: Path) -> bool:
    if file.suffix in _SKIPPED_SUFFIXES or not (file.is_file() and os.access(file, os.R_OK)):
        return False
    return not (file.suffix in (".yaml", ".yml") and _MATRIX.search(file.read_bytes()))
