"""Reads the snapshots, games' arguments and data folders of earlier releases.

Every function is pure, and only the function that opens that kind of file calls it.
"""

from collections.abc import Collection, Mapping
from typing import Any

from pz_envs._formats import FORMAT_KEY

_SUPPLIED_BY_USERS = ("aime25", "olympiadbench")
"""Up to format 7 these math sets had no download, and users put their own into ``PZ_DATA``."""


def upgrade_game_arguments(env_id: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return a game's stored arguments with the defaults that it had up to format 12."""
    name, upgraded = env_id.removeprefix("pz_envs:"), dict(arguments)
    if name == "pz/Sokoban-v0" and upgraded.get("source", "generated") == "generated":
        upgraded.setdefault("split_by", "position")
    if name == "pz/WebShop-v0" and upgraded.setdefault("source", "builtin") == "products_1000":
        upgraded.setdefault("goals", "human")
    return upgraded


def is_supplied_by_user(file: str, present: Collection[str]) -> bool:
    """Return whether a download would replace or hide one of the user's ``present`` files."""
    stem = file.partition(".")[0]
    return stem in _SUPPLIED_BY_USERS and any(name.partition(".")[0] == stem for name in present)


def upgrade_household(state: Mapping[str, Any], spots: Mapping[str, str]) -> Mapping[str, Any]:
    """Return the state of ALFWorld's native engine with the facts ``visited`` and ``searched``.

    Format 0 did not store them, and only the teacher reads them. It is taken to have seen the
    receptacles that are open, were examined, or are where the player stands.

    Args:
        state: the saved facts by predicate.
        spots: the place of each receptacle.
    """
    if "searched" in state:
        return state
    ((_, here),) = state["atlocation"]
    visited = [[name] for name, spot in spots.items() if spot == here or [name] in state["checked"]]
    return {"visited": visited, "searched": state["opened"], **state}


def is_same_shop_task(
    header: Mapping[str, Any], saved_identity: str, identity: str, task_id: str, instruction: str
) -> bool:
    """Return whether a WebShop snapshot is of the same task although its shop's hash differs.

    The hash covers the nouns of titles, which were corrected after format 1.

    Args:
        header: the snapshot's header.
        saved_identity: the snapshot's ``hash/goals/price seed``.
        identity: the same of the environment.
        task_id: what the environment calls the snapshot's goal.
        instruction: the text of that goal in the environment.
    """
    return (
        FORMAT_KEY not in header
        and saved_identity.partition("/")[2] == identity.partition("/")[2]
        and header["task_id"] == task_id
        and header["outcome"]["extra"]["goal"] == instruction
    )
