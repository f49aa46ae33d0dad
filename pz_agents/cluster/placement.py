"""Decides which CPUs and GPUs the engines, workers and learner ranks get.

Each gets what the setting ``resources`` says. With ``colocate_all`` the cluster reserves one place
per engine, and the engine and the learner rank with the same index share it. The run's process sees
the first rank's GPU, or learns on it itself; that place is reserved first. On one machine without a
cluster, the GPUs go in order to the ranks and then to the engines.
"""

import logging
import os
from collections.abc import Mapping
from dataclasses import replace
from typing import Literal

from pz_agents.runtime import Resources, Runtime
from pz_agents.training.settings import TrainSettings, count_ranks
from pz_envs.errors import ConfigError

Kind = Literal["worker", "engine", "rank"]

FEWER_CPUS = (
    "Let them share CPUs with --set resources.worker.cpus=0 (likewise engine and rank), or set "
    "fewer `workers` and `engines`"
)

_logger = logging.getLogger(__name__)


def rank_count(settings: TrainSettings, runtime: Runtime) -> int:
    """Return how many ranks learn; 0 in the settings: one for each GPU that nothing else has."""
    if settings.learner_ranks or settings.colocate_all:
        return count_ranks(settings, 0)  # without looking for GPUs
    if settings.runtime == "local":
        return count_ranks(settings, len(local_devices()) - settings.engines)
    taken = settings.engines * resources_of(settings, "engine", runtime).gpus
    taken += settings.workers * resources_of(settings, "worker", runtime).gpus
    return count_ranks(settings, runtime.total().gpus - taken)


def reserve_resources(settings: TrainSettings, runtime: Runtime, *, plays: bool = True) -> None:
    """Hold what this process needs of a cluster, and the places of the learner ranks.

    Without ``plays`` the run starts no workers and no engines.

    Raises:
        ConfigError: the cluster has no room for them.
    """
    check_gpus(settings, runtime)
    idle = {"resources": {**settings.resources, "worker": {"cpus": 0}, "engine": {"cpus": 0}}}
    check_cpus(settings if plays else settings.model_copy(update=idle), runtime)
    gpus = _gpus(runtime)
    if settings.colocate_all:
        engine, rank = _requested(settings, "engine"), _requested(settings, "rank")
        names = engine.custom.keys() | rank.custom.keys()
        custom = {name: engine.custom.get(name, 0) + rank.custom.get(name, 0) for name in names}
        resources = Resources(engine.cpus + rank.cpus, gpus, custom)
        runtime.reserve(settings.engines, resources, gpus / 4)
    elif settings.sharded and (held := _gpus_of(settings, "rank", runtime)):
        resources = replace(_requested(settings, "rank"), gpus=held)
        runtime.reserve(rank_count(settings, runtime), resources, held / 4)
    elif gpus and _gives_gpus(settings, runtime) and local_devices():
        runtime.reserve(1, Resources(0.0, gpus), gpus)


def check_gpus(settings: TrainSettings, runtime: Runtime) -> None:
    """Raise ConfigError where too few of a cluster's GPUs are free; Ray would wait in silence."""
    if settings.runtime == "local":
        return
    engines = settings.engines * resources_of(settings, "engine", runtime).gpus
    workers = worker_count(settings) * _requested(settings, "worker").gpus
    if settings.colocate_all:
        learner = engines
    elif settings.sharded:
        learner = rank_count(settings, runtime) * _gpus_of(settings, "rank", runtime)
    else:
        learner = _gpus(runtime) if _gives_gpus(settings, runtime) and local_devices() else 0.0
    needed = round(learner + engines + workers, 4)  # as exactly as Ray counts
    if needed > (free := runtime.free_gpus(needed)):
        raise ConfigError(
            f"the run takes {needed:g} GPUs (learner {learner:g}, engines {engines:g}, workers "
            f"{workers:g}), and {free:g} of the cluster's {runtime.total().gpus:g} are free. Set "
            "fewer `engines` or `learner_ranks`, or see what holds the others: ray status"
        )


def check_cpus(settings: TrainSettings, runtime: Runtime) -> None:
    """Raise ConfigError where pz's own Ray has too few CPUs; it would wait in silence.

    A cluster that is joined may still grow, so there it is a warning.
    """
    if settings.runtime == "local":
        return
    shortage = describe_cpu_shortage(settings, rank_count(settings, runtime), runtime.total().cpus)
    if shortage and settings.runtime == "ray":
        raise ConfigError(f"{shortage}. {FEWER_CPUS}")
    if shortage:
        _logger.warning("%s, so it waits for more nodes. %s", shortage, FEWER_CPUS)


