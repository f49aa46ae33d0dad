"""Opens TensorBoard, wandb or trackio for a run. Each writes into the run's folder.

Nothing is sent unless WANDB_MODE or TRACKIO_DIR say so.
"""

import os
import time
import uuid
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Literal, NamedTuple

from pz_envs.errors import require
from pz_envs.files import write_atomic

MonitorName = Literal["none", "tensorboard", "wandb", "trackio"]


class Monitor(NamedTuple):
    """What takes a step's metrics and its number, and what ends it."""

    log: Callable[[Mapping[str, float], int], None]
    close: Callable[[], None]


def open_monitor(
    name: MonitorName, folder: Path, steps_done: int, config: Mapping[str, Any]
) -> Monitor | None:
    """Return the monitor ``name`` of the run in ``folder``, which goes on after ``steps_done``."""
    if name == "none":
        return None
    if name == "tensorboard":
        return _open_tensorboard(folder / "tensorboard", steps_done)
    os.environ.setdefault("TRACKIO_DIR", str(folder.resolve() / "trackio"))
    os.environ.setdefault("WANDB_ERROR_REPORTING", "false")  # wandb sends errors even offline
    module = require(name, name)
    options = _wandb_options(folder, steps_done) if name == "wandb" else {"resume": "never"}
    # trackio would store the steps that a resumed run repeats twice, so it gets a new run.
    suffix = f" from step {steps_done}" if name == "trackio" and steps_done else ""
    module.init(
        project=os.environ.get(f"{name.upper()}_PROJECT", "pz"),
        name=_run_name(folder) + suffix,
        config=dict(config),
        **options,
    )
    return Monitor(lambda metrics, step: module.log(dict(metrics), step=step), module.finish)


def _wandb_options(folder: Path, steps_done: int) -> dict[str, str]:
    """Return the arguments with which a resumed run continues its wandb run."""
    options = {"dir": str(folder), "mode": os.environ.get("WANDB_MODE", "offline")}
    if "WANDB_RUN_ID" in os.environ:
        return options
    path = folder / "wandb" / "run-id.txt"
    if not steps_done or not path.is_file():
        write_atomic(path, uuid.uuid4().hex[:12])
    return options | {"id": path.read_text("utf-8").strip(), "resume": "allow"}


def _open_tensorboard(folder: Path, steps_done: int) -> Monitor:
    """Return a monitor that writes each event at once.

    ``SummaryWriter`` writes in a thread, and closing it can hang after that thread has failed.
    """
    extra = "pz-agents[train]"
    require("tensorboard", extra)
    events = require("tensorboard.compat.proto.event_pb2", extra)
    records = require("tensorboard.summary.writer.record_writer", extra)
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"events.out.tfevents.{time.time():.6f}.{os.getpid()}"

    def write(**fields: Any) -> None:
        event = events.Event(wall_time=time.time(), **fields)
        with path.open("ab") as file:
            records.RecordWriter(file).write(event.SerializeToString())

    def log(metrics: Mapping[str, float], step: int) -> None:
        values = [{"tag": tag, "simple_value": float(value)} for tag, value in metrics.items()]
        write(step=step, summary={"value": values})

    write(file_version="brain.Event:2")
    write(step=steps_done + 1, session_log={"status": "START"})  # hides the steps taken again
    return Monitor(log, lambda: None)


def _run_name(folder: Path) -> str:
    """Return a run's name in a monitor. Every cell of pz-bench trains in a folder ``train``."""
    folder = folder.resolve()
    return f"{folder.parent.name}/train" if folder.name == "train" else folder.name
