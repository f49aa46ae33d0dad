"""The command ``regrade``: grades the one-turn cells of a store again, and says what moved."""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from pz_bench import store
from pz_bench.commands.printing import say
from pz_bench.runner.regrading import Regraded, has_one_turn, regrade_cell
from pz_envs.errors import PzError

_SHOWN_EPISODES = 10


def regrade_suites(runs: Path, names: Sequence[str], *, show: bool) -> list[dict[str, Any]]:
    """Regrade the one-turn cells of these suites.

    Returns:
        For each such cell its ``id`` and ``title``, and the fields of ``Regraded`` or the reason
        why it was ``skipped``.
    """
    store._refuse_newer_files(runs)
    ids = dict.fromkeys(cell.id for name in names for cell in store.read_suite(runs, name).cells)
    folders = [store.cell_folder(runs, id_) for id_ in ids if store.peek_status(runs, id_)]
    entries: list[dict[str, Any]] = []
    for folder in folders:
        if not has_one_turn(cell := store.read_result(folder)):
            continue
        entry: dict[str, Any] = {"id": cell.id, "title": cell.title}
        try:
            result = regrade_cell(folder)
            entry, text = entry | asdict(result), _describe(result)
        except PzError as error:
            entry, text = entry | {"skipped": str(error)}, f"not regraded: {error}"
        entries.append(entry)
        if show:
            say(f"{cell.id} {cell.title}: {text}")
    if show and (others := len(folders) - len(entries)):
        say(f"{others} of {len(folders)} cells are unfinished or have longer episodes, and stay")
    return entries


def _describe(result: Regraded) -> str:
    moves = [
        f"{len(numbers)} {verb} ({_list_episodes(numbers)})"
        for verb, numbers in (("gained", result.gained), ("lost", result.lost))
        if numbers
    ]
    if not moves:
        return "no score moved"
    return (
        f"mean score {result.before:.3f} -> {result.after:.3f}; {', '.join(moves)}. "
        f"The earlier result is in {result.kept}"
    )


def _list_episodes(numbers: Sequence[int]) -> str:
    shown = ", ".join(map(str, numbers[:_SHOWN_EPISODES]))
    return f"episode{'s' * (len(numbers) > 1)} {shown}{', ...' * (len(numbers) > _SHOWN_EPISODES)}"
