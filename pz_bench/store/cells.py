"""``cell.json``: what a cell is and how it stands, from its creation until it is sealed."""

import contextlib
import functools
import json
import os
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Literal

from pz_agents.config import parse_settings
from pz_agents.models.prices import Spending
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.rollout.evaluation import Evaluation
from pz_bench.cell import CellSpec, cell_id, code_version
from pz_bench.cell.given import is_same_given, list_given, list_inputs
from pz_bench.cell.revisions import list_outdated
from pz_bench.migrate import upgrade_cell
from pz_bench.store.episodes import (
    EpisodeRecord,
    read_episodes,
    read_scores,
    to_line,
)
from pz_bench.store.files import (
    CELL,
    EPISODES,
    LOCK,
    PROGRESS,
    TRAIN,
    VERSIONED,
    advise_deletion,
    cell_folder,
    cell_folders,
    parse_file,
    parse_versioned,
)
from pz_bench.store.progress import RATE_LIMITED, is_rate_limited
from pz_envs._version import PACKAGES, VERSION
from pz_envs.errors import ConfigError, DataError, PzError
from pz_envs.files import is_taken, sha256_file, take_lock, write_atomic
from pz_envs.pickles import pickle_by_names

Status = Literal["done", "partial", "failed", "not_run"]

_OF_SUITE = (
    *("row_label", "column_label", "folders", "spending", "usd", "training_usd"),
    *("superseded", "other_defaults", "needs_all_columns", "current_data", "included"),
)
_OPTIONAL = (
    *("metric", "revisions", "agent_changed", "no_update", "training_cpu_seconds"),
    *("regraded", "evaluation", "upgraded_train", "earlier_tasks", "never_retried", "run"),
)


@pickle_by_names
@dataclass(frozen=True, slots=True)
class CellResult:
    """A cell and what is known of it: ``cell.json``, and its episodes where they were read too.

    ``id`` is the hash of ``identity``. ``reason`` says why a cell failed or was not run,
    ``command`` what to type about it. ``sha256`` is that of ``episodes.jsonl`` once the cell is
    done or failed. ``seconds`` sums the wall clock of all its processes. ``code`` has
    ``code_version`` of those processes, in order, one a change. ``episodes`` are in order of their
    number. ``release`` is the version of pz that last measured it, if known.
    ``gpu_seconds`` sums seconds times GPUs of its processes; None where that was not recorded.
    ``on_training_data``: the cell was scored on tasks that it was trained on. ``trained_tasks``
    counts them among the ``evaluated_tasks``; None where that is not known. ``play`` says how a
    language model played (``temperature``, ``max_new_tokens``, ``choose``, ``template``,
    ``max_turns``). ``warnings`` are those of its training and evaluation. ``weights`` is a hash of
    the weights that played, ``start_weights`` of those that its training began with. Each of these
    is empty where it is not known. ``row_label`` and ``column_label`` come from the suite,
    and are not in ``cell.json``. Neither is ``folders``: by path, the folder that a table shows
    before a file's name, where it has several files of that name. Nor are ``spending``, which an
    API model has billed, its ``usd`` at the suite's price, and the suite's mark ``superseded``.
    ``metric`` is that of the pz id inside a user's wrappers, or `success` by the suite's
    ``by_success``.
    ``agent_changed``: the agent changed while it was scored.
    ``no_update``: its training has warned that it changed nothing.
    ``training_cpu_seconds`` is its training's CPU time, with child processes.
    ``never_retried``: its R3L retried no lost attempt.
    ``run``: where a run's folder plays, the settings of its training that a table reads.
    ``earlier_tasks`` names the release whose tasks it has played, if these are not today's.
    ``regraded`` is the release whose `pz-bench regrade` last graded its replies.
    ``evaluation`` says how its episodes are played; None until they begin.
    ``upgraded_train`` is set where ``identity`` has the training settings under other names.
    ``needs_all_columns``, ``current_data`` and ``included`` are as in ``SuiteCell``.

    The cell is found by ``given``, what the user wrote, and by ``inputs``, the hashes of what it
    read. ``created`` is in seconds since 1970, or 0 if unknown. ``revisions`` are those that it
    began with (``pz_bench.cell.revisions``). The suite adds
    ``other_defaults``, which says how its defaults differ from today's, and ``training_usd``, what
    API models billed in training.
    """

    spec: CellSpec
    id: str = ""
    identity: Mapping[str, Any] = field(default_factory=dict, repr=False)
    status: Status = "partial"
    reason: str | None = None
    command: str | None = None
    sha256: str | None = None
    seconds: float = 0.0
    train_metrics: Mapping[str, Any] | None = field(default=None, repr=False)
    code: tuple[str, ...] = ()
    episodes: tuple[EpisodeRecord, ...] = field(default=(), repr=False)
    release: str = ""
    gpu_seconds: float | None = None
    on_training_data: bool = False
    trained_tasks: int | None = None
    evaluated_tasks: int = 0
    play: Mapping[str, Any] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
    weights: str = ""
    start_weights: str = ""
    row_label: str = ""
    column_label: str = ""
    folders: Mapping[str, str] = field(default_factory=dict, repr=False)
    spending: Spending | None = None
    usd: float | None = None
    superseded: bool = False
    metric: Literal["success", "score_norm", ""] = ""
    given: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    inputs: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    created: float = field(default=0.0, compare=False)
    revisions: Mapping[str, int] = field(default_factory=dict, compare=False)
    other_defaults: str = ""
    training_usd: float | None = None
    agent_changed: bool = False
    no_update: bool = False
    needs_all_columns: bool = field(default=False, repr=False, compare=False)
    current_data: tuple[tuple[str, str], ...] = field(default=(), repr=False, compare=False)
    training_cpu_seconds: float = field(default=0.0, compare=False)
    included: bool = field(default=False, repr=False, compare=False)
    regraded: str = ""
    evaluation: Evaluation | None = field(default=None, repr=False)
    upgraded_train: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    earlier_tasks: str = ""
    never_retried: bool = False
    run: Mapping[str, Any] = field(default_factory=dict, repr=False)

    @property
    def outdated(self) -> tuple[str, ...]:
        """Its parts, such as `game`, that pz has corrected since it began."""
        return tuple(list_outdated(self.spec, self.revisions))

    @property
    def turn_limit(self) -> int:
        """The turns that its episodes were given; a run's route may have outgrown ``max_turns``."""
        return self.evaluation.turns if self.evaluation else self.spec.max_turns

    @property
    def title(self) -> str:
        """One line that names the cell; a stand-in for a benchmark has its own name."""
        return self.spec._title_with(self.identity.get("data"))

    @property
    def versions(self) -> Mapping[str, str]:
        """Versions of the packages that the cell was measured with."""
        own = dict.fromkeys(PACKAGES, self.release) if self.release else {}
        return {**self.identity.get("versions", {}), **own}

    @property
    def train(self) -> Mapping[str, Any]:
        """The training settings that ``identity`` has, under today's names."""
        return self.upgraded_train or self.identity.get("spec", {}).get("train", {})

    @property
    def data(self) -> Mapping[str, str]:
        """Hashes of the files that were played, by name; empty where tasks are generated."""
        return dict(self.current_data or self.identity.get("data", {}))


