"""Finds the story file of a game, and fetches the MIT release of Zork I when none is here."""

from pathlib import Path

from pz_envs import datasets
from pz_envs.errors import ConfigError, DataError, require
from pz_envs.families import _Edition
from pz_envs.jericho import games
from pz_envs.jericho.games import MIT_ZORK1_MD5, Game, find_story

MIT_EDITION = _Edition(
    "Zork1 r119", "Zork I release 119 is played; most papers' figures are for release 88."
)


def list_accepted(game: Game, release: int | None) -> tuple[str, ...]:
    """Return the md5 of each story that may be played, the preferred one first.

    Raises:
        ConfigError: the game has no such release.
    """
    if release is None:
        return game.accepted
    releases = {"88": game.md5, "119": MIT_ZORK1_MD5} if MIT_ZORK1_MD5 in game.accepted else {}
    if str(release) not in releases:
        allowed = ", ".join((*releases, "None"))
        raise ConfigError(f"release is {release!r}; allowed for {game.title}: {allowed}")
    return (releases[str(release)],)


def find_story_and_engine(
    game: Game, story: Path | str | None, release: int | None = None
) -> tuple[Path, str]:
    """Return what ``find_or_fetch_story`` does, once the package jericho is found too.

    Raises:
        DataError: as there; the message also names the package if it is missing.
        ConfigError: only the package is missing.
    """
    try:
        require("jericho", "pz-envs[jericho]")
    except ConfigError as no_engine:
        try:
            find_or_fetch_story(game, story, release)
        except DataError as no_story:
            raise DataError(f"{no_story}\n{no_engine}") from None
        raise no_engine from None
    return find_or_fetch_story(game, story, release)


def find_or_fetch_story(
    game: Game, story: Path | str | None = None, release: int | None = None
) -> tuple[Path, str]:
    """Return path and md5 of a game's story as ``find_story`` does, after ``fetch_story``.

    Raises:
        ConfigError: there is no such release.
        DataError: the file is not here and cannot be fetched, or as ``find_story``.
    """
    if release is not None and story is None:
        fetch_story(game, release)
        story = datasets.find_story(list_accepted(game, release)[0])
        if story is None:
            raise DataError(
                f"Release {release} of {game.title} is not here. "
                f"Get it: pz-envs data get jericho/{game.file}"
            )
    if story is not None:
        return find_story(game, story)
    fetch_story(game)
    path, md5 = find_story(game)
    if md5 == MIT_ZORK1_MD5:
        from pz_envs._editions import warn_once

        warn_once(MIT_EDITION)
    return path, md5


def fetch_story(game: Game, release: int | None = None) -> None:
    """Download a game's story if none is here and a freely licensed one exists.

    Raises:
        DataError: the download failed, or pz is offline.
    """
    accepted = list_accepted(game, release)
    if MIT_ZORK1_MD5 not in accepted or any(map(datasets.find_story, accepted)):
        return
    # Imported here: both import the catalog, which imports this package.
    from pz_envs._editions import mark_as_told
    from pz_envs._fetching import fetch_at_first_use

    try:
        if fetch_at_first_use(games.MIT_ZORK1, MIT_EDITION.note):
            mark_as_told(MIT_EDITION)
    except DataError as error:
        (file,) = games.MIT_ZORK1.files
        path = datasets.download_root() / games.MIT_ZORK1.folder / file.name
        cause = str(error).replace(str(file.url), "the address below")
        title = game.title if release is None else f"release {release} of {game.title}"
        raise DataError(
            f"No story file for {title} is here: {cause}\n"
            f"Download: {file.url}  (or try again: pz-envs data get {games.MIT_ZORK1.name})\n"
            f"Save as:  {path}"
        ) from None
