"""The node that a matrix runs on: what each cell needs of it, and which cell starts next.

A cell that trains has one GPU for each learner rank and each engine, and sees no other. If those
are several, it gives them back after training and is evaluated on one. Cells run side by side as
GPUs and host memory allow.

On a machine without GPUs none are counted. Two commands on one machine do not know of each other.
"""

import os
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.errors import WrongModelError
from pz_agents.learner.memory import (
    OBSERVATION_TOKENS,
    USED_REPLY,
    Machine,
    PromptTokens,
    check_plan,
    plan_memory,
)
from pz_agents.llm_rl.layout import fit_layout
from pz_agents.models import find_recipe_model, is_hub_id, model_folder
from pz_agents.models._specs import SPECIALISTS
from pz_agents.models.size import count_parameters
from pz_agents.training.settings import TrainSettings, count_ranks
from pz_bench.cell import CellSpec, training_settings
from pz_bench.runner.job import Job, Need
from pz_envs.errors import ConfigError

CUDA = "CUDA_VISIBLE_DEVICES"

USUAL = Machine.parse("8x80")
"""What is planned for where this machine has no GPU and no other is described."""

_SMALL = 5e7
_PARAMETERS = {"tiny": 2.7e5, "mini": 1.15e6, "mini-shop": 7.7e5, "smollm2": 1.35e8}
_PARAMETERS |= {"mini-prior": 1.09e6, "smollm2-prior": 1.35e8}


def need_of(spec: CellSpec, gpus: int = USUAL.gpus) -> Need:
    """Return what a cell takes of a machine with so many ``gpus``.

    Models below 50 M parameters stay on a CPU, unless the settings have ranks, engines or a GPU.
    """
    if not spec.trains and spec.trained_on is None:
        return Need(players=int(_needs_gpu(spec.model)))
    settings = fit_layout(training_settings(spec), Machine(gpus))
    models = (model_of(spec, settings), getattr(settings, "reward_model", None))
    asks = is_spread(settings) or getattr(settings, "device", "cpu") not in ("auto", "cpu")
    if not asks and not any(map(_needs_gpu, models)):
        return Need()
    if not spec.trains:
        return Need(players=1)
    engines, shared = getattr(settings, "engines", 0), getattr(settings, "colocate_all", False)
    return Need(count_ranks(settings, gpus - engines), engines, shared, players=1)


def is_spread(settings: Any) -> bool:
    """Return whether a training has learner ranks or engines in processes of their own."""
    return bool(getattr(settings, "engines", 0) or getattr(settings, "sharded", False))


def model_of(spec: CellSpec, settings: Any) -> str | None:
    """Return the language model that plays a cell or, by its training settings, serves it."""
    guide = getattr(settings, "language", settings)
    return spec.model or getattr(guide, "model", None)


def _needs_gpu(model: str | None) -> bool:
    name = (model or "").removeprefix("supervised:")
    if not name or name.startswith(("openai:", "scripted:")):
        return False
    size = parameters(name)
    return size is None or size >= _SMALL


def parameters(model: str | None) -> float | None:
    """Return how many parameters ``model`` has, from its weight files, name or configuration.

    None without a model, and for one behind a server whose name does not say.
    """
    if model is None:
        return None
    if model in _PARAMETERS:
        return _PARAMETERS[model]
    if recipe := find_recipe_model(model):
        return recipe.parameters
    folder = model_folder(model) if model in SPECIALISTS else Path(model).expanduser()
    weights = list(folder.glob("*.safetensors"))
    if weights:
        config = folder / "config.json"
        bytes_each = 4 if config.is_file() and "float32" in config.read_text("utf-8") else 2
        return sum(path.stat().st_size for path in weights) / bytes_each
    size = re.search(r"(\d+(?:\.\d+)?)\s*([bm])(?![a-z])", model.lower())
    if size:
        return float(size[1]) * (1e9 if size[2] == "b" else 1e6)
    return (count_parameters(model) or None) if is_hub_id(model) else None


@dataclass(frozen=True, slots=True)
class Node:
    """Where cells run.

    machine: the most that one cell can have; its ``gpu_bytes`` are 0 where they are not known.
    devices: all GPUs, as CUDA names them. Those of a cluster are only counted: it names them.
    """

    machine: Machine
    devices: tuple[str, ...] = ()

    @classmethod
    def of(cls, machine: Machine, count: int = 0) -> Node:
        """Return the node with the GPUs of ``machine``, or ``count`` of them, numbered from 0."""
        return cls(machine, tuple(map(str, range(count or machine.gpus))))


def find_node(jobs: Sequence[Job], described: Machine | None = None) -> Node:
    """Return this machine, as found or as ``described``; without GPUs if no job needs any.

    Raises:
        ConfigError: this process may use fewer GPUs than are described.
    """
    if not any(job.need.gpus for job in jobs):
        return Node(Machine())  # looking for GPUs takes seconds
    machine = described or Machine.here()
    if CUDA not in os.environ:
        return Node.of(machine)
    named = tuple(os.environ[CUDA].replace(",", " ").split())
    if len(named) < machine.gpus:
        raise ConfigError(
            f"--gpus says {machine}, and {CUDA} names {len(named)}; leave one of them out"
        )
    return Node(machine, named[: machine.gpus])


