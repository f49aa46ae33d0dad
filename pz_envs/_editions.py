"""Says when something other than the published benchmark is played under a benchmark's id.

Examples are ALFWorld's generated households, WebShop's built-in shop, another release of a story
and a user's own file. Scores on these cannot be compared with published figures. The answer comes
from the arguments and data hashes that a stored cell holds, so it works for old cells too.
"""

import functools
import json
import logging
import os
from collections.abc import Mapping
from pathlib import Path

from pz_envs._data_identity import identify_data, list_unknown_files
from pz_envs.catalog import families, find
from pz_envs.errors import ConfigError, PzError
from pz_envs.families import Kwargs, _Edition

Edition = _Edition

_log = logging.getLogger(__name__)
_told: set[Edition] = set()

OTHER_DATA = " (other data)"
"""Follows the name of a published set whose files were not recognised."""


def edition_of(
    env_id: str, kwargs: Kwargs | None = None, data_hashes: Mapping[str, str] | None = None
) -> Edition | None:
    """Return what is played in place of the benchmark, or None for the benchmark itself.

    It is also None for an id that this pz does not know. Nothing is downloaded.

    Args:
        env_id: the environment's id.
        kwargs: its arguments, beside those of its row; a cell's ``spec.env_kwargs``.
        data_hashes: file name -> hash of the files that were played; a cell's
            ``identity["data"]``. None looks at the files on this machine now.

    Raises:
        DataError: ``data_hashes`` is None and ``PZ_DATA`` names a folder that does not exist.
    """
    try:
        row = find(env_id)
    except ConfigError:
        return None
    family = families().get(row.family)
    if family is None:
        return None
    arguments = {**row.kwargs, **row.eval_kwargs, **(kwargs or {})}
    files: Mapping[str, Path | str] = {}
    if data_hashes is not None:
        files = data_hashes
    elif family.files is not None:
        files = family.files(arguments)
    if family._edition is not None:
        return family._edition(arguments, files)
    for value in (kwargs or {}).values():
        if isinstance(value, str | Path) and _names_one_of(str(value), files):
            return Edition.own_data(row.name.removeprefix("pz/").removesuffix("-v0"), value)
    return None


def find_played_edition(
    env_id: str, kwargs: Kwargs, data_hashes: Mapping[str, str], *, by_container: bool = False
) -> Edition | None:
    """Return the edition as in ``edition_of``, or one for other data in place of a published set.

    Such data is named with its scores, but never refused: it may be a harmless conversion.
    With ``by_container``, the hashes are those of a release that did not recognise copies. They
    then count as other data only while this machine has those files to look into.
    """
    edition = edition_of(env_id, kwargs, data_hashes)
    if not (data_hashes and env_id.startswith("pz/")) or (edition and not edition.is_published):
        return edition
    arguments = json.dumps(dict(kwargs), default=str) if by_container else None
    names = _list_other_data(env_id, tuple(data_hashes.items()), arguments)
    if not names:
        return edition
    return Edition(
        f"{edition.name if edition else find(env_id).title}{OTHER_DATA}",
        f"Not recognised as the published data: {', '.join(names)}.",
        "To play the published set, move that away and see: pz-envs data list",
    )


@functools.lru_cache(maxsize=1024)  # a table asks for each cell, and a folder is slow to hash
def _list_other_data(
    env_id: str, items: tuple[tuple[str, str], ...], arguments: str | None
) -> tuple[str, ...]:
    """Return the unknown files; given ``arguments`` in JSON, only those that are played here."""
    hashes = dict(items)
    try:
        names = list_unknown_files(find(env_id), hashes)
        here = identify_data(env_id, json.loads(arguments)) if names and arguments else hashes
    except PzError:  # an id that this pz does not know, or a wrong PZ_DATA
        return ()
    return tuple(name for name in names if here.get(name) == hashes[name])


def describe(edition: Edition) -> str:
    """Return the line for a console: what is played, and how to play the benchmark itself."""
    return f"{edition.note} {edition.remedy}".rstrip()


def warn_once(edition: Edition) -> None:
    """Log a warning that a stand-in is played, unless this process has said so already."""
    if edition not in _told:
        mark_as_told(edition)
        _log.warning("Stand-in: %s", describe(edition))


def mark_as_told(edition: Edition) -> None:
    """Keep ``warn_once`` quiet about an edition that the user was told of in another way."""
    _told.add(edition)


def forget_told() -> None:
    """Let ``warn_once`` warn of every edition again."""
    _told.clear()


def _names_one_of(argument: str, files: Mapping[str, object]) -> bool:
    """Return whether an argument is the path of one of the played files."""
    real_path = os.path.realpath(os.path.expanduser(argument))
    return Path(argument).name in files or os.path.basename(real_path) in files
