"""What the pending cells of a matrix need of each node of a Ray cluster.

That is what a training run needs, and also the store, the working folder, each cell's inputs and
the keys of its API models. Only whether a key is set is compared.
"""

import contextlib
import os
import socket
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from http.client import HTTP_PORT, HTTPS_PORT
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pz_agents.cluster.node_needs import Game, RunNeeds, hash_values, list_games
from pz_agents.runtime import Resources, Runtime
from pz_agents.runtime._interface import NodeCheck
from pz_agents.runtime._nodes import COPY, SAME_PZ, Fact
from pz_bench.cell import CellSpec, identity, training_settings
from pz_bench.cell.given import PARENTS, list_inputs
from pz_bench.cell.outputs import restore_notes
from pz_bench.cell.programs import PROGRAM_FILES
from pz_bench.runner.allowance import api_models
from pz_bench.runner.downloads import list_models
from pz_bench.runner.job import Job
from pz_envs._version import hash_packages
from pz_envs.errors import PzError

_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_CONNECT_SECONDS = 5.0
_SKIPPED_INPUTS = {"model", "first_env_seed", PROGRAM_FILES, *(f"spec.{name}" for name in PARENTS)}


def check_nodes(runtime: Runtime, runs: Path, jobs: Sequence[Job]) -> None:
    """Check the nodes that ``jobs`` can run on.

    Raises:
        ConfigError: a node differs from this machine, or does not share the store ``runs``.
    """
    has_gpus = runtime.total().gpus > 0
    by_gpus: dict[bool, dict[str, Any]] = defaultdict(dict)
    for job in jobs:
        row = job.spec.model_dump_json(exclude={"seed"})
        by_gpus[has_gpus and job.need.gpus > 0][row] = job.spec.model_dump(mode="json")
    checks = []
    for needs_gpu, specs in by_gpus.items():
        needs = {"specs": list(specs.values()), "cwd": os.getcwd(), "runs": str(runs.resolve())}
        checks.append(NodeCheck(f"{__name__}:CellNeeds", needs, Resources(gpus=float(needs_gpu))))
    runtime.check_nodes(checks, runs, needs_folder=True)


class CellNeeds:
    """The ``Needs`` of cells with these ``specs``, in the folder ``cwd`` and the store ``runs``."""

    def __init__(self, specs: Sequence[Mapping[str, Any]], cwd: str, runs: str) -> None:
        restore_notes(Path(runs))  # a node's own cache does not know which files are outputs
        self._specs, self._cwd = [CellSpec(**spec) for spec in specs], cwd
        served = {model for spec in self._specs for model in api_models(spec)}
        self._servers = sorted(map(_locate_server, served))
        models = {model for spec in self._specs for model in list_models(spec)}
        games = []
        for spec in self._specs:
            games.append(Game(spec.env, spec.env_kwargs, "eval"))
            if spec.trains:
                games += list_games(training_settings(spec))
        self._run = RunNeeds(sorted(models - served), games)

    def list_trials(self) -> dict[str, Callable[[], object]]:
        """Return a run's calls, and one for each server whose address means "this machine"."""
        trials = self._run.list_trials()
        for host, port, _ in self._servers:
            if host in _LOOPBACK:
                trials[f"reach the server at {host}:{port}"] = partial(_connect, host, port)
        return trials

    def describe(self) -> dict[str, Fact]:
        """Return a run's facts, and those of the cells."""
        facts = {"pz_bench": Fact(hash_packages("pz_bench"), SAME_PZ)}
        if os.path.isdir(self._cwd):
            fix = "Start pz-bench in a folder that every node has"
            facts[f"the working folder {self._cwd}"] = Fact("present", fix)
        for host, _, variable in self._servers:
            if os.environ.get(variable):
                fix = f"{host} may need it. Export it there before `ray start`"
                facts[f"the key {variable}"] = Fact("set", fix, is_required=False)
        return facts | self._run.describe() | self._describe_inputs()

    def _describe_inputs(self) -> dict[str, Fact]:
        """Return the hashes of the user's files, by the game or the algorithm that reads them."""
        hashes: dict[str, list[Any]] = defaultdict(list)
        for spec in self._specs:
            with contextlib.suppress(PzError, OSError):
                for key, value in list_inputs(spec, identity(spec)).items():
                    is_data = key.startswith("data.")
                    if key in _SKIPPED_INPUTS or (is_data and spec.env.startswith("pz/")):
                        continue
                    owner = spec.env if is_data or "env_kwargs." in key else spec.algorithm
                    hashes[f"`{key.partition('.')[2] or key}` of {owner}"].append(value)
        return {name: Fact(hash_values(values), COPY) for name, values in hashes.items()}


def _locate_server(model: str) -> tuple[str, int, str]:
    """Return an API model's host and port, and the variable that holds its key, if any."""
    from pz_agents.models.openai.access import choose_key_variable
    from pz_agents.models.openai.spec import parse_spec

    _, url, settings = parse_spec(model)
    address = urlsplit(url)
    port = address.port or (HTTPS_PORT if address.scheme == "https" else HTTP_PORT)
    return address.hostname or "", port, settings.key_env or choose_key_variable(url, None) or ""


def _connect(host: str, port: int) -> None:
    try:
        socket.create_connection((host, port), _CONNECT_SECONDS).close()
    except OSError as error:
        raise OSError(f"{error}. Name the server by an address that every node reaches") from error