def count_cpus(settings: TrainSettings, ranks: int) -> dict[Kind, float]:
    """Return the CPUs that Ray holds for all workers, all engines and all learner ranks."""
    counts: dict[Kind, int] = {
        "worker": worker_count(settings),
        "engine": settings.engines,
        "rank": settings.engines if settings.colocate_all else ranks * settings.sharded,
    }
    return {kind: count * _requested(settings, kind).cpus for kind, count in counts.items()}


def describe_cpu_shortage(settings: TrainSettings, ranks: int, cpus: float) -> str:
    """Return why a Ray with so many ``cpus`` cannot place the run; empty if it can."""
    parts = count_cpus(settings, ranks)
    needed = round(sum(parts.values()), 4)  # as exactly as Ray counts
    named = ", ".join(f"{kind}s {count:g}" for kind, count in parts.items())
    return f"the run takes {needed:g} CPUs ({named}), and Ray has {cpus:g}" if needed > cpus else ""


def worker_count(settings: TrainSettings) -> int:
    """Return how many workers a fleet has; each asks one engine, and no engine is to be idle."""
    return max(settings.workers, settings.engines, 1)


def _gives_gpus(settings: TrainSettings, runtime: Runtime) -> bool:
    """Return whether engines or workers are given GPUs, which then must not be this process's."""
    counts: dict[Kind, int] = {"engine": settings.engines, "worker": settings.workers}
    return any(count and _gpus_of(settings, kind, runtime) for kind, count in counts.items())


def local_devices() -> list[str]:
    """Return the GPUs that this process may use, as CUDA names them."""
    import torch

    count = torch.cuda.device_count()
    named = os.environ.get("CUDA_VISIBLE_DEVICES")
    return named.split(",")[:count] if named else [str(number) for number in range(count)]


def resources_of(settings: TrainSettings, kind: Kind, runtime: Runtime) -> Resources:
    """Return what each worker, engine or learner rank is given.

    ``cpus`` and ``gpus`` are those; every other name is a resource of a cluster's nodes.

    Raises:
        ConfigError: this machine has GPUs, and fewer than its ranks and engines take.
    """
    resources = _requested(settings, kind)
    if settings.runtime == "local":
        return Resources(resources.cpus, devices=_deal_devices(settings, kind, runtime))
    # Of a place's GPU an engine counts for a half, a rank and this process for a quarter each.
    if settings.colocate_all and kind != "worker":
        return replace(resources, gpus=_gpus(runtime) / (4 if kind == "rank" else 2), place=0)
    if kind == "rank" and (held := _gpus_of(settings, "rank", runtime)):
        return replace(resources, gpus=held / 4, place=0)
    return replace(resources, gpus=_gpus_of(settings, kind, runtime))


def _gpus_of(settings: TrainSettings, kind: Kind, runtime: Runtime) -> float:
    """Return the GPUs that a cluster holds for each process; ranks and engines usually have one."""
    return settings.resources.get(kind, {}).get("gpus", 0.0 if kind == "worker" else _gpus(runtime))


def _deal_devices(settings: TrainSettings, kind: Kind, runtime: Runtime) -> tuple[str, ...]:
    """Return which GPU of this machine each engine or rank has; none where all see all."""
    devices = local_devices()
    if kind == "worker" or not devices:
        return ()
    ranks = rank_count(settings, runtime)
    if kind == "rank":
        # Ranks may share, over gloo; the process of the run is on the first.
        return tuple(devices[rank % len(devices)] for rank in range(ranks))
    first = 0 if settings.colocate_all else ranks
    needed = first + settings.engines
    if needed > len(devices):
        raise ConfigError(
            f"{settings.engines} `engines` and {ranks} `learner_ranks` take {needed} GPUs, and "
            f"this machine has {len(devices)}; set fewer, or `colocate_all` for one of each on "
            "every GPU"
        )
    return tuple(devices[first:needed])


def _requested(settings: TrainSettings, kind: Kind) -> Resources:
    amounts: Mapping[str, float] = settings.resources.get(kind, {})
    custom = {name: amount for name, amount in amounts.items() if name not in ("cpus", "gpus")}
    return Resources(amounts.get("cpus", 1.0), amounts.get("gpus", 0.0), custom)


def _gpus(runtime: Runtime) -> float:
    """Return the GPUs of one place: 1 where there are any."""
    return min(runtime.total().gpus, 1.0)
