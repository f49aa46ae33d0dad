"""What ``pz-bench doctor`` checks: packages, disk space, and which environments can be played."""

import importlib.metadata
import itertools
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from pz_agents.commands.doctor import examine
from pz_bench.commands.notes import describe_stand_in
from pz_bench.matrix import load_matrix
from pz_bench.matrix.expansion import _needed_environments
from pz_envs import catalog
from pz_envs._editions import edition_of
from pz_envs._fetching import missing_for
from pz_envs._version import PACKAGES, VERSION
from pz_envs.errors import install_command
from pz_envs.platforms import count_cores

_LEAST_FREE_GB = 1.0
_REQUIREMENTS = {
    "torch": "torch",
    "transformers": "transformers",
    "trl": "pz-agents[train]",
    "jericho": "pz-envs[jericho]",
}


class Finding(NamedTuple):
    """The result of one check; ``fatal`` when no benchmark can run because of it.

    ``optional``: only some environments or methods need what is missing.
    """

    ok: bool
    text: str
    fatal: bool = False
    optional: bool = False

    @property
    def state(self) -> str:
        """The word before its line."""
        return "ok" if self.ok else "optional" if self.optional else "missing"


def run_checks(runs: Path, *, quick: bool) -> Iterator[Finding]:
    """Yield all findings; unless ``quick``, also try the GPUs, vLLM, Ray and wandb."""
    yield from _check_packages()
    yield _check_folder(runs)
    yield from (found._replace(optional=not found.ok) for found in _check_environments())
    if quick:
        return
    [machine] = examine(["machine"])
    # The trial of a training is slow; without a GPU, `pz-agents doctor` still makes it.
    training = ["weights"] if machine.state == "ok" else []
    for tried in itertools.chain([machine], examine([*training, "vllm", "ray", "wandb"])):
        text = f"{tried.name}: {tried.text}"
        yield Finding(tried.state == "ok", text, optional=tried.state == "absent")


def _check_packages() -> Iterator[Finding]:
    version, cores = sys.version.split()[0], count_cores()
    yield Finding(True, f"Python {version}, {cores} cores")
    yield from (Finding(True, f"{name} {VERSION}") for name in PACKAGES)
    for name, requirement in _REQUIREMENTS.items():
        try:
            yield Finding(True, f"{name} {importlib.metadata.version(name)}")
        except importlib.metadata.PackageNotFoundError:
            text = f"{name}: {install_command(requirement)}"
            yield Finding(False, text, optional=requirement != name)  # an extra brings it


def _check_folder(runs: Path) -> Finding:
    folder = next(path for path in (runs.absolute(), *runs.absolute().parents) if path.exists())
    if not os.access(folder, os.W_OK):
        return Finding(False, f"{folder} cannot be written; choose another --runs", fatal=True)
    free = shutil.disk_usage(folder).free / 1e9
    enough = free >= _LEAST_FREE_GB
    advice = " for runs" if enough else "; make room or choose another --runs"
    return Finding(enough, f"{folder} has {free:.1f} GB free{advice}")


def _check_environments() -> Iterator[Finding]:
    """Yield a finding for each family, each stand-in, and each missing game of the starter."""
    starter = dict(_needed_environments(load_matrix("starter")))
    for family in catalog.families().values():
        lacks = {row.id: missing_for(row) for row in family.rows}
        editions = {env: edition_of(env) for env, lack in lacks.items() if lack is None}
        stand_ins = {env: edition for env, edition in editions.items() if edition is not None}
        playable = len(editions) - len(stand_ins)
        text = f"{family.title}: {playable} of {len(family.rows)} playable"
        text += f", and {len(stand_ins)} as a stand-in" if stand_ins else ""
        absent = [row for row in family.rows if row.id not in editions]
        if absent:
            example = next((row for row in absent if row.id in starter), absent[0])
            starter.pop(example.id, None)
            text += f". {example.id}: {lacks[example.id]}"
        if playable or absent:
            yield Finding(playable > 0, text)
        yield from (Finding(False, describe_stand_in(*item)) for item in stand_ins.items())
    for env_id in starter:
        if reason := catalog.missing(catalog.find(env_id)):
            yield Finding(False, f"{env_id}: {reason}")
