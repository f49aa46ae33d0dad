"""Two machines' stores become one: ``pz-bench merge OTHER_RUNS``.

A cell's id is the hash of all that can change its number, so equal ids are the same measurement.
A cell that only the other store has is copied; of two the fuller one is kept. Two that are done but
differ, other than in seconds, agents' notes, prompts or the commands listed beside a turn, stay as
they are here and are reported. Every cell is verified before it is copied, and appears whole or not
at all. Suites are united.

A packed store has only the scores of most episodes. A merge never loses a transcript: an episode
keeps it from whichever store has it.
"""

import os
import re
import shutil
import tempfile
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import Path

from pz_bench import store
from pz_bench.store.pack import unpack
from pz_bench.store.sharing import Ledger, claim_cell, hold_suite, read_claim_seconds
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import check_writable, sha256_file, write_atomic

_ONLY_SHOWN = (store.COMMANDS, store.PROMPT, "notes")


@dataclass(frozen=True, slots=True)
class Merged:
    """What ``merge`` did: ids of cells copied, replaced by a fuller one, equal, and in conflict."""

    copied: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()
    equal: tuple[str, ...] = ()
    conflicts: tuple[str, ...] = ()


def merge(runs: Path, other: Path) -> Merged:
    """Bring what the store ``other`` has into ``runs``; ``other`` is only read.

    ``other`` is a folder, or an archive that ``pz-bench pack`` wrote.

    Raises:
        ConfigError: ``other`` is no store, or is ``runs`` itself.
        DataError: a file of ``other``, or ours of that name, is broken; nothing was copied.
        Locked: a cell to be replaced is being written.
    """
    check_writable(runs)
    if not other.is_file():
        return _merge_folder(runs, other, other)
    with tempfile.TemporaryDirectory() as scratch:
        unpack(other, Path(scratch))
        try:
            return _merge_folder(runs, Path(scratch), other)
        except DataError as error:
            # The advice to delete a file means the unpacked copy.
            advice = rf" To [^.:]*: rm (-r )?'?{re.escape(scratch)}.*"
            message = re.sub(advice, "", str(error)).replace(scratch, str(other))
            raise type(error)(message) from None


def _merge_folder(runs: Path, other: Path, name: Path) -> Merged:
    """Merge the folder ``other``, which the user knows as ``name``."""
    if not other.is_dir() or not store.cell_folders(other):
        raise ConfigError(f"{name} holds no cells; merge needs another folder of runs")
    if runs.exists() and os.path.samefile(runs, other):
        raise ConfigError(f"{other} is this store; merge needs another folder of runs")
    for folder in (other, runs):
        store._refuse_newer_files(folder)
    ours = (store.cell_folder(runs, source.name) for source in store.cell_folders(other))
    problems = store.verify(other) + store.verify_cells(ours)
    for suite in set(store.suite_names(other)).intersection(store.suite_names(runs)):
        store.read_suite(runs, suite)  # raises before anything is copied
    if problems:
        raise DataError("\n".join(problems))
    outcomes: dict[str, list[str]] = {}
    for source in store.cell_folders(other):
        outcome = _merge_cell(source, store.cell_folder(runs, source.name))
        outcomes.setdefault(outcome, []).append(source.name)
    for suite in store.suite_names(other):
        _merge_suite(runs, store.read_suite(other, suite))
    return Merged(**{outcome: tuple(names) for outcome, names in outcomes.items()})


def _merge_cell(source: Path, target: Path) -> str:
    """Copy a cell if it is fuller than ours; returns the field of ``Merged`` that it belongs to."""
    outcome, copy = _compare_cells(source, target)
    if copy is None:
        return outcome
    with claim_cell(target):
        outcome, copy = _compare_cells(source, target)  # a run may have finished it meanwhile
        if copy is not None:
            copy()
            Ledger(target.parent).add(target.name)
    return outcome


def _compare_cells(source: Path, target: Path) -> tuple[str, Callable[[], None] | None]:
    """Return a cell's field of ``Merged``, and the copy to make, if any."""
    if not (target / store.CELL).exists():
        return "copied", partial(_copy, source, target)
    theirs, ours = store.read_result(source), store.read_result(target)
    their_episodes = {episode.episode: episode for episode in theirs.episodes}
    pairs = [(e, their_episodes[e.episode]) for e in ours.episodes if e.episode in their_episodes]
    if theirs.status == ours.status == "done":
        if len(ours.episodes) != len(theirs.episodes) or not all(_agree(*p) for p in pairs):
            return "conflicts", None
        if not any(our.scores_only and not their.scores_only for our, their in pairs):
            return "equal", None
    elif _fullness(theirs) <= _fullness(ours):
        return "equal", None
    only_here = [(our, their) for our, their in pairs if their.scores_only and not our.scores_only]
    if not all(_agree(our, their) or our.status == "failed" for our, their in only_here):
        return "conflicts", None
    transcripts = [our for our, their in only_here if _agree(our, their)]
    # A packed cell has no weights. Ours stay unless they played otherwise.
    keeps_weights = store.has_trained(target) and not store.has_trained(source)
    keeps_files = keeps_weights and all(_agree(*p) for p in pairs)
    return "replaced", partial(_copy, source, target, transcripts, keeps_files)