def _state_name(state: str) -> str:
    """Return a cell's state as people read it; files and JSON say ``owed`` for pending."""
    return "pending" if state == "owed" else state.replace("_", " ")


@contextlib.contextmanager
def hold_cell(folder: Path, *, wait_seconds: float = 0.0) -> Iterator[None]:
    """Hold a cell's folder for writing while the ``with`` block lasts.

    Args:
        folder: of the cell.
        wait_seconds: how long to wait for another writer to end.

    Raises:
        Locked: another process still writes it; the message names it.
    """
    folder.mkdir(parents=True, exist_ok=True)
    lock = take_lock(folder / LOCK, folder, "measures it", wait_seconds=wait_seconds)
    try:
        yield
    finally:
        os.close(lock)


def is_held(folder: Path) -> bool:
    """Return whether a process is writing in a cell's folder."""
    return is_taken(folder / LOCK)


def create_cell(runs: Path, spec: CellSpec, identity: Mapping[str, Any]) -> Path:
    """Make the cell's folder if it is not there yet, and return it.

    A cell that is there takes on ``spec``: what its settings name may lie elsewhere by now. If the
    user gave the same, it keeps the values that pz had filled in.
    """
    identifier, given = cell_id(identity), list_given(spec, identity)
    folder = cell_folder(runs, identifier)
    if not (folder / CELL).exists():
        cell = CellResult(
            spec, identifier, identity, release=VERSION, created=round(time.time(), 3)
        )
        write_cell(folder, replace(cell, given=given, inputs=list_inputs(spec, identity)))
    elif (cell := read_cell(folder)).spec != spec:
        if is_same_given(cell.given, given):
            train = {**cell.spec.train, **{name: spec.train[name] for name in given["train"]}}
            limits = {name: value for name, value in cell.spec if name in spec._filled.limits}
            kwargs = {**cell.spec.agent_kwargs, **spec._given_agent_kwargs}
            spec = spec.model_copy(update=limits | {"train": train, "agent_kwargs": kwargs})
        write_cell(folder, replace(cell, spec=spec, given=given))
    return folder


def write_cell(folder: Path, cell: CellResult) -> None:
    """Write ``cell.json`` at once or not at all; episodes have a file of their own."""
    values = {item.name: getattr(cell, item.name) for item in fields(cell)}
    values = {name: values[name] for name in values.keys() - {"episodes", *_OF_SUITE}}
    values = {name: value for name, value in values.items() if value or name not in _OPTIONAL}
    values |= VERSIONED
    values |= {"spec": cell.spec.model_dump(mode="json"), "seconds": round(cell.seconds, 3)}
    if cell.evaluation is not None:
        values["evaluation"] = cell.evaluation.model_dump(mode="json")
    write_atomic(folder / CELL, json.dumps(values, indent=2, sort_keys=True) + "\n")


