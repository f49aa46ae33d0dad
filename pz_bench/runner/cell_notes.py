"""What is known of a cell beside its episodes: trained tasks, warnings, the hash of its weights."""

import contextlib
import hashlib
import logging
import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from pz_agents.errors import ModelError
from pz_agents.models import KINDS, is_hub_id, model_folder, model_identity
from pz_agents.models.files.folders import is_adapter
from pz_agents.policy_records.trained_tasks import count_trained, read_trained, task_key
from pz_agents.sdk.changes import CHANGED
from pz_agents.sdk.sharing import SHARED
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run_notes import made_no_update, read_warnings
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.runner.observed_play import Samplings, read_observed
from pz_bench.runner.run_records import copy_training
from pz_bench.store.own_files import is_scored_on_training_data
from pz_envs._editions import forget_told
from pz_envs._inspection import find_inner_metric
from pz_envs._records.splits import warn_once
from pz_envs.datasets import files_below, hash_file
from pz_envs.errors import DataError, require

_WEIGHT_FILES = (".safetensors", ".bin", ".pt")
_MOST_WARNINGS = 5


@contextlib.contextmanager
def collect_warnings() -> Iterator[list[str]]:
    """Yield a list that gets the first warning of each kind that pz logs meanwhile."""
    texts: list[str] = []
    kinds: set[object] = set()

    class Collector(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            kind = record.getMessage() if record.msg == "%s" else (record.pathname, record.lineno)
            if kind not in kinds and len(texts) < _MOST_WARNINGS:
                kinds.add(kind)
                texts.append(record.getMessage())

    handler = Collector(logging.WARNING)
    loggers = [logging.getLogger(name) for name in ("pz_agents", "pz_envs")]
    for logger in loggers:
        logger.addHandler(handler)
    try:
        yield texts
    finally:
        for logger in loggers:
            logger.removeHandler(handler)


def reset_warnings() -> None:
    """Let the next cell of this process get the warnings that a process gives only once."""
    forget_told()
    warn_once.cache_clear()


def store_findings(folder: Path, warnings: Sequence[str], watched: Samplings | None = None) -> None:
    """Add to an evaluated cell what is known of its weights and requests, and ``warnings``."""
    cell = store.read_result(folder)
    spec = cell.spec
    model, start = spec.model or "", ""
    trained, no_update, run = None, False, Path(spec.algorithm)
    if spec.is_trained:
        source = store.parent_folder(folder, "trained_on")
        start = str(store.policy_folder(store.parent_folder(folder, "sft"))) if spec.sft else model
        model = str(store.policy_folder(source, best=spec.best))
        warnings = [*read_warnings(source / store.TRAIN), *warnings]
        run = source / store.TRAIN
        no_update = made_no_update(run)
        # A checkpoint has seen fewer tasks than the whole run, if it knows its own.
        trained = read_trained(Path(model)) or read_trained(source / store.TRAIN)
    elif model or spec.run_method:
        trained = read_trained(model or Path(spec.algorithm))
    play, of_requests = read_observed(cell, watched or set())
    overlap = count_trained(trained, (_task_key(spec, episode) for episode in cell.episodes))
    is_seen = is_scored_on_training_data(spec) if trained is None else overlap.trained > 0
    store.write_cell(
        folder,
        replace(
            cell,
            trained_tasks=None if trained is None else overlap.trained,
            evaluated_tasks=overlap.total,
            on_training_data=is_seen,
            warnings=tuple(dict.fromkeys([*warnings, *of_requests])),
            no_update=no_update,
            never_retried=_never_retried(spec, run),
            run=copy_training(spec, folder),
            play=play,
            metric=find_inner_metric(spec.env, spec.env_kwargs),
            weights=hash_weights(model),
            start_weights=hash_weights(start),
        ),
    )


def _never_retried(spec: CellSpec, run: Path) -> bool:
    """Return whether the R3L that was trained in ``run`` lost attempts, and retried none."""
    if not (spec.run_method or spec.algorithm).startswith("r3l"):
        return False
    steps = read_metrics(run / "metrics.jsonl")
    has_lost = any(step.get("lost_attempts", step.get("success", 0) < 1) for step in steps)
    return has_lost and not any(step.get("retries") for step in steps)


def store_change(folder: Path, warning: str) -> None:
    """Add to a sealed cell the result of ``describe_change`` for its agent."""
    cell = store.read_cell(folder)
    warnings = tuple(dict.fromkeys(filter(None, (warning, *cell.warnings))))
    has_changed = CHANGED in warnings or SHARED in warnings  # its training may have noticed
    if warning or has_changed != cell.agent_changed:
        store.write_cell(folder, replace(cell, warnings=warnings, agent_changed=has_changed))


@contextlib.contextmanager
def storing_play(folder: Path, watched: Samplings) -> Iterator[None]:
    """Store what a cell's requests have sent, if the block ends before its last episode."""
    try:
        yield
    except BaseException:
        with contextlib.suppress(DataError, OSError):  # the first error is the one to tell
            cell = store.read_result(folder)
            store.write_cell(folder, replace(cell, play=read_observed(cell, watched)[0]))
        raise


@contextlib.contextmanager
def storing_cpu_time(folder: Path) -> Iterator[None]:
    """Add the block's CPU time to that of the cell's training, also if it is interrupted."""
    before = read_cpu_seconds()
    try:
        yield
    finally:
        seconds = max(read_cpu_seconds() - before, 0.0)
        with contextlib.suppress(DataError, OSError):  # sealing the cell reports these
            cell = store.read_cell(folder)
            total = round(cell.training_cpu_seconds + seconds, 2)
            store.write_cell(folder, replace(cell, training_cpu_seconds=total))


def read_cpu_seconds() -> float:
    """Return the CPU time of this process and its descendants, such as a game's Java."""
    psutil = require("psutil", "pz-agents[train]")
    times = [os.times()]  # on macOS, psutil does not count the children that have ended
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):  # it may have ended meanwhile
            times.append(child.cpu_times())
    return sum(t.user + t.system + t.children_user + t.children_system for t in times)


def _task_key(spec: CellSpec, episode: store.EpisodeRecord) -> str:
    first = episode.steps[0].get("observation", "") if episode.steps else episode.final_observation
    return task_key(spec.env, episode.task_id, first, episode.instruction)


def hash_weights(model: str) -> str:
    """Return a hash of a model's weight files alone; empty where they are not on this machine."""
    while model.partition(":")[0] in ("vllm", "supervised"):
        model = model.partition(":")[2].partition("?")[0]
    if not model or model.partition(":")[0] in KINDS:
        return ""
    if is_hub_id(model):
        return model_identity(model)
    try:
        folder = model_folder(model)
    except ModelError:  # a world model, or whatever else an agent reads
        folder = Path(model).expanduser()
    if is_adapter(folder):
        return model_identity(str(folder))
    files = files_below(folder) if folder.is_dir() else ()
    digests = [hash_file(path) for _, path in files if path.suffix in _WEIGHT_FILES]
    return hashlib.sha256(" ".join(digests).encode()).hexdigest()[:16] if digests else ""