def _agree(ours: store.EpisodeRecord, theirs: store.EpisodeRecord) -> bool:
    """Return whether two records are the same episode, as far as both tell."""
    if ours.scores_only or theirs.scores_only:
        # Packing rewrites the paths in an error.
        ours, theirs = (replace(store.without_transcript(e), error=None) for e in (ours, theirs))
    return _without_notes(ours) == _without_notes(theirs)


def _without_notes(episode: store.EpisodeRecord) -> store.EpisodeRecord:
    """Return the episode without its seconds and what is only there to be looked at."""
    steps = tuple(
        {key: value for key, value in step.items() if key not in _ONLY_SHOWN}
        for step in episode.steps
    )
    episode = replace(episode, error_notes=None, flaws={}, imagined_steps=None)
    return replace(episode, seconds=0.0, steps=steps, instruction="")


def _fullness(cell: store.CellResult) -> tuple[bool, int]:
    """Return whether the cell is done and how many episodes it has, to compare two of them."""
    return cell.status == "done", len(cell.episodes)


def _copy(
    source: Path,
    target: Path,
    transcripts: Sequence[store.EpisodeRecord] = (),
    keeps_files: bool = False,
) -> None:
    """Put a copy of the cell at ``target`` at once; what was there is moved out of the way first.

    Args:
        source: the cell's folder in the other store.
        target: its folder here.
        transcripts: our whole episodes, of which the source has only the scores.
        keeps_files: our files that the source lacks stay.

    Raises:
        DataError: a process is writing the source.
    """
    if store.is_held(source) or read_claim_seconds(source) is not None:
        raise DataError(f"{source} is being written; merge again when its run has ended")
    mark = uuid.uuid4().hex[:8]
    fresh = target.with_name(f".{target.name}.{mark}.new")
    without_lock = shutil.ignore_patterns(store.LOCK)
    for folder in (target, source) if keeps_files else (source,):
        shutil.copytree(folder, fresh, ignore=without_lock, dirs_exist_ok=True)
    if transcripts:
        _restore_transcripts(fresh, transcripts)
    old = target.with_name(f".{target.name}.{mark}.old")
    if target.exists():
        target.rename(old)
    fresh.rename(target)
    shutil.rmtree(old, ignore_errors=True)


def _restore_transcripts(folder: Path, transcripts: Sequence[store.EpisodeRecord]) -> None:
    """Put whole episodes in the places of their scores, and seal the cell again."""
    cell = store.read_result(folder)
    whole = {episode.episode: episode for episode in transcripts}
    lines = (store.to_line(whole.get(episode.episode, episode)) for episode in cell.episodes)
    write_atomic(folder / store.EPISODES, "".join(lines))
    if cell.sha256 is not None:
        store.write_cell(folder, replace(cell, sha256=sha256_file(folder / store.EPISODES)))


def _merge_suite(runs: Path, theirs: store.Suite) -> None:
    with hold_suite(runs, theirs.name):
        known = theirs.name in store.suite_names(runs)
        ours = store.read_suite(runs, theirs.name) if known else None
        store.write_suite(runs, _unite_suites(ours, theirs))


def _unite_suites(old: store.Suite | None, new: store.Suite) -> store.Suite:
    """Return the suite with the cells of both, ours first; one not run here gives way."""
    if old is None:
        return new
    theirs = {cell.id: cell for cell in new.cells}
    ours = [theirs.get(cell.id, cell) if cell.reason is not None else cell for cell in old.cells]
    known = {cell.id for cell in ours}
    others = (cell for cell in new.cells if cell.id not in known)
    # What our suite leaves empty comes from theirs.
    page = {item.name: getattr(old, item.name) or getattr(new, item.name) for item in fields(old)}
    new_rows = {cell.row_label for cell in new.cells} - {cell.row_label for cell in old.cells}
    controls = [*page["controls"], *(name for name in new.controls if name in new_rows)]
    return replace(
        store.Suite(**page),
        cells=(*ours, *others),
        unselected=old.unselected,
        controls=tuple(dict.fromkeys(controls)),
        absent=tuple(sentence for sentence in old.absent if sentence in new.absent),
    )
