"""What ``pz-envs doctor`` finds on a machine: packages, programs, data and playable games.

Nothing is downloaded or installed.
"""

import importlib.util
import os
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.metadata import version

from pz_envs._editions import edition_of
from pz_envs._fetching import comes_at_first_use, missing_for
from pz_envs.catalog import engine_module, families, rows
from pz_envs.datasets import all_datasets, data_root, download_root, find_file
from pz_envs.errors import DataError, install_command
from pz_envs.families import Family
from pz_envs.platforms import install_program_command


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the doctor's report.

    ``state`` is ``ok``, ``optional`` (something could be added) or ``missing`` (something that is
    installed cannot work); ``mend`` is the command that changes it.
    """

    name: str
    state: str
    detail: str
    mend: str = ""


def _judge(name: str, present: bool, detail: str, mend: str, *, needed: bool = False) -> Finding:
    """Return the finding on something that is wanted; ``mend`` matters where it is not present."""
    if present:
        return Finding(name, "ok", detail)
    return Finding(name, "missing" if needed else "optional", detail, mend)


def findings() -> Iterator[Finding]:
    yield Finding("python", "ok", sys.version.split()[0])
    for package in ("gymnasium", "numpy", "typer", "rich"):
        yield Finding(package, "ok", version(package))
    yield from _extras()
    yield from _tools()
    try:
        root = data_root()
    except DataError as error:
        yield Finding("data", "missing", str(error), "unset PZ_DATA")
        return
    yield Finding("data", "ok", str(root or f"{download_root()} (nothing there yet)"))
    yield from _data_sets()
    yield from map(_judge_family, families().values())


def _extras() -> Iterator[Finding]:
    modules = {row.extra: engine_module(row) or row.extra for row in rows() if row.extra}
    for extra, module in sorted(modules.items()):
        here = importlib.util.find_spec(module) is not None
        detail = f"{module} is {'installed' if here else 'not installed'}"
        yield _judge(extra, here, detail, install_command(f"pz-envs[{extra}]"))


def _tools() -> Iterator[Finding]:
    """Look for programs; Java is a must once a package that needs it is installed."""
    java_needed = any(map(importlib.util.find_spec, ("scienceworld", "textworld_express")))
    tools = (
        ("java", "runs ScienceWorld and TextWorldExpress", java_needed),
        ("gcc", "builds jericho", False),
        ("make", "builds jericho", False),
    )
    for tool, purpose, needed in tools:
        path = shutil.which(tool)
        home = os.environ.get("JAVA_HOME")
        if tool == "java" and path is None and home:
            path = shutil.which("java", path=os.path.join(home, "bin"))
        detail, mend = path or f"not found; {purpose}", install_program_command(tool)
        yield _judge(tool, path is not None, detail, mend, needed=needed)


def _data_sets() -> Iterator[Finding]:
    """Say of each data set how many of its files are found (by name; ``data get`` verifies)."""
    for dataset in all_datasets().values():
        here = sum(find_file(dataset.folder, file.name) is not None for file in dataset.files)
        detail = f"{here} of {len(dataset.files)} files; {dataset.title}"
        mend = f"pz-envs data get {dataset.name}"
        yield _judge(f"data {dataset.name}", here == len(dataset.files), detail, mend)


def _judge_family(family: Family) -> Finding:
    """Say how many ids of a family are playable, and which of them play a stand-in.

    It is ``ok`` if one id plays the benchmark itself, and ``missing`` if none can be played
    although the family's extra is installed.
    """
    lacks = [(row, missing_for(row)) for row in family.rows]
    editions = [edition_of(row.id) for row, lack in lacks if lack is None]
    stand_ins = [edition for edition in editions if edition is not None]
    coming = [row for row, lack in lacks if lack is not None and comes_at_first_use(row)]
    sentences = [f"{len(editions)} of {len(lacks)} ids."]
    sentences += [f"Stand-in `{edition.name}`: {edition.note}" for edition in stand_ins]
    sentences += [f"{row.id} is downloaded at first use." for row in coming]
    sentences += [lack for _, lack in lacks if lack is not None][:1]
    modules = {module for row in family.rows if (module := engine_module(row)) is not None}
    installed = any(importlib.util.find_spec(module) for module in modules)
    return _judge(
        f"play {family.name}",
        None in editions,
        " ".join(sentences).removesuffix("."),
        stand_ins[0].remedy if stand_ins else "",
        needed=installed and not editions and not coming,
    )
