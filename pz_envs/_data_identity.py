"""Knows a published data set by its tasks, whichever files hold them.

The identity of data maps file names to hashes. Every copy of a published set gets the names and
hashes of one reference copy, so a zip, its unpacked folder and a repacked archive are equal. The
reference is the copy that the first leaderboards recorded, which keeps their ids. Any other file
is known by its bytes. Nothing is downloaded here.
"""

from collections.abc import Mapping
from pathlib import Path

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
    return replace_copies(row, _hash_files(_list_files(row, kwargs or {})))


def reads_no_data(row: EnvRow, kwargs: Kwargs) -> bool:
    """Return whether one of pz's environments opens no data folder with these arguments."""
    family = find_family(row.family)
    arguments = list(kwargs.items())
    is_generated = any(task_set.generated_with in arguments for task_set in family._task_sets)
    is_built_in = row.id.startswith("pz/") and row.entry_point.startswith("pz_envs.")
    return is_built_in and (family.files is None or is_generated)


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


def list_unknown_files(row: EnvRow, hashes: Mapping[str, str]) -> list[str]:
    """Return the names in ``hashes`` that stand for published files, but have unknown content."""
    family = find_family(row.family)
    published = [(file.name, file.sha256) for data in family.datasets for file in data.files]
    published += [item for task_set in family._task_sets for item in task_set.reference.items()]
    stems = {_stem(name) for name, _ in published}
    stems.update(name for task_set in family._task_sets for name in task_set.folders)
    hashes = replace_copies(row, hashes)
    # Where a set is here in two formats, the published file is the one that is played.
    stems -= {_stem(name) for name, digest in hashes.items() if (name, digest) in published}
    return sorted(name for name in hashes if _stem(name) in stems)


def find_other_tasks(env_id: str, kwargs: Kwargs) -> list[str]:
    """Return the paths in the place of a published set that hold other tasks, or only some."""
    row = find(env_id)
    files, played = _list_files(row, kwargs), identify_data(env_id, kwargs)
    names = set(list_unknown_files(row, played))
    for task_set in find_family(row.family)._task_sets:
        if not task_set.reference.items() <= played.items():
            names.update(task_set.find_files())
    paths = (str(path) for name, path in files.items() if name in names)
    return [path for path in paths if path not in map(str, kwargs.values())]


def _list_files(row: EnvRow, kwargs: Kwargs) -> Mapping[str, Path | str]:
    if reads_no_data(row, kwargs):
        return {}
    list_files = find_family(row.family).files
    arguments = {**row.kwargs, **row.eval_kwargs, **kwargs}
    return list_files(arguments) if list_files else files_of(row.dataset or row.family)


def _stem(name: str) -> str:
    return name.partition(".")[0]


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
