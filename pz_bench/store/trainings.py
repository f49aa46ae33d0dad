"""Gives a cell the training of another, which differs only in how it is scored.

Each cell keeps a whole run of its own, so either can be deleted, packed or merged alone. Weights
and checkpoints are hard links, and take no further room.
"""

import shutil
from dataclasses import replace
from pathlib import Path

from pz_agents.models.files.adapter_base import BASE_MODEL
from pz_agents.training import checkpoint
from pz_bench.cell.ids import Identity
from pz_bench.store.cells import read_cell, write_cell
from pz_bench.store.file_record import copy_record
from pz_bench.store.files import TRAIN, has_trained
from pz_envs.files import link_file

_NEVER_EDITED = ("policy", "best", "checkpoints", BASE_MODEL, checkpoint.FRESH_MODEL)
"""The folders of a run whose files are only ever replaced."""


def has_begun_training(folder: Path) -> bool:
    """Return whether a cell has a policy or a checkpoint."""
    return has_trained(folder) or checkpoint.last_step(folder / TRAIN) > 0


def copy_training(source: Path, folder: Path, outline: Identity | None) -> None:
    """Give the cell in ``folder``, which has this ``outline``, the run of the cell ``source``."""
    run, unfinished, trainer = source / TRAIN, folder / f".{TRAIN}", read_cell(source)

    def copy(file: str, target: str) -> None:
        is_linked = Path(file).relative_to(run).parts[0] in _NEVER_EDITED
        (link_file if is_linked else shutil.copy2)(file, target)

    shutil.rmtree(unfinished, ignore_errors=True)
    shutil.copytree(run, unfinished, copy_function=copy)
    copy_record(source, folder, outline)
    names = ("code", "revisions", "training_cpu_seconds")
    write_cell(folder, replace(read_cell(folder), **{n: getattr(trainer, n) for n in names}))
    shutil.rmtree(folder / TRAIN, ignore_errors=True)
    unfinished.rename(folder / TRAIN)