def read_cell(folder: Path) -> CellResult:
    """Read ``cell.json``, without the episodes.

    Raises:
        DataError: it is missing or broken.
    """
    path = folder / CELL
    try:
        return parse_file(path, _parse_cell)
    except (OSError, ValueError, TypeError, KeyError, AttributeError, ConfigError) as error:
        raise DataError(f"{path} cannot be read ({error}). {advise_deletion(folder)}") from None


def _parse_cell(path: Path, data: bytes) -> CellResult:
    read_training = functools.partial(_read_training, path.parent)
    upgrade = functools.partial(
        upgrade_cell,
        read_training=read_training,
        read_episodes=functools.partial(_read_old_episodes, path.parent),
        read_source=functools.partial(_read_source, path.parent.parent),
    )
    values = parse_versioned(data, path, upgrade)
    spec = parse_settings(CellSpec, values.pop("spec"), str(path))
    tuples = {name: tuple(values.get(name, ())) for name in ("code", "warnings")}
    if "evaluation" in values:
        values["evaluation"] = parse_settings(Evaluation, values["evaluation"], str(path))
    return CellResult(spec, **{**values, **tuples})


def _read_training(folder: Path) -> Mapping[str, Any]:
    try:
        return read_run_settings(folder / TRAIN) or {}
    except PzError:  # `verify` reports a damaged file
        return {}


def _read_old_episodes(folder: Path) -> tuple[EpisodeRecord, ...]:
    try:
        return read_scores(folder)
    except DataError:  # `verify` reports a damaged file
        return ()


def _read_source(runs: Path, identifier: str) -> CellResult | None:
    try:
        return read_cell(cell_folder(runs, identifier))
    except DataError:  # a store may have only a part of a table
        return None


def parent_folder(folder: Path, parent: Literal["sft", "trained_on"]) -> Path:
    """Return the folder of a cell's start or source; its own if it has none."""
    identifier = read_cell(folder).identity["spec"].get(parent)
    return cell_folder(folder.parent, identifier) if identifier else folder


def peek_status(runs: Path, identifier: str) -> Status | None:
    """Return a cell's status without checking the rest of its file; None if it was never begun.

    Raises:
        DataError: ``cell.json`` is broken.
    """
    path = os.path.join(runs, identifier, CELL)
    try:
        with open(path, "rb", buffering=0) as file:
            status: Status = parse_versioned(file.read(), path)["status"]
    except FileNotFoundError:
        return None
    except OSError, ValueError, TypeError, KeyError:
        return read_cell(cell_folder(runs, identifier)).status  # which says what is wrong
    return status


def read_progress(folder: Path) -> Mapping[str, Any]:
    """Return how far a cell's process says it is; empty where nothing runs."""
    try:
        values = json.loads((folder / PROGRESS).read_bytes())
    except OSError, ValueError:
        return {}
    if not isinstance(values, dict):
        return {}
    return {**values, RATE_LIMITED: True} if is_rate_limited(folder) else values


def begin_cell(folder: Path) -> None:
    """Note with which code the cell is measured from now on."""
    cell, code = read_cell(folder), code_version()
    if cell.code[-1:] != (code,):
        write_cell(folder, replace(cell, code=(*cell.code, code), release=VERSION))


def finish_cell(
    folder: Path,
    status: Status,
    *,
    reason: str | None = None,
    seconds: float = 0.0,
    train_metrics: Mapping[str, Any] | None = None,
    gpus: int | None = None,
) -> CellResult:
    """Set how a cell ended, sealing its episodes, and add ``seconds`` on so many ``gpus``."""
    cell = read_cell(folder)
    gpu_seconds = cell.gpu_seconds
    if gpus is not None:  # seconds of an earlier release count as taken on the same GPUs
        before = gpus * cell.seconds if gpu_seconds is None else gpu_seconds
        gpu_seconds = round(before + gpus * seconds, 3)
    path = folder / EPISODES
    sealed = replace(
        cell,
        status=status,
        reason=reason,
        sha256=sha256_file(path) if path.exists() else None,
        seconds=cell.seconds + seconds,
        gpu_seconds=gpu_seconds,
        train_metrics=train_metrics or cell.train_metrics,
    )
    write_cell(folder, sealed)
    return sealed


def reopen_cell(folder: Path) -> None:
    """Make a failed cell, or one with failed episodes, pending again; good episodes are kept."""
    cell = read_cell(folder)
    kept = [to_line(episode) for episode in read_episodes(folder) if episode.status != "failed"]
    write_cell(folder, replace(cell, status="partial", reason=None, command=None, sha256=None))
    write_atomic(folder / EPISODES, "".join(kept))


def read_result(folder: Path) -> CellResult:
    """Return a cell with its episodes.

    Raises:
        DataError: a file in its folder is missing or broken.
    """
    return replace(read_cell(folder), episodes=read_episodes(folder))


def load(runs: Path) -> list[CellResult]:
    """Return every cell of the store with its episodes, in order of id."""
    return [read_result(folder) for folder in cell_folders(runs)]
