"""``files.json``: the files that a cell with a user's code has imported, read and written.

The cell's process keeps a journal (``pz_envs._file_journal``). When the process has ended, and so
has flushed its files, the runner folds the journal into the record. The journal cannot see what a
program or a compiled library opens. If one ran, the files in the code's folders count as read.
"""

import contextlib
import glob
import json
import os
import re
import shlex
import tempfile
import time
from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import pydantic

from pz_agents.sdk.folder_files import OUTPUT_FOLDERS, list_folder_files
from pz_agents.sdk.object_names import is_stored_object
from pz_agents.sdk.sources import entry_file, find_file_names, named_paths, source_files
from pz_bench.cell import CellSpec
from pz_bench.cell.contents import full_path
from pz_bench.cell.file_names import WORKING_FOLDER, list_anchors, name_file
from pz_bench.cell.ids import Identity
from pz_bench.cell.outline import list_arguments, list_code
from pz_bench.cell.outputs import CELLS, Span, note_output, note_write
from pz_bench.store.cells import read_cell
from pz_bench.store.files import VERSIONED, parse_versioned
from pz_bench.store.sharing import claim_cell, hold_starts
from pz_envs._file_journal import (
    Access,
    hash_if_present,
    is_below,
    pause_journal,
    read_journal,
    start_journal,
)
from pz_envs._version import VERSION
from pz_envs.datasets import files_below
from pz_envs.errors import DataError, PzError
from pz_envs.files import write_atomic
from pz_envs.user_modules import is_library_file

FILES = "files.json"
JOURNAL = "files.journal"

_OF_STORE = re.compile(r"([0-9a-f]{16}|suites|\.\w[^/]*)/")
_STAMP = re.compile(r"[0-9a-f-]{8,}|\d+")
"""The time, number or UUID in a log's name."""

_NOT_FOR_LIBRARIES = (".py", ".sh", ".md", ".toml", ".yaml", ".yml", ".png", ".svg", ".pdf")
"""If a library reads one of these, it does so through Python, which the journal sees."""

_NOTES = re.compile(
    r"(notes?|todo|readme|requirements)\b[^.]*(\.txt)?|.*\.(rst|tex|bib|html)", re.I
)
"""Texts for people. Any other ``.txt`` may be the vocabulary of a compiled tokenizer."""

_COMPILED_FORMATS = ("*.safetensors", "*.faiss", "*.onnx", "*.gguf", "tokenizer.json")
_FOLDER_HEADS = ("config.json", "adapter_config.json", "tokenizer_config.json", "index.pkl")
"""Python reads these in the folder of a model or an index, and compiled code the formats above."""

_Names = Annotated[dict[str, str], pydantic.Field(min_length=1)]


class FileUse(Span, frozen=True):
    """One process's use of one file."""

    names: _Names
    is_read: bool


class _Process(pydantic.BaseModel, frozen=True):
    """The process that keeps the journal; all paths are absolute."""

    began: float
    anchors: dict[str, str]
    entry_files: list[str]
    arguments: list[str]
    """The files and folders that the arguments of the user's code name."""
    binaries: dict[str, str] = {}
    """The hashes of named binary files at the start; compiled code may write them unseen."""
    lists_files: bool = False
    """The option ``files`` says what programs and compiled code read, in place of whole folders."""


class FileRecord(pydantic.BaseModel):
    """The content of ``files.json``."""

    outline: dict[str, Any]
    uses: list[FileUse] = []
    listed: list[_Names] = []
    """The folders that were listed."""
    read_whole: list[_Names] = []
    """Those of which every file was read. A new file of any kind counts there."""
    unopened: list[_Names] = []
    """The result of ``find_unopened``. These files were there; their content does not count."""
    process: _Process | None = None
    """Set until the journal is folded in."""


def create_record(folder: Path, outline: Identity | None) -> None:
    """Give a cell an empty record, unless it has no outline or has been started before."""
    if outline and not (cell := read_cell(folder)).code and cell.release == VERSION:
        _write(folder, FileRecord(outline=dict(outline)))


