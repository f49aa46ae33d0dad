"""Runs trials of settings with Ray Tune, and stops them in order at a signal or a lost cluster."""

import _thread
import contextlib
import logging
import os
import re
import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from pkgutil import resolve_name
from types import FrameType
from typing import Any

from pz_agents.interrupt import Terminated
from pz_agents.runtime._interface import NodeCheck
from pz_agents.runtime._ray_nodes import follow_driver
from pz_agents.runtime._ray_start import INSTALL
from pz_agents.runtime.ray import _END_SECONDS, _RETRY_SECONDS, RayRuntime
from pz_envs.errors import InfraError, require
from pz_envs.process import module_path

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Draw:
    """How a setting's value is drawn: a kind of ``parse_draw`` and its arguments."""

    kind: str
    arguments: tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Trial:
    """What became of one trial: its drawn settings by dotted name and its last figures."""

    name: str
    drawn: Mapping[str, Any]
    metrics: Mapping[str, float]
    error: str | None = None


def search(
    trial: str,
    fixed: Mapping[str, Any],
    searched: Mapping[str, Draw],
    folder: Path,
    *,
    samples: int,
    runtime: str,
    concurrent: int,
    seed: int,
    stopped_by: Path,
    checks: Sequence[NodeCheck] = (),
) -> list[Trial]:
    """Run trials with Ray Tune, or go on with those in its ``folder``, for ``pz_agents.tune``.

    ``trial`` is the import path of what runs one trial, given ``fixed``, the drawn values, the
    trial's name and a function that takes its figures. ``samples`` trials are run for each point of
    a grid. When the file ``stopped_by`` is there the search ends, to be gone on with later.
    A cluster's nodes must first pass ``checks``.

    Raises:
        ConfigError: Ray Tune is not installed, or a node differs from this machine.
        InfraError: the cluster was lost.
    """
    os.environ.setdefault("TUNE_DISABLE_AUTO_CALLBACK_LOGGERS", "1")
    os.environ.setdefault("RAY_AIR_NEW_OUTPUT", "0")
    opened = RayRuntime(runtime.partition(":")[2] or "local")
    try:
        tune = require("ray.tune", INSTALL)
        opened.check_nodes(checks, folder.parent, needs_folder=True)
        if tune.Tuner.can_restore(str(folder)):
            tuner = tune.Tuner.restore(
                str(folder), _run_trial, resume_unfinished=True, restart_errored=True
            )
        else:
            drawn = {key: _domain(tune, draw) for key, draw in searched.items()}
            basic = require("ray.tune.search.basic_variant", INSTALL)
            tuner = tune.Tuner(
                _run_trial,
                param_space={
                    "trial": trial,
                    "fixed": dict(fixed),
                    "drawn": drawn,
                    "path": module_path(),
                },
                tune_config=tune.TuneConfig(
                    num_samples=samples,
                    max_concurrent_trials=concurrent or None,
                    search_alg=basic.BasicVariantGenerator(random_state=seed),
                ),
                run_config=tune.RunConfig(
                    name=folder.name, storage_path=str(folder.parent), verbose=0
                ),
            )
        with _watch(opened.check_head, stopped_by):
            results = tuner.fit()
        return [_describe_trial(result) for result in results]
    except KeyboardInterrupt:
        if stopped_by.exists():
            return []
        raise
    finally:
        opened.close()


@contextlib.contextmanager
def _watch(check_head: Callable[[], None], stop_file: Path) -> Iterator[None]:
    """End Tune as Ctrl-C does, with its state saved, at SIGTERM, a lost cluster or a stop file.

    What came is raised at the end. Where the cluster is lost and Tune hangs all the same, the
    process ends with status 1, as Ray itself would end it: what is to be kept must be on disk.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    terminated, over = threading.Event(), threading.Event()
    lost: list[InfraError] = []

    def terminate(number: int, frame: FrameType | None) -> None:
        terminated.set()
        signal.raise_signal(signal.SIGINT)

    def look() -> None:
        while not over.wait(_RETRY_SECONDS):
            try:
                check_head()
            except InfraError as error:
                lost.append(error)
            if lost or stop_file.exists():
                _thread.interrupt_main(signal.SIGINT)
                break
        if lost and not over.wait(_END_SECONDS):
            _logger.error("%s", lost[0])
            os._exit(1)

    at_ctrl_c = signal.getsignal(signal.SIGINT)
    at_sigusr1 = signal.getsignal(signal.SIGUSR1)  # Tune leaves its own handler behind
    at_sigterm = signal.signal(signal.SIGTERM, terminate)
    watcher = threading.Thread(target=look, daemon=True)
    try:
        try:
            watcher.start()
            yield
        finally:
            over.set()
            if watcher.is_alive():
                watcher.join()
        # Tune puts its handler there and takes it away when a signal came.
        if signal.getsignal(signal.SIGINT) is at_ctrl_c:
            raise KeyboardInterrupt
    except KeyboardInterrupt as stopped:
        if lost:
            raise lost[0] from None
        raise (Terminated if terminated.is_set() else type(stopped)) from None
    finally:
        signal.signal(signal.SIGINT, at_ctrl_c)
        signal.signal(signal.SIGUSR1, at_sigusr1)
        signal.signal(signal.SIGTERM, at_sigterm)


def _run_trial(config: Mapping[str, Any]) -> None:
    """What Ray Tune calls in a process of its own."""
    tune = require("ray.tune", INSTALL)
    follow_driver(config["path"], config["fixed"].get("started_in", "."), None)
    name = tune.get_context().get_trial_id()
    run = resolve_name(config["trial"])
    run(config["fixed"], config["drawn"], name, lambda figures: tune.report(dict(figures)))


def _domain(tune: Any, draw: Draw) -> Any:
    """Return Ray Tune's form of a range."""
    if draw.kind in ("choice", "grid"):
        make = tune.choice if draw.kind == "choice" else tune.grid_search
        return make(list(draw.arguments))
    return getattr(tune, draw.kind)(*draw.arguments)


def _describe_trial(result: Any) -> Trial:
    metrics = dict(result.metrics or {})
    drawn = dict(metrics.pop("config", None) or result.config)["drawn"]
    plain = {name: value for name, value in metrics.items() if isinstance(value, int | float)}
    error = None if result.error is None else _error_line(str(result.error))
    return Trial(str(metrics.get("trial_id", Path(result.path).name)), drawn, plain, error)


def _error_line(traceback_text: str) -> str:
    """Return the line of a traceback that names the exception; notes may follow it."""
    lines = traceback_text.strip().splitlines()
    named = (line for line in reversed(lines) if re.match(r"[\w.]+(Error|Exception)\b", line))
    return next(named, lines[-1])
