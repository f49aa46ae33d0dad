"""Who has a rank. ``list_reasons`` alone decides it, and every format shows its reasons."""

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from pz_agents.rollout.doubts import list_doubts
from pz_agents.sdk._external import PROGRAM
from pz_bench.cell import CellSpec, canonical
from pz_bench.scores.instances import (
    FILE_KEY,
    RowCells,
    played_tasks,
)
from pz_bench.store import CellResult, EpisodeRecord

MAX_FAILURES = 0.02
"""Largest share of failed episodes with which a score is still ranked."""

_EPISODES = "episodes"


def played_by_most(cells: Sequence[CellResult]) -> dict[str, str]:
    """Return what most cells of one environment played: file -> hash, instance -> task.

    ``_EPISODES`` has the most common number of episodes; of equally common ones, the highest.

    Where as many played one as another, cells with data files of their own decide.
    """
    ordered = sorted(cells, key=lambda cell: (not cell.data, cell.id))
    counts = Counter(itertools.chain.from_iterable(played_tasks(cell).items() for cell in ordered))
    most: dict[str, str] = {}
    for (key, value), _ in counts.most_common():
        most.setdefault(key, value)
    lengths = Counter(cell.spec.episodes for cell in cells)
    most[_EPISODES] = str(max(lengths, key=lambda count: (lengths[count], count), default=0))
    return most


def list_reasons(
    cells: Sequence[CellResult], seeds: Sequence[int], played: Mapping[str, str]
) -> list[str]:
    """Return why the score may not be ranked, one phrase a cause; empty when it may."""
    causes: dict[str, list[int]] = {}
    for cell in cells:
        if is_open(cell):
            causes.setdefault(_cause(cell), []).append(cell.spec.seed)
    if absent := sorted(set(seeds) - {cell.spec.seed for cell in cells}):
        causes["no cell"] = absent
    reasons = []
    for cause, missing in causes.items():
        numbers = f"seed{'s' if len(missing) > 1 else ''} {', '.join(map(str, missing))}"
        reasons.append(cause if len(missing) == len(seeds) else f"{numbers}: {cause}")
    episodes = [episode for cell in cells for episode in cell.episodes]
    failures = count_failures(episodes)
    if failures > MAX_FAILURES * len(episodes):
        reasons.append(
            f"{failures} of {len(episodes)} episodes failed "
            f"({100 * failures / len(episodes):.1f} %, at most {100 * MAX_FAILURES:.0f} % allowed)"
        )
    own, usual = cells[0].spec.episodes, int(played.get(_EPISODES, 0))
    is_one_game = len({task for key, task in played.items() if key.isdigit()}) == 1
    if own < usual and not is_one_game:
        reasons.append(f"played only {own} of the column's {usual} episodes")
    if own > usual > 0 and not is_one_game:
        reasons.append(f"played {own} episodes, and its column {usual}")
    if not _have_same_settings(cells):
        reasons.append("the seeds were run with different settings")
    if any(cell.superseded for cell in cells):
        reasons.append("measured with other code or files than the row has today; run it again")
    reasons += dict.fromkeys(fault for cell in cells for fault in list_faults(cell))
    if (cells[0].spec.model or "").partition("?")[0] != "tiny":  # whose replies are noise
        reasons += list_doubts(episodes, counts_invalid=False)
    other_data = _other_data(cells, played)
    return [*reasons, other_data] if other_data else reasons


def list_faults(cell: CellResult) -> Iterator[str]:
    """Yield why one cell's score does not measure what its row names."""
    if cell.outdated:
        yield f"outdated: pz has corrected its {' and '.join(cell.outdated)}"
    if cell.agent_changed:
        yield "learned while it was scored"
    if cell.never_retried:
        yield "R3L never retried"
    if _is_chosen_on_test(cell.spec):
        yield "chosen on the scored tasks"
    if _never_asks_model(cell):
        yield "never asked its model"


def _is_chosen_on_test(spec: CellSpec) -> bool:
    """Return whether the held-out tasks that a cell plays have chosen its checkpoint."""
    if not (spec.best and spec.env == spec.source.env and "eval_tasks" in spec.train):
        return False
    sets_nothing_aside = spec.train["eval_tasks"] == "held_out" or spec.train.get("datasets")
    return bool(sets_nothing_aside)


def _have_same_settings(cells: Sequence[CellResult]) -> bool:
    """Return whether cells differ only in their seeds. Two presets may resolve to one training."""
    specs = [c.spec.model_copy(update={"seed": 0, "algorithm": c.spec.player}) for c in cells]
    if len({canonical(spec.model_dump(mode="json")) for spec in specs}) <= 1:
        return True
    resolved = set()
    for cell, spec in zip(cells, specs, strict=True):
        train = cell.identity.get("spec", {}).get("train") or spec.train
        resolved.add(canonical(spec.model_dump(mode="json") | {"train": {**train, "seed": 0}}))
    return len(resolved) == 1


def _never_asks_model(cell: CellResult) -> bool:
    """Return whether a program played a whole cell without the model whose name the row bears.

    Every program must be given a model, so one that needs none names `tiny` or a scripted one.
    """
    if (cell.spec.model or "tiny").partition(":")[0] in ("tiny", "scripted"):
        return False
    played = [episode for episode in cell.episodes if episode.status == "ok"]
    has_warned = any("made no call to the model" in text for text in cell.warnings)
    is_program = cell.spec.algorithm.startswith(PROGRAM) or has_warned
    is_program = is_program or any("no_call" in episode.flaws for episode in played)
    return bool(is_program and played) and not any(episode.replies for episode in played)


def is_open(cell: CellResult) -> bool:
    """Return whether a cell still lacks episodes."""
    return cell.status != "done" or len(cell.episodes) < cell.spec.episodes


def count_failures(episodes: Sequence[EpisodeRecord]) -> int:
    """Return how many episodes failed."""
    return sum(episode.status != "ok" for episode in episodes)


def first_reason(cell: CellResult) -> str:
    """Return the first line of why a cell is not done."""
    return (cell.reason or "").strip().partition("\n")[0]


def _cause(cell: CellResult) -> str:
    line = first_reason(cell)
    reason = f": {line}" if line else ""
    if cell.status in ("not_run", "failed"):
        return f"{cell.status.replace('_', ' ')}{reason}"
    return f"{len(cell.episodes)} of {cell.spec.episodes} episodes{reason}"


def _other_data(cells: Sequence[CellResult], played: Mapping[str, str]) -> str | None:
    """Return why the cells may not stand in one column: their data differ among them or from it."""
    cells = RowCells.of(cells)
    keys = (key for key, _ in cells.played)
    files = sorted({key.removeprefix(FILE_KEY) for key in keys if key.startswith(FILE_KEY)})
    named = f" ({', '.join(files)})" if files else ""
    if cells.conflicts:
        return f"the seeds played different tasks: their data differ{named}"
    if any(played.get(key, text) != text for key, text in cells.played):
        return f"played other tasks than the other rows: the data differ{named}"
    return None