def copy_record(source: Path, folder: Path, outline: Identity | None) -> None:
    """Give a cell that takes over the training of ``source`` the record of its files, if any."""
    if outline and (record := read_record(source)):
        settings = {**outline["spec"], "train": record.outline["spec"]["train"]}
        _write(folder, record.model_copy(update={"outline": {**outline, "spec": settings}}))
    else:  # an empty record would say that the training has read nothing
        (folder / FILES).unlink(missing_ok=True)


def start_recording(folder: Path, spec: CellSpec) -> None:
    """Keep the journal of a cell that has a record, until this process ends or takes another."""
    close_record(folder)
    if (record := _read(folder)) is None:
        return
    (folder / JOURNAL).write_bytes(b"")
    began = os.path.getmtime(folder / JOURNAL)  # by the clock that stamps files
    start_journal(folder / JOURNAL)  # finding a module imports its packages
    files = {place: str(entry_file(place)) for place in list_code(spec).values()}
    installed = [place for place, file in files.items() if is_library_file(file)]
    if installed:
        start_journal(folder / JOURNAL, (place.partition(".")[0] for place in installed))
    entry_files = [file for place, file in files.items() if place not in installed]
    arguments = _list_arguments(spec)
    binaries = {}
    with pause_journal(), contextlib.suppress(OSError):  # a folder may be unreadable
        named = _files_in(arguments).union(arguments, *map(named_paths, entry_files))
        binaries = {p: hash_if_present(p) for p in named if os.path.isfile(p) and _is_binary(p)}
    record.process = _Process(
        began=began,
        anchors=list_anchors(spec),
        entry_files=entry_files,
        arguments=arguments,
        binaries=binaries,
        lists_files="files" in spec.agent_kwargs,
    )
    _write(folder, record)


def read_record(folder: Path, *, with_journal: bool = True) -> FileRecord | None:
    """Return a cell's record; None if it ran only pz's code, or was begun before 0.8.0.

    Raises:
        DataError: it is broken.
    """
    record = _read(folder)
    if record is not None and with_journal:
        _fold_journal(folder, record)
    return record


def close_record(folder: Path) -> None:
    """Fold the journal of a process that has ended into the record."""
    if not (folder / JOURNAL).exists() or (record := _read(folder)) is None:
        return
    written = _fold_journal(folder, record)
    _write(folder, record)
    (folder / JOURNAL).unlink(missing_ok=True)
    with contextlib.suppress(OSError, PzError):  # the cache only holds copies
        spec = read_cell(folder).spec
        for argument in _list_arguments(spec):
            if any(is_below(path, argument) for path in written):
                note_output(spec.player, os.path.realpath(argument), folder)
        for path, use in written.items():
            if use.is_read:
                note_write(CELLS, path, use)


def close_abandoned_records(runs: Path) -> None:
    """Close the records of cells whose runner was killed."""
    for journal in runs.glob(f"*/{JOURNAL}"):
        with contextlib.suppress(OSError, PzError), hold_starts(runs), claim_cell(journal.parent):
            close_record(journal.parent)


def is_of_store(path: str, runs: Path) -> bool:
    """Return whether pz keeps this file in the store, whose folder may hold a user's files too."""
    return _OF_STORE.match(os.path.relpath(os.path.realpath(path), runs.resolve())) is not None


def find_unopened(
    read: Collection[str], logs: Collection[str], listed: Collection[str], cwd: str
) -> set[str]:
    """Return the other files that the code in ``read`` names, or that ``listed`` folders have.

    Code may only ask whether these are there. ``logs`` were only written: they are left out, and so
    are the logs of other processes.
    """
    paths: set[str] = set()
    for file in map(Path, filter(os.path.isfile, read)):
        if file.suffix == ".py":
            for name in find_file_names(file.read_bytes()):
                paths.update(os.path.normpath(Path(home, name)) for home in (file.parent, cwd))
        elif file.name in _FOLDER_HEADS and str(file.parent) != cwd:
            paths.update(*(_match(pattern, str(file.parent)) for pattern in _COMPILED_FORMATS))
    in_folders = (path for folder in listed for path in _find_listed(folder, read, cwd))
    paths |= _drop_logs(in_folders, logs)
    return set(filter(os.path.isfile, paths.difference(read, logs)))


