"""Checks that a store's files are as they were written, and that this release can read them."""

import contextlib
import functools
import hashlib
import json
import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path

from pz_bench.cell import canonical, cell_id
from pz_bench.store.cells import (
    CellResult,
    read_cell,
    read_result,
)
from pz_bench.store.file_record import read_record
from pz_bench.store.files import (
    CELL,
    EPISODES,
    advise_deletion,
    cell_folder,
    cell_folders,
    parse_versioned,
)
from pz_bench.store.sharing import read_claim_seconds
from pz_bench.store.suites import (
    read_suite,
    suite_names,
)
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs.errors import DataError
from pz_envs.files import sha256_file

_OTHER_VERSION = re.compile(rf'"{FORMAT_KEY}":\s*(?!{FORMAT_VERSION}\b)(\d+)'.encode())


def verify(runs: Path) -> list[str]:
    """Return what is wrong with the store's files, each problem naming its file."""
    suites = (functools.partial(read_suite, runs, name) for name in suite_names(runs))
    return verify_cells(cell_folders(runs)) + _list_problems(suites)


def verify_suite(runs: Path, name: str) -> list[str]:
    """Return what is wrong with the files of one suite and of its cells.

    Raises:
        ConfigError: the store has no such suite.
    """
    try:
        ids = dict.fromkeys(cell.id for cell in read_suite(runs, name).cells)
    except DataError as error:
        return [str(error)]
    return verify_cells(cell_folder(runs, identifier) for identifier in ids)


def verify_cells(folders: Iterable[Path]) -> list[str]:
    """Return what is wrong with those of these cells that have been begun."""
    begun = (folder for folder in folders if os.path.lexists(folder / CELL))
    return _list_problems(functools.partial(_verify_unless_claimed, folder) for folder in begun)


def _list_problems(checks: Iterable[Callable[[], object]]) -> list[str]:
    problems = []
    for check in checks:
        try:
            check()
        except DataError as error:
            problems.append(str(error))
    return problems


def _verify_unless_claimed(folder: Path) -> None:
    """Verify a cell, which another command may reopen or delete between two reads."""
    try:
        if not _is_sealed(folder):
            verify_cell(folder)
    except DataError:
        if read_claim_seconds(folder) is None and os.path.lexists(folder / CELL):
            verify_cell(folder)


def _is_sealed(folder: Path) -> bool:
    """Return whether a cell has all its episodes as they were written; none of them is parsed."""
    cell, path = read_cell(folder), folder / EPISODES
    if cell.status != "done" or not _has_own_id(cell, folder) or not path.is_file():
        return False
    read_record(folder, with_journal=False)
    data = path.read_bytes()
    is_whole = data.count(b"\n") == cell.spec.episodes
    return is_whole and hashlib.sha256(data).hexdigest() == cell.sha256


def _has_own_id(cell: CellResult, folder: Path) -> bool:
    return cell.id == folder.name == cell_id(json.loads(canonical(cell.identity)))


def verify_cell(folder: Path) -> CellResult:
    """Return a cell with its episodes; raises DataError if its files are not as written."""
    cell = read_result(folder)
    read_record(folder, with_journal=False)
    again = advise_deletion(folder)
    if not _has_own_id(cell, folder):
        raise DataError(
            f"{folder / CELL} was changed: its id is not the hash of its identity. {again}"
        )
    numbers = {episode.episode for episode in cell.episodes}
    if cell.status not in {"done", "failed"}:
        return cell
    path = folder / EPISODES
    digest = sha256_file(path) if path.exists() else None
    if digest != cell.sha256:
        now, before = ((text or "none")[:12] for text in (digest, cell.sha256))
        raise DataError(f"{path}: sha256 is {now}, recorded was {before}. {again}")
    missing = len(set(range(cell.spec.episodes)) - numbers)
    if cell.status == "done" and missing:
        raise DataError(f"{path}: {missing} of {cell.spec.episodes} episodes are missing. {again}")
    return cell


def _refuse_newer_files(runs: Path) -> None:
    """Raise NewerFormatError if a later release wrote to the store; ignore damaged files."""
    files = [*runs.glob(f"*/{CELL}"), *runs.glob("suites/*.json"), *runs.glob(f"*/{EPISODES}")]
    for path in files:
        with contextlib.suppress(OSError, ValueError):
            data = path.read_bytes()
            if all(int(number) <= FORMAT_VERSION for number in set(_OTHER_VERSION.findall(data))):
                continue
            for text in data.splitlines() if path.name == EPISODES else (data,):
                parse_versioned(text, path)
