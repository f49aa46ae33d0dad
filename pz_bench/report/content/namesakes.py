"""Tells apart the files and model folders of one table that have the same name.

Two paths with the same content are one file, as after a project has moved. Any others are two, and
each is shown with the fewest folders that tell it from the rest: ``v1/agent.py``, ``v2/agent.py``.
Contents are known from the cells' identities; no file is read.
"""

import os
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import PurePath
from typing import Any

from pz_agents.models.files.folders import folder_label
from pz_agents.models.transport import drop_transport
from pz_agents.sdk.object_names import is_stored_object
from pz_bench.cell import cell_id
from pz_bench.cell.contents import texts_in
from pz_bench.cell.given import REVISION
from pz_bench.cell.places import change_texts, move_paths, paths_in, plain_slot
from pz_bench.store import CellResult


def tell_apart(cells: Sequence[CellResult]) -> list[CellResult]:
    """Return the cells with one path for each file, and with ``folders`` for namesakes."""
    cells = _unify_models(cells)
    contents: dict[str, set[str]] = {}
    ids = list(map(_id_without_revision, cells))
    listed = Counter(ids)
    for cell, key in zip(cells, ids, strict=True):
        for path, content in _named_contents(cell):
            content = path if key and listed[key] > 1 else content  # copies, each asked for
            contents.setdefault(path, set()).update([content] if content else [])
    first: dict[object, str] = {}
    chosen = {
        path: first.setdefault((folder_label(path), frozenset(contents[path]) or path), path)
        for path in sorted(contents)
    }
    # Each object of a script is stored in a file of its own, and its name tells it from the rest.
    texts = (text for cell in cells for text in texts_in(cell.spec.model_dump()))
    objects = dict(text.rsplit(":", 1) for text in texts if is_stored_object(text))
    namesakes: dict[tuple[str, str | None], list[str]] = {}
    for path in first.values():
        namesakes.setdefault((folder_label(path), objects.get(path)), []).append(path)
    folders = {
        path: folder
        for paths in namesakes.values()
        if len(paths) > 1
        for path, folder in zip(paths, _distinct_folders(paths), strict=True)
    }
    if len(first) < len(chosen):
        cells = [replace(c, spec=move_paths(c.spec, lambda p: chosen.get(p, p))) for c in cells]
    return [replace(cell, folders=folders | dict(cell.folders)) for cell in cells]


def _id_without_revision(cell: CellResult) -> str:
    """Return the id that copies of a user's code share, whichever files they have read."""
    if REVISION not in cell.identity:
        return cell.id
    return cell_id({name: part for name, part in cell.identity.items() if name != REVISION})


def _unify_models(cells: Sequence[CellResult]) -> Sequence[CellResult]:
    """Return the cells with one spec for each API model, whatever its transport options were.

    Where earlier releases measured a cell once for each of its specs, the rows stay apart.
    """
    served = [cell for cell in cells if "openai:" in "".join(cell.spec.slot)]
    listed = [cell.spec for cell in served if cell.id]
    if not served or len(set(map(plain_slot, listed))) < len({spec.slot for spec in listed}):
        return cells
    texts = sorted({text for cell in served for text in texts_in(cell.spec.model_dump())})
    chosen = {drop_transport(text): text for text in texts}
    if len(chosen) == len(texts):
        return cells

    def unify(text: str) -> str:
        return chosen.get(drop_transport(text), text)

    return [replace(cell, spec=change_texts(cell.spec, unify)) for cell in cells]


def with_folders(cell: CellResult, name: str, text: str | None) -> str:
    """Return ``name``, which is what ``text`` is called without folders, with those it needs."""
    for path in paths_in(text or ""):
        if folder := cell.folders.get(path):
            name = name.replace(folder_label(path), f"{folder}/{folder_label(path)}", 1)
    return name


def _named_contents(cell: CellResult) -> Iterator[tuple[str, str]]:
    """Yield each path in a cell's settings, and a hash of what was there; empty if unknown."""
    spec = cell.spec
    code = {
        "algorithm": cell.identity.get("agent"),
        "env": cell.data.get(os.path.basename(spec.env.rpartition(":")[0])),
        "model": cell.identity.get("model"),
    }
    given = {**dict(spec), "trained_on": dict(spec.trained_on or ())}
    return _walk(given, {**cell.identity.get("spec", {}), **code})


def _walk(given: Any, hashed: Any) -> Iterator[tuple[str, str]]:
    if isinstance(given, str):
        content = hashed if isinstance(hashed, str) and hashed != given else ""
        yield from ((path, content) for path in paths_in(given))
    elif isinstance(given, Mapping):
        for key, value in given.items():
            yield from _walk(value, hashed.get(key) if isinstance(hashed, Mapping) else None)
    elif isinstance(given, list | tuple):
        hashes = dict(enumerate(hashed)) if isinstance(hashed, list) else {}
        yield from _walk(dict(enumerate(given)), hashes)


def _distinct_folders(paths: Sequence[str]) -> list[str]:
    """Return the last folders of each path, below the one that all share: as few as differ."""
    parents = [_parent(path) for path in paths]
    shared = len(PurePath(os.path.commonpath([PurePath(*parts) for parts in parents])).parts)
    for count in range(1, max(map(len, parents)) + 2):
        folders = ["/".join(parts[shared:][-count:]) for parts in parents]
        if len(set(folders)) == len(folders):
            break
    # The folder of a script's object is a hash, of which the beginning is enough.
    return [re.sub(r"\b([0-9a-f]{6})[0-9a-f]{10}$", r"\1", folder) for folder in folders]


def _parent(path: str) -> list[str]:
    """Return the folders above a file, or above the run of a policy."""
    place, label = PurePath(path), folder_label(path)
    named = (part for part in (place, *place.parents) if part.name == label)
    return list(next(named, place).parent.parts)
