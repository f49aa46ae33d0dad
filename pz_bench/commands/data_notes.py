"""Says which columns lack their data or their engine, and gives one command for all downloads."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from pz_bench.cell import CellSpec
from pz_bench.matrix import label_cells
from pz_bench.matrix.labels import Labels, tasks_of
from pz_bench.matrix.loading import find_published_store
from pz_bench.matrix.selection import Selection
from pz_bench.runner import Job
from pz_envs._data_identity import find_other_tasks
from pz_envs._fetching import comes_at_first_use, find_download, has_engine
from pz_envs.catalog import find, missing

_MAX_NAMES = 6


class Lack(NamedTuple):
    """Why a column cannot be measured, and the name for ``pz-envs data get`` that helps."""

    reason: str
    download: str = ""


def find_lack(spec: CellSpec) -> Lack | None:
    """Return the obstacle to playing a cell's published tasks on this machine, if any."""
    row = find(spec.env)
    download = find_download(row, spec.env_kwargs)
    name = download.name if download else ""
    if (sentence := missing(row)) and not (download and has_engine(row)):
        return Lack(sentence, name)
    if download and comes_at_first_use(row, spec.env_kwargs):
        return Lack("The game is not here; a run tries to download it.", name)
    if download:
        return Lack("The data is not here.", name)
    if spec.env.startswith("pz/") and (paths := find_other_tasks(spec.env, spec.env_kwargs)):
        return Lack(f"Other data is in the place of the published set. Move away: {_join(paths)}")
    return None


def list_missing_data(selection: Selection, jobs: Sequence[Job]) -> Iterator[str]:
    """Yield ``describe_lacks`` for the selected columns of a matrix that has work left."""
    if selection.by_hand or all(job.state == "done" for job in jobs):
        return
    labels = label_cells(selection.matrix)
    specs: dict[str, CellSpec] = {}
    for job in jobs:
        specs.setdefault(tasks_of(job.spec), job.spec)
    headings = {
        tasks_of(spec): labels.get(spec.model_dump_json(), Labels()).column
        for spec in reversed(selection.cells)
    }
    lacks: dict[str, Lack | None] = {}
    for tasks, spec in specs.items():
        heading = headings.get(tasks) or find(spec.env).title
        lacks[heading] = lacks.get(heading) or find_lack(spec)
    has_same_tasks = all(text.startswith(("seeds=", "models=")) for text in selection.overrides)
    has_table = find_published_store(selection.trainings_of) is not None
    is_published = has_same_tasks and has_table
    if is_published or any(lacks.values()):
        yield from describe_lacks(lacks, is_published=is_published)


def describe_lacks(lacks: Mapping[str, Lack | None], *, is_published: bool) -> Iterator[str]:
    """Yield which columns are ready, what each other one lacks, and the command for the data."""
    ready = [heading for heading, lack in lacks.items() if lack is None]
    state = "can be measured as published" if is_published else "have their data and engine"
    names = f": {_join(ready)}" if ready else ""
    yield f"{len(ready)} of {len(lacks)} columns {state}{names}"
    by_reason: dict[str, list[str]] = {}
    for heading, lack in lacks.items():
        if lack:
            by_reason.setdefault(lack.reason, []).append(heading)
    for reason, headings in by_reason.items():
        yield f"  {_join(headings)}: {reason}"
    if downloads := _shorten(lack.download for lack in lacks.values() if lack and lack.download):
        yield f"get the data: pz-envs data get {' '.join(downloads)}"


def _join(headings: Sequence[str]) -> str:
    more = len(headings) - _MAX_NAMES
    return ", ".join(headings[:_MAX_NAMES]) + (f" and {more} more" if more > 0 else "")


def _shorten(downloads: Iterable[str]) -> list[str]:
    """Return each download once; many single files become their data sets."""
    names = list(dict.fromkeys(downloads))
    if len(names) > _MAX_NAMES:
        return list(dict.fromkeys(name.partition("/")[0] for name in names))
    return names
