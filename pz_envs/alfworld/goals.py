"""The goals that ALFRED's crowd workers wrote for ALFWorld's games (Shridhar et al. 2020).

They come from the ``<split>/<task>/<trial>/traj_data.json`` files of a folder or an archive, which
are read once and cached. They may also come from an extract: one JSON object, compressed by xz,
that maps ``<split>/<task>/<trial>`` to a list of goals. The workers' spelling is kept. A game
without a goal is an error; its template never stands in.
"""

import functools
import hashlib
import json
import lzma
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, get_args

from pz_envs import datasets
from pz_envs._caching import build_once, locked_cache
from pz_envs.alfworld.editions import ANNOTATIONS
from pz_envs.alfworld.games import (
    GENERATED,
    SPLIT_FOLDERS,
    UNREADABLE,
    Game,
    Split,
    fingerprint,
    load_games,
    original_folder,
    published,
    read_members,
)
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import write_atomic

Goals = Mapping[str, tuple[str, ...]]
"""The wordings of each game's goal, by the game's name."""

_FILE = "traj_data.json"
_EXTRACT = "human_goals.json.xz"
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_REMEDY = "pz-envs data get alfred"


def find_goals(split: Split) -> Path | None:
    """Return the extract, ALFWorld's archive, or a split's folder from ``alfworld-download``."""
    for name in (_EXTRACT, ANNOTATIONS.name):
        if path := datasets.find_file("alfred", name):
            return path
    folder = original_folder(split)
    return folder if any(folder.glob(f"*/*/{_FILE}")) else None


def check_not_generated(split: Split, source: str | None) -> None:
    """Refuse generated households, for which nobody has written goals.

    Raises:
        ConfigError: ``source`` asks for them.
        DataError: ALFWorld's games are not here.
    """
    if source == GENERATED:
        raise ConfigError("goals='human' needs ALFWorld's games; source='generated' has templates")
    if source is None and split in get_args(Split) and published(split) is None:
        raise DataError(
            f"goals='human' needs ALFWorld's games of {split}, which are not here. "
            "Get them and their goals: pz-envs data get alfworld alfred"
        )


def load_goals(split: Split, source: str | None, games: Iterable[Game]) -> Goals:
    """Return the goals of ``games``: those in ``source`` if it has any, else the published ones.

    Raises:
        DataError: the goals are missing or damaged, or a game has none.
    """
    path = None if source is None else Path(source).expanduser()
    if path is None or not _read_goals(path, split):
        path = find_goals(split)
    if path is None:
        raise DataError(f"ALFWorld's human goals are not here. Get them: {_REMEDY}")
    known = _read_goals(path, split)
    goals = {game.name: known.get(game.name, ()) for game in games}
    if missing := [name for name, wordings in goals.items() if not wordings]:
        raise DataError(
            f"{path} has no human goal for {len(missing)} of {len(goals)} games, such as "
            f"{split}/{missing[0]}. Each needs a {_FILE} with a goal. For ALFWorld's own games, "
            f"replace this copy: {_REMEDY}"
        )
    return goals


def hash_goals(split: Split, source: str | None) -> str | None:
    """Return a hash of the published goals that is the same for every copy; None without one.

    Copies differ in their unplayable games, so only playable ones count: those of all published
    splits, or those of ``split`` in ``source``.

    Raises:
        DataError: the goals or the games are damaged.
    """
    goals = []
    for name in get_args(Split):
        has_games = published(name) if source is None else name == split and source != GENERATED
        if has_games and (path := find_goals(name)):
            known = _read_goals(path, name)
            goals += [known.get(game.name) for game in load_games(name, source).games]
    return hashlib.sha256(json.dumps(goals).encode()).hexdigest() if any(goals) else None


def _read_goals(path: Path, split: Split) -> Goals:
    path = path.absolute()
    cached = datasets.cache_dir() / "alfworld" / f"{split}-{fingerprint(path, _FILE)}.goals"
    return _load(path, split, cached)


@locked_cache(8)
def _load(path: Path, split: Split, cached: Path) -> Goals:
    """Read an extract, or the one in the cache, whose name tells the version of the source."""
    if path.name == _EXTRACT:
        return _read_extract(path, split)
    is_usable = functools.partial(_is_usable, split=split)
    build_once(cached, is_usable, functools.partial(_write_extract, path, split))
    return _read_extract(cached, split)


def _is_usable(cached: Path, split: Split) -> bool:
    try:
        _read_extract(cached, split)
    except DataError:
        return False
    return True


def _read_extract(path: Path, split: Split) -> Goals:
    try:
        return {
            key.removeprefix(f"{split}/"): _clean_wordings(wordings)
            for key, wordings in json.loads(lzma.decompress(path.read_bytes())).items()
            if key.startswith(f"{split}/")
        }
    except (*UNREADABLE, ValueError, AttributeError) as error:
        raise DataError(
            f"{path} cannot be read as lists of goals by game, in JSON and xz ({error}). "
            f"Move it away, then: {_REMEDY}"
        ) from error


def _write_extract(path: Path, split: Split, cached: Path) -> None:
    goals = {}
    try:
        for member, content in read_members(path, set(SPLIT_FOLDERS) - {split}, _FILE):
            key = "/".join([split, *member.split("/")[-3:-1]])
            goals[key] = _read_annotations(
                content, member if path.is_dir() else f"{path}: {member}"
            )
    except UNREADABLE as error:
        raise DataError(
            f"{path} cannot be read as an archive of {_FILE} files. It may be cut short. "
            f"Move it away, then: {_REMEDY}"
        ) from error
    write_atomic(cached, lzma.compress(json.dumps(goals).encode(), preset=0))


def _read_annotations(content: bytes, name: str) -> tuple[str, ...]:
    try:
        annotations = json.loads(content).get("turk_annotations", {}).get("anns", ())
        return _clean_wordings([annotation.get("task_desc") for annotation in annotations])
    except (ValueError, TypeError, AttributeError) as error:
        raise DataError(
            f"{name} cannot be read as JSON with turk_annotations.anns[].task_desc ({error})"
        ) from error


def _clean_wordings(wordings: Any) -> tuple[str, ...]:
    """Return the wordings that are not blank, each on one line and without control characters."""
    if not isinstance(wordings, list) or not all(isinstance(text, str) for text in wordings):
        raise ValueError(f"goals must be a list of texts; got {wordings!r:.60}")
    lines = (" ".join(_CONTROL.sub(" ", text).split()) for text in wordings)
    return tuple(filter(None, lines))