def fit_jobs(jobs: Sequence[Job], machine: Machine) -> None:
    """Plan the memory of jobs that train on GPUs; those that do not fit are not run."""
    for job in jobs:
        if not (machine.gpus and job.need.ranks and job.trains):
            continue
        job.need = need_of(job.spec, machine.gpus)
        problem = _check_memory(job, machine)
        if problem is None and job.need.gpus > machine.gpus:
            problem = (
                f"{job.need.ranks} `learner_ranks` and {job.need.engines} `engines` take "
                f"{job.need.gpus} GPUs of one machine, and it has {machine.gpus}. Set fewer: "
                "--set train.learner_ranks=N --set train.engines=N"
            )
        if problem is not None and job.state in ("owed", "not_run"):
            job.state, job.reason, job.command, job.fits = "not_run", problem, None, False
    refused = {job.id: job for job in jobs if job.state == "not_run"}
    for job in jobs:
        if job.state in ("owed", "not_run") and (source := refused.get(job.parent)):
            job.state, job.reason, job.command = "not_run", source.reason, source.command
            job.fits = source.fits
            refused[job.id] = job


def _check_memory(job: Job, machine: Machine) -> str | None:
    """Give a job its memory plan, where one can be made, and return why it does not fit."""
    settings = fit_layout(training_settings(job.spec), machine)
    if not machine.gpu_bytes:
        return None
    try:
        plan = plan_memory(settings, machine, _find_longest_prompts(job))
        if isinstance(settings, TrainSettings):
            job.memory = plan
        check_plan(plan)
    except WrongModelError:
        return None
    except ConfigError as error:
        return str(error).replace("--set ", "--set train.")
    return None


def _find_longest_prompts(job: Job) -> PromptTokens | None:
    if job.rehearsal:
        return job.rehearsal.most_tokens
    if job.prompts and job.prompts.are_whole:
        return PromptTokens(max(job.prompts.lengths), 0)
    return job.prompts.added if job.prompts else None


def expected_cost(spec: CellSpec) -> float:
    """Return a cell's rough cost, only to order cells: trained, then model, then the rest."""
    turns = spec.episodes * spec.max_turns
    return turns * (1000.0 if spec.trains else 30.0 if spec.model else 1.0)


def find_pilots(jobs: Iterable[Job]) -> list[str]:
    """Return the ids of the cheapest training on GPUs of each environment, cheapest first."""
    pilots: dict[str, str] = {}
    for job in sorted((job for job in jobs if job.trains and job.need.gpus), key=_training_cost):
        pilots.setdefault(job.spec.env, job.id)
    return list(pilots.values())


def _training_cost(job: Job) -> float:
    """Return a training's parameters x tokens, roughly; only to order cells."""
    settings = training_settings(job.spec)
    tokens: float = settings.steps * settings.max_turns
    if isinstance(settings, TrainSettings):
        turn = OBSERVATION_TOKENS + USED_REPLY * settings.max_new_tokens
        tokens *= settings.groups_per_step * settings.group_size * turn
    return tokens * (parameters(model_of(job.spec, settings)) or _SMALL)


class Schedule:
    """The jobs that wait, and what those that run have of a node.

    Evaluations of what is trained go first. Then comes the cheapest training on GPUs of each
    environment, so that a fault shows early, and then the longest cells, beginning with those that
    are marked ``is_first``. A job that does not fit now lets later ones pass.
    """

    def __init__(self, jobs: Iterable[Job], node: Node) -> None:
        self._node = node
        self.waiting = sorted(
            jobs, key=lambda job: (not job.source, not job.is_first, -expected_cost(job.spec))
        )
        pilots = {name: place for place, name in enumerate(find_pilots(self.waiting))}
        self.waiting.sort(key=lambda job: (not job.source, pilots.get(job.id, len(pilots))))
        self._running: dict[str, Job] = {}
        self._training = {job.id for job in self.waiting if job.trains or job.trained_by}

    def take(self) -> Job | None:
        """Return the next job that can start now, with its ``devices``; None if none can."""
        running = self._running.values()
        taken = {device for job in running for device in job.devices}
        free = tuple(device for device in self._node.devices if device not in taken)
        host, most = sum(map(_host_bytes, running)), self._node.machine.host_bytes
        for position, job in enumerate(self.waiting):
            count = job.need.gpus if job.trains else job.need.players
            full = bool(self._node.devices) and count > len(free)
            waits = not self._training.isdisjoint((job.parent, job.trained_by))
            if waits or full or 0 < most < host + _host_bytes(job):
                continue
            job.devices = free[:count]
            self._running[job.id] = self.waiting.pop(position)
            return job
        return None

    def release(self, job: Job, *, again: bool = False) -> None:
        """Take back what a job has; with ``again`` it waits for another start, before others."""
        del self._running[job.id]
        if again:
            self.waiting.insert(0, job)
        if not (again and job.trains):
            self._training.discard(job.id)


def _host_bytes(job: Job) -> int:
    return job.memory.host_bytes if job.memory and job.trains else 0