def list_files(folder: str) -> set[str]:
    """Return the files that lie directly in a folder, but for hidden ones."""
    return _match("*", folder)


def dump_record(record: FileRecord) -> dict[str, Any]:
    """Return a record as it is stored."""
    return record.model_dump(exclude={"process"} if record.process is None else None) | VERSIONED


def _list_arguments(spec: CellSpec) -> list[str]:
    paths = (full_path(text) for text in list_arguments(spec) if text.strip("./~"))
    return list(filter(os.path.exists, paths))


def _write(folder: Path, record: FileRecord) -> None:
    write_atomic(folder / FILES, json.dumps(dump_record(record), sort_keys=True) + "\n")


def _read(folder: Path) -> FileRecord | None:
    path = folder / FILES
    try:
        record = FileRecord(**parse_versioned(path.read_bytes(), path))
        dict(record.outline["spec"]["agent_kwargs"], **record.outline["data"])
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, KeyError) as error:
        reason = str(error).partition("\n")[0]
        raise DataError(
            f"{path} cannot be read ({reason}). To keep the cell without its record: "
            + shlex.join(["rm", str(path)])
        ) from None
    return record


def _fold_journal(folder: Path, record: FileRecord) -> dict[str, FileUse]:
    """Add the journal to ``record``, and return the uses that changed a file, by its path."""
    if (process := record.process) is None:
        return {}
    runs, name = folder.parent, partial(name_file, anchors=process.anchors)
    accesses = [
        access
        for access in read_journal(folder / JOURNAL)
        if not access.path or not (is_of_store(access.path, runs) or _is_scratch(access, process))
    ]
    read, written, listed = (_paths_of(accesses, kind) for kind in ("read", "write", "list"))
    cwd = process.anchors.get(WORKING_FOLDER, "")
    modules: set[str] = set()
    if Access("spawned") in accesses:
        modules = {str(file) for entry in process.entry_files for file in source_files(entry)}
    sources = {*read, *process.entry_files, *modules}
    named = modules | find_unopened(sources, written - read, listed, cwd)
    named = {path for path in named if not is_of_store(path, runs)}
    accesses += _infer_accesses(accesses, named, process)

    read, written = _paths_of(accesses, "read"), _paths_of(accesses, "write")
    first_hashes = {a.path: a.digest for a in reversed(accesses) if a.kind in ("read", "write")}
    uses = {}
    for path, before in sorted(first_hashes.items()):
        after = hash_if_present(path) if path in written else before
        if not (before or after) and (path in written or os.path.isdir(path)):
            continue
        uses[path] = FileUse(
            names=name(path),
            is_read=path in read,
            before=before,
            after=after,
            began=process.began,
            ended=time.time(),
        )
    record.uses += uses.values()
    record.listed += map(name, sorted(listed))
    data = {path for path in read - written if not path.endswith(".py")}
    record.read_whole += (name(path) for path in sorted(listed) if set() < list_files(path) <= data)
    # The inferred files name further ones, which `FileChanges` must not take for new.
    unopened = find_unopened(uses.keys() & read, uses.keys() - read, listed, cwd)
    record.unopened += (name(path) for path in sorted(unopened) if not is_of_store(path, runs))
    record.process = None
    return {path: use for path, use in uses.items() if use.before != use.after}


