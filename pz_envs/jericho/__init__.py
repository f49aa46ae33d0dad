"""Jericho: Z-machine interactive fiction, made safe for language models.

Importing this package loads no engine; ``pz_envs.jericho.env`` does when an environment is made.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from pz_envs.datasets import find_story, hash_file, named_file
from pz_envs.families import Download, EnvRow, Family, Kwargs, Prompt, _Edition
from pz_envs.jericho._stories import MIT_EDITION, fetch_story, list_accepted
from pz_envs.jericho.games import (
    GAMES,
    MIT_ZORK1,
    MIT_ZORK1_MD5,
    STORIES,
    Game,
    find_game,
    how_to_get,
)

__all__ = ["FAMILY", "GAMES", "Game", "find_game"]


def _missing(row: EnvRow) -> str | None:
    game = find_game(row.kwargs["game"])
    return None if any(map(find_story, game.accepted)) else how_to_get(game)


def _missing_download(kwargs: Kwargs) -> Download | None:
    game = find_game(kwargs["game"])
    accepted = list_accepted(game, kwargs.get("release"))
    if kwargs.get("story") is not None or any(map(find_story, accepted)):
        return None
    if MIT_ZORK1_MD5 in accepted:
        return Download(MIT_ZORK1.name)
    has_source = any(file.name == game.file for file in STORIES.files)
    return Download(f"{STORIES.name}/{game.file}") if has_source else None


def _played_files(kwargs: Kwargs) -> Mapping[str, Path | str]:
    """Return the game's story, by its md5 whether it is here or not, and one that is named."""
    game = find_game(kwargs["game"])
    *preferred, last = list_accepted(game, kwargs.get("release"))
    mit = last == MIT_ZORK1_MD5 and not any(map(find_story, preferred))
    files: dict[str, Path | str] = {"story": MIT_ZORK1.files[0].sha256 if mit else game.md5}
    for path in named_file(kwargs.get("story")).values():
        files["given story"] = path
    return files


def _edition(kwargs: Kwargs, files: Mapping[str, Path | str]) -> _Edition | None:
    story = files.get("given story", files.get("story"))
    if isinstance(story, Path):
        story = hash_file(story) if story.is_file() else None
    if story not in (MIT_ZORK1.files[0].sha256, MIT_ZORK1_MD5):
        return None
    return MIT_EDITION


def _free_download(kwargs: Kwargs) -> Callable[[], None] | None:
    game = find_game(kwargs["game"])
    release = kwargs.get("release")
    is_free = MIT_ZORK1_MD5 in list_accepted(game, release) and kwargs.get("story") is None
    return partial(fetch_story, game, release) if is_free else None


FAMILY = Family(
    name="jericho",
    title="Z-machine interactive fiction",
    score="The game's own score counter; score_norm is clip(score / max_score, 0, 1).",
    success="The game itself says that it is won, whatever the score.",
    position=9,
    rows=tuple(
        EnvRow(
            id=f"pz/{game.camel}-v0",
            family="jericho",
            entry_point="pz_envs.jericho.env:JerichoEnv",
            kwargs={"game": game.name},
            metric="score_norm",
            dataset="jericho",
            extra="jericho",
            expert=game.has_walkthrough,
            expert_score=None if game.expert_score == game.max_score else game.expert_score,
        )
        for game in GAMES
    ),
    datasets=(STORIES, MIT_ZORK1),
    prompt=Prompt(
        advice=(
            "Explore, try things out, and remember where things are. What does nothing costs a "
            "turn."
        ),
        history=40,
    ),
    missing=_missing,
    files=_played_files,
    _missing_download=_missing_download,
    _edition=_edition,
    _free_download=_free_download,
    _file_arguments=("release",),
    has_rooms=True,
    stop_command="quit",
)
