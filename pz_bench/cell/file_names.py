"""Names for a cell's files that still hold after a move, and on another machine.

A file is named relative to each anchor that holds it: the working folder, the folder of a piece of
the user's code, a path among the cell's arguments, or a package that Python can import.
"""

import contextlib
import importlib.util
import os
from collections.abc import Mapping
from pathlib import Path

from pz_agents.sdk.sources import entry_file
from pz_bench.cell.outline import list_code, list_named_paths
from pz_bench.cell.spec import Spec
from pz_envs._file_journal import is_below

Names = dict[str, str]
"""The paths of one file, each under the key of the anchor that it starts from."""

WORKING_FOLDER = "."
_ABSOLUTE, _PACKAGE = "absolute", "import "


def list_anchors(spec: Spec) -> dict[str, str]:
    """Return where the anchors of a cell are today, but for packages."""
    files = {key: entry_file(place) for key, place in list_code(spec).items()}
    folders = {key: str(file.parent) for key, file in files.items() if file}
    return {WORKING_FOLDER: os.getcwd()} | list_named_paths(spec) | folders


def name_file(path: str, anchors: Mapping[str, str]) -> Names:
    """Return the names of the file with this full path."""
    holders = {key: anchor for key, anchor in anchors.items() if is_below(path, anchor)}
    if holders:
        return {key: os.path.relpath(path, anchor) for key, anchor in holders.items()}
    near = {key: a for key, a in anchors.items() if os.path.commonpath([path, a]) != os.sep}
    near |= _find_package(path)
    return {key: os.path.relpath(path, anchor) for key, anchor in near.items()} | {_ABSOLUTE: path}


def locate_file(names: Names, anchors: Mapping[str, str], *, is_copy: bool = False) -> list[str]:
    """Return the existing paths that ``names`` lead to; if there is none, one that is missing.

    There are several only if the anchors have moved apart. If the code ``is_copy`` of what the cell
    ran, missing paths count too: the copy cannot read the file beside the original.
    """
    paths = []
    for key, name in names.items():
        is_package = key.startswith(_PACKAGE)
        anchor = _locate_package(key.removeprefix(_PACKAGE)) if is_package else anchors.get(key)
        if key == _ABSOLUTE:
            paths.append(os.path.abspath(os.path.expanduser(name)))
        elif anchor:
            paths.append(os.path.normpath(os.path.join(anchor, name)))
            if is_package and os.path.exists(paths[-1]):  # this copy would be imported
                return paths[-1:]
    if is_copy and paths and _ABSOLUTE not in names:
        return list(dict.fromkeys(paths))
    existing = list(dict.fromkeys(filter(os.path.exists, paths)))
    return existing or paths[:1] or [os.path.normpath(os.path.join(*min(names.items())))]


def _find_package(path: str) -> dict[str, str]:
    for part in (Path(path), *Path(path).parents):
        if part.stem.isidentifier() and _locate_package(part.stem) == str(part):
            return {_PACKAGE + part.stem: str(part)}
    return {}


def _locate_package(name: str) -> str:
    """Return the folder or file of a top-level module, which is not imported; empty if none."""
    with contextlib.suppress(ImportError, ValueError):
        if name.isidentifier() and (spec := importlib.util.find_spec(name)):
            return os.path.realpath(
                next(iter(spec.submodule_search_locations or [spec.origin or ""]))
            )
    return ""