def _infer_accesses(accesses: list[Access], named: set[str], process: _Process) -> list[Access]:
    """Return the accesses that pz, programs or compiled code may have made for the user's code."""
    read, inferred = _paths_of(accesses, "read"), []
    paths = named & _paths_of(accesses, "read_by_pz")
    paths.update(filter(os.path.isfile, process.arguments))
    if Access("unobserved") in accesses:
        logs = _paths_of(accesses, "write") - read
        nearby = _list_nearby(process, is_program=Access("spawned") in accesses)
        paths |= named | _drop_logs(_files_in(process.arguments) | nearby, logs)
        # Nobody edits a binary file by hand: `torch.save` wrote what `torch.load` had read.
        inferred += [Access("write", p) for p in read if _is_newer(p, process) and _is_binary(p)]
    for path in paths - read - _paths_of(accesses, "write"):
        if _is_newer(path, process) and not path.endswith(".py"):
            inferred.append(Access("write", path, process.binaries.get(path, "")))
        inferred.append(Access("read", path, hash_if_present(path)))
    return inferred


def _list_nearby(process: _Process, *, is_program: bool) -> set[str]:
    """Return the files in the code's folders and the working folder, less those just written."""
    if process.lists_files:
        return set()
    # A stored object's folder has only its pickle, whose bytes differ each time that it is stored.
    entries = (file for file in process.entry_files if not is_stored_object(f"{file}:_"))
    folders = [Path(file).parent for file in entries]
    files = list_folder_files([*folders, Path(process.anchors[WORKING_FOLDER])])
    paths = (str(file) for file in files if is_program or _may_be_read_by_library(file))
    return {path for path in paths if not _is_newer(path, process)}


def _may_be_read_by_library(file: Path) -> bool:
    return file.suffix not in _NOT_FOR_LIBRARIES and not _NOTES.fullmatch(file.name)


def _drop_logs(paths: Iterable[str], logs: Iterable[str]) -> set[str]:
    """Return the paths that differ from each of ``logs`` in more than a time or a number."""
    stems = {_STAMP.sub("", path) for path in logs}
    return {path for path in paths if _STAMP.sub("", path) not in stems}


def _find_listed(folder: str, read: Collection[str], cwd: str) -> set[str]:
    """Return a folder's files with the suffix of one that was read; all if none was."""
    inside = [Path(path).relative_to(folder) for path in read if is_below(path, folder)]
    patterns = set() if inside or folder == cwd else {"*"}
    for path in inside:
        # The whole project is too large to search.
        subfolders = "*/" * (len(path.parts) - 1) if is_below(cwd, folder) else "**/"
        patterns.add(f"{subfolders}*{glob.escape(path.suffix)}")
    return {path for pattern in patterns for path in _match(pattern, folder)}


def _match(pattern: str, folder: str) -> set[str]:
    names = glob.glob(pattern, root_dir=folder, recursive=True)
    kept = (name for name in names if OUTPUT_FOLDERS.isdisjoint(name.split("/")))
    return set(filter(os.path.isfile, (os.path.normpath(Path(folder, name)) for name in kept)))


def _is_scratch(access: Access, process: _Process) -> bool:
    """Return whether a path was a temporary one, which is gone again."""
    is_temporary = is_below(access.path, os.path.realpath(tempfile.gettempdir()))
    is_anchored = any(is_below(access.path, anchor) for anchor in process.anchors.values())
    return is_temporary and not is_anchored and not os.path.exists(access.path)


def _paths_of(accesses: Iterable[Access], kind: str) -> set[str]:
    return {access.path for access in accesses if access.kind == kind}


def _files_in(paths: Collection[str]) -> set[str]:
    folders = map(Path, filter(os.path.isdir, paths))
    return {str(file) for folder in folders for _, file in files_below(folder)}


def _is_newer(path: str, process: _Process) -> bool:
    return os.path.isfile(path) and os.path.getmtime(path) > process.began


def _is_binary(path: str) -> bool:
    with contextlib.suppress(OSError), open(path, "rb") as file:
        return b"\0" in file.read(8192)
    return False
