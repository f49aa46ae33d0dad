"""Knows a published data set by its tasks, whichever files hold them.

The identity of data maps file names to hashes. Every copy of a published set gets the names and
hashes of one reference copy, so a zip, its unpacked folder and a repacked archive are equal. The
reference is the copy that the first leaderboards recorded, which keeps their ids. Any other file
is known by its bytes. Nothing is downloaded here.
"""

from __future__ import annotations

from collections.abc import Mapping

from pz_envs.catalog import find, find_family
from pz_envs.datasets import _hash_files, _holds_tasks, files_of
from pz_envs.families import EnvRow, Kwargs, TaskSet


def identify_data(env_id: str, kwargs: Kwargs | None = None) -> dict[str, str]:
    """Return the identity of the data that this machine plays; empty for generated tasks.

    Args:
        env_id: a name that ``find`` knows.
        kwargs: the environment's arguments, beside those of its row.

    Raises:
        ConfigError: no such environment.
        DataError: ``PZ_DATA`` names a folder that does not exist.
    """
    row = find(env_id)
    if reads_no_data(row):
        return {}
    list_files = find_family(row.family).files
    arguments = {**row.kwargs, **row.eval_kwargs, **(kwargs or {})}
    files = list_files(arguments) if list_files else files_of(row.dataset or row.family)
    return replace_copies(row, _hash_files(files))


def reads_no_data(row: EnvRow) -> bool:
    """Return whether this is one of pz's environments that never opens a data folder."""
    is_built_in = row.id.startswith("pz/") and row.entry_point.startswith("pz_envs.")
    return is_built_in and find_family(row.family).files is None


def replace_copies(
    row: EnvRow, hashes: Mapping[str, str], *, with_solutions: bool = False
) -> dict[str, str]:
    """Return file hashes with the reference copy in place of each other copy of a published set.

    The pinned download is recognised anywhere. Another copy must be on this machine.

    Args:
        row: the environment that plays the files.
        hashes: file name -> hash, of today's files or as a cell has stored them.
        with_solutions: an expert plays, so the stored solutions must be the same too.
    """
    hashes = dict(hashes)
    for task_set in find_family(row.family)._task_sets:
        if copy := _find_copy(task_set, hashes, with_solutions):
            others = {name: digest for name, digest in hashes.items() if name not in copy}
            hashes = {**task_set.reference, **others}
    return hashes


def has_other_tasks(env_id: str, kwargs: Kwargs) -> bool:
    """Return whether files in the place of a published set are played, and hold other tasks."""
    task_sets = find_family(find(env_id).family)._task_sets
    played = identify_data(env_id, kwargs) if task_sets else {}
    return any(
        task_set.find_files().keys() & played.keys()
        for task_set in task_sets
        if not task_set.reference.items() <= played.items()
    )


def _find_copy(
    task_set: TaskSet, hashes: Mapping[str, str], with_solutions: bool
) -> Mapping[str, str]:
    """Return the part of ``hashes`` that is another copy of the set; empty if none is."""
    if not hashes or task_set.reference.items() <= hashes.items():
        return {}
    compares_solutions = with_solutions and task_set.hashes.solutions
    if task_set.download and task_set.download.items() <= hashes.items() and not compares_solutions:
        return task_set.download
    files = task_set.find_files()
    if not files or not files.keys() <= hashes.keys():
        return {}
    copy = _hash_files(files)
    if not copy.items() <= hashes.items():
        return {}
    return copy if _holds_tasks(task_set, files, with_solutions=with_solutions) else {}
