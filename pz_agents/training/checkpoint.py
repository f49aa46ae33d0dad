"""Checkpoints: ``step_000120`` folders that are whole or absent, verified before they are used.

A checkpoint is written beside its final name, made durable, renamed, and only then are older ones
deleted. Its manifest holds the sha256 of every file; a checkpoint with a damaged or missing file
is passed over for the next older one, and a run of which none is whole is an error, never a
silent start from nothing. A checkpoint of a later release is refused, never passed over. Weights
for another process to play with are published the same way. A checkpoint whose step
still has to be evaluated is *pending*: its manifest holds the step's metrics so far.
"""

import importlib.metadata
import json
import logging
import math
import os
import re
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.models.files.adapter_base import BASE_MODEL
from pz_agents.models.ledger import LEDGER_FILES
from pz_agents.models.paid_replies import PAYER
from pz_agents.rollout.store import check_store_format
from pz_agents.training._run_files import check_json_format, read_json, write_json
from pz_agents.training.progress import announce
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import fsync_folder, sha256_file

MANIFEST = "manifest.json"
LATEST = "latest.json"
FINISH = "finish"
"""A file of this name in a run's folder makes the step under way the last one."""

_NAME = re.compile(r"step_(\d{6,})")
_VERSIONS_OF = ("torch", "transformers", "trl")
_KEEP_PUBLISHED = 2
_DIGESTS = ".digests.json"
FRESH_MODEL = "fresh-model"
"""The folder in a run of `recipe:fresh` with the model that it began with."""

_RUN_FILES = (
    *("checkpoints", "logs", "policy", "weights", "tensorboard", "wandb", "trackio"),
    *("config.json", "experience.db*", "*.jsonl", "bench.*", "training_metrics*", "ppo_metrics*"),
    *("memory.json", "inputs.json", "origins.json", "verdict.json", "spending.json", ".replies"),
    "ending.json",
    *LEDGER_FILES,
    PAYER,
    ".start",
    FINISH,
    FRESH_MODEL,
    BASE_MODEL,
)
"""What a run writes into its folder."""

_logger = logging.getLogger(__name__)


def save(
    checkpoints: Path,
    step: int,
    write: Callable[[Path], None],
    keep: int = 2,
    score: float | None = None,
    pending: Mapping[str, float] | None = None,
    reward: float | None = None,
) -> Path:
    """Write the checkpoint of ``step`` and delete all but the newest ``keep`` and the best.

    ``checkpoints`` is the folder of all, ``write`` is given this one's, which is empty. The highest
    ``score`` is the best, and of equals the highest ``reward``. With ``pending`` metrics nothing is
    deleted before ``complete``.
    """
    target = checkpoints / f"step_{step:06d}"
    for abandoned in checkpoints.glob(".step_*"):
        shutil.rmtree(abandoned)
    if pending is None:
        write_folder(target, write, score, reward=reward)
        _delete_old(checkpoints, keep)
    else:
        write_folder(target, write, pending=list(pending.items()))  # pairs keep their order
    return target


def complete(
    checkpoints: Path, step: int, keep: int, score: float | None, reward: float | None = None
) -> None:
    """Give the pending checkpoint of ``step`` its score, and delete old ones as ``save`` does."""
    path = checkpoints / f"step_{step:06d}" / MANIFEST
    manifest = read_json(path) | {"score": score, "reward": reward}
    manifest.pop("pending", None)
    write_json(path, manifest, indent=1, sort_keys=True)
    _delete_old(checkpoints, keep)


def _delete_old(checkpoints: Path, keep: int) -> None:
    kept = best(checkpoints)
    for old in steps_in(checkpoints)[keep:]:
        if old != kept:
            shutil.rmtree(old)


def pending_metrics(folder: Path) -> dict[str, float] | None:
    """Return the metrics so far of a pending checkpoint's step; None for any other checkpoint."""
    pairs = _read_note(folder, "pending")
    return None if pairs is None else dict(pairs)


def has_ended(run: Path, steps: int) -> bool:
    """Return whether a run's newest checkpoint, whole or not, completes ``steps`` steps."""
    folders = steps_in(run / "checkpoints")
    return bool(folders) and step_of(folders[0]) >= steps and pending_metrics(folders[0]) is None


def policy_step(policy: Path) -> int | None:
    """Return the step that a run's ``policy`` folder holds; None where it does not say."""
    step: int | None = _read_note(policy, "step")
    return step


def is_policy_of(policy: Path, folder: Path) -> bool:
    """Return whether ``policy`` is whole and was copied from the whole checkpoint ``folder``."""
    if problems(policy) or policy_step(policy) not in (None, step_of(folder)):
        return False
    saved = _manifest(folder)["files"]
    files = _manifest(policy)["files"].items()
    return all(saved.get(f"policy/{name}", digest) == digest for name, digest in files)


def write_folder(
    target: Path,
    write: Callable[[Path], None],
    score: float | None = None,
    *,
    durable: bool = True,
    **notes: Any,
) -> None:
    """Replace ``target`` by a folder with what ``write`` puts in it and a manifest.

    ``write`` is given an empty folder. A ``durable`` one survives a power cut, and not only the end
    of the process. ``notes`` go into the manifest. After a failure nothing is left half-written.
    """
    target.parent.mkdir(parents=True, exist_ok=True)
    for abandoned in target.parent.glob(f".{target.name}.*"):
        shutil.rmtree(abandoned)
    temporary = target.parent / f".{target.name}.{os.getpid()}"
    temporary.mkdir()
    try:
        write(temporary)
        _write_manifest(temporary, {"score": score, **notes}, durable=durable)
    except BaseException:
        shutil.rmtree(temporary, ignore_errors=True)
        raise
    if target.exists():
        target.rename(target.parent / f".{target.name}.old")
    temporary.rename(target)
    fsync_folder(target.parent)
    shutil.rmtree(target.parent / f".{target.name}.old", ignore_errors=True)


def _write_manifest(temporary: Path, notes: Mapping[str, Any], *, durable: bool) -> None:
    for copied in temporary.rglob(MANIFEST):
        copied.unlink()  # of the folder that something in here came from
    recorded: dict[Path, dict[str, Any]] = {}
    for record in [*temporary.rglob(_DIGESTS)]:
        for name, (stamp, digest) in json.loads(record.read_text("utf-8")).items():
            path = record.parent / name
            if path.is_file() and _stamp(path) == stamp:
                recorded[path] = digest
        record.unlink()
    files = sorted(path for path in temporary.rglob("*") if path.is_file())
    manifest = {
        "files": {
            path.relative_to(temporary).as_posix(): recorded.get(path) or _digest(path)
            for path in files
        },
        **notes,
        "versions": {name: _version(name) for name in _VERSIONS_OF},
    }
    write_json(temporary / MANIFEST, manifest, indent=1, sort_keys=True)
    if durable:
        for path in files:
            _fsync_file(path)
        for folder in {path.parent for path in files}:
            fsync_folder(folder)


def record_digests(folder: Path) -> None:
    """Hash a finished subfolder of a checkpoint that is being written, and make it durable.

    A learner rank calls this for its own files. ``write_folder`` then reads only those that have
    been written again, such as the records that a model had from its earlier run.
    """
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    for path in files:
        _fsync_file(path)
    entries = {path.relative_to(folder).as_posix(): (_stamp(path), _digest(path)) for path in files}
    (folder / _DIGESTS).write_text(json.dumps(entries), "utf-8")


def _stamp(path: Path) -> list[int]:
    status = path.stat()
    return [status.st_ino, status.st_mtime_ns, status.st_size]


def _digest(path: Path) -> dict[str, Any]:
    return {"bytes": path.stat().st_size, "sha256": sha256_file(path)}


def problems(folder: Path) -> list[str]:
    """Return what is wrong with a folder that ``write_folder`` wrote; empty when it is whole.

    Raises:
        NewerFormatError: a later release wrote it.
    """
    try:
        files = _manifest(folder)["files"].items()
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        return [f"{folder / MANIFEST}: {error}"]
    wrong = []
    for name, expected in files:
        path = folder / name
        if not path.is_file():
            wrong.append(f"{path} is missing, though {MANIFEST} lists it")
        elif path.stat().st_size != expected["bytes"] or sha256_file(path) != expected["sha256"]:
            wrong.append(f"{path} is not the file that was saved (sha256 differs from {MANIFEST})")
    return wrong


def newest(checkpoints: Path) -> Path | None:
    """Return the newest whole checkpoint, or None when none was ever written.

    Newer ones that are damaged are renamed to ``step_N.damaged``.

    Raises:
        DataError: there are checkpoints and every one is damaged.
    """
    damaged: dict[Path, str] = {}
    for folder in steps_in(checkpoints):
        faults = problems(folder)
        if faults:
            damaged[folder] = faults[0]
            continue
        for other, reason in damaged.items():
            aside = _free_name(other.with_name(f"{other.name}.damaged"))
            other.rename(aside)
            _logger.warning("%s; going on from %s, see %s", reason, folder, aside)
        return folder
    if damaged:
        raise DataError(
            f"no checkpoint in {checkpoints} is whole ({'; '.join(damaged.values())}); delete that "
            "folder to begin anew, or train into another one"
        )
    return None


def best(checkpoints: Path) -> Path | None:
    """Return the checkpoint with the highest score, then reward, then step; None without scores."""
    scores: list[tuple[float, float, int, Path]] = []
    for folder in steps_in(checkpoints):
        if (score := _read_note(folder, "score")) is not None:
            reward = _read_note(folder, "reward")
            reward = -math.inf if reward is None else float(reward)
            scores.append((float(score), reward, step_of(folder), folder))
    return max(scores)[-1] if scores else None


def steps_in(checkpoints: Path) -> list[Path]:
    """Return the checkpoint folders, newest first, whole or not."""
    if not checkpoints.is_dir():
        return []
    folders = [path for path in checkpoints.iterdir() if _NAME.fullmatch(path.name)]
    return sorted(folders, key=step_of, reverse=True)


def last_step(run: Path) -> int:
    """Return the step of a run's newest checkpoint, whole or not; 0 without one."""
    return max(map(step_of, steps_in(run / "checkpoints")), default=0)


def step_of(folder: Path) -> int:
    """Return the step that a checkpoint folder is named after."""
    return int(folder.name.removeprefix("step_"))


def settings_path(folder: Path) -> Path:
    """Return a checkpoint's ``config.json``: its own, or else that of its policy."""
    path = folder / "config.json"
    return path if path.is_file() else folder / "policy" / "config.json"


def check_formats(run: Path) -> None:
    """Refuse a run's folder if a later release wrote a part of it. Nothing is changed.

    Raises:
        NewerFormatError: names the file.
    """
    folders = [*steps_in(run / "checkpoints"), run / "policy"]
    manifests = [folder / MANIFEST for folder in folders]
    for path in (run / "config.json", run / "weights" / LATEST, *manifests):
        check_json_format(path)
    check_store_format(run / "experience.db")


def candidates(run: Path, resume: str) -> list[Path]:
    """Return the checkpoints of which ``choose`` takes the first whole one. Nothing is changed."""
    if resume == "never":
        return []
    source = run if resume in ("auto", "must") else Path(resume)
    if source is not run and _NAME.fullmatch(source.name):
        return [source]
    return steps_in(source / "checkpoints")


def choose(run: Path, resume: str) -> Path | None:
    """Return the checkpoint that a run goes on from; None begins anew.

    Args:
        run: the run's folder.
        resume: ``auto`` takes the newest whole checkpoint if there is one; ``must`` takes it or
            fails; ``never`` moves what is there to ``before-N``; anything else is the path of a
            checkpoint, of this run or of another, or of another run.

    Raises:
        ConfigError: there is nothing to resume, or the run has checkpoints of its own already.
        DataError: every checkpoint, or the one that was named, is damaged.
    """
    if resume == "never":
        set_aside(run, [path for pattern in _RUN_FILES for path in run.glob(pattern)])
        return None
    if resume not in ("auto", "must"):
        return _adopt(Path(resume), run)
    folder = newest(run / "checkpoints")
    if folder is None and resume == "must":
        raise ConfigError(
            f"--resume must: there is no checkpoint in {run / 'checkpoints'}. Name another "
            "folder, or use --resume auto to begin anew where there is none"
        )
    return folder


def set_aside(run: Path, paths: list[Path]) -> None:
    """Move ``paths`` of a run into a new folder ``before-N`` of it; nothing is deleted."""
    if not paths:
        return
    aside = _free_name(run / "before-1")
    for path in paths:
        target = aside / path.relative_to(run)
        target.parent.mkdir(parents=True, exist_ok=True)
        path.rename(target)
    announce(f"what was in {run} is now in {aside}")


@dataclass(frozen=True, slots=True)
class Published:
    """Weights to play with: after ``step`` steps and ``version`` updates.

    ``number`` counts publications; it grows even when a resumed run publishes a step again.
    """

    number: int
    step: int
    version: int
    folder: Path


def publish(weights: Path, write: Callable[[Path], None], step: int, version: int) -> Published:
    """Publish what ``write`` puts into the folder it is given; a reader sees all of it or nothing.

    The last two publications stay, so that a reader has time.
    """
    last = newest_weights(weights)
    number = last.number + 1 if last else 1
    folder = weights / f"{number:08d}"
    write_folder(folder, write, durable=False)
    latest = {"number": number, "step": step, "version": version}
    write_json(weights / LATEST, latest)
    for old in weights.iterdir():
        if old.is_dir() and old.name.isdigit() and int(old.name) <= number - _KEEP_PUBLISHED:
            shutil.rmtree(old)
    return Published(number, step, version, folder)


def newest_weights(weights: Path) -> Published | None:
    """Return the newest publication; None before the first."""
    if not (weights / LATEST).is_file():
        return None
    latest = read_json(weights / LATEST)
    return Published(**latest, folder=weights / f"{latest['number']:08d}")


def _adopt(source: Path, run: Path) -> Path:
    """Make a named checkpoint the newest of ``run``."""
    if not _NAME.fullmatch(source.name):
        folder = newest(source / "checkpoints")
        if folder is None:
            raise ConfigError(
                f"--resume {source}: neither auto, never or must, nor a checkpoint "
                "(RUN/checkpoints/step_N), nor a run that has one"
            )
        source = folder
    faults = problems(source)
    if faults:
        raise DataError(f"--resume {source}: {'; '.join(faults)}")
    checkpoints = run / "checkpoints"
    present = steps_in(checkpoints)
    if source.resolve().parent == checkpoints.resolve():
        set_aside(run, [path for path in present if step_of(path) > step_of(source)])
        return checkpoints / source.name
    if present:
        raise ConfigError(
            f"--resume {source}: {run} has checkpoints of its own, the newest of step "
            f"{step_of(present[0])}. Leave --resume out to go on from it, or choose another --out"
        )
    target = checkpoints / source.name
    temporary = checkpoints / f".{source.name}.{os.getpid()}"
    shutil.copytree(source, temporary)
    for name in ("metrics.jsonl", "rollouts.jsonl", "warnings.jsonl", "verdict.json"):
        if (lines := source.resolve().parent.parent / name).is_file():
            shutil.copyfile(lines, run / name)
    temporary.rename(target)
    return target


def _manifest(folder: Path) -> Any:
    manifest = json.loads((folder / MANIFEST).read_text("utf-8"))
    if isinstance(manifest, dict):
        check_format(manifest.get(FORMAT_KEY), folder / MANIFEST)
    return manifest


def _read_note(folder: Path, name: str) -> Any:
    """Return an entry of a folder's manifest; None where either is missing or damaged."""
    try:
        return _manifest(folder).get(name)
    except OSError, ValueError, AttributeError:
        return None


def _free_name(path: Path) -> Path:
    """Return ``path``, or with a higher number at its end when that is taken."""
    stem, number = path.name.rstrip("0123456789"), 1
    while path.exists():
        number += 1
        path = path.with_name(f"{stem}{number}")
    return path


def _fsync_file(path: Path) -> None:
    with open(path, "rb") as file:
        os.fsync(file.fileno())


def _version(package: str) -> str:
    """Return a package's version; UniZero is trained without trl."""
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return "not installed"


SPARE = 1.2
"""Room that a checkpoint is given, as a multiple of the last one's size."""


def room_for_another(checkpoints: Path) -> bool:
    """Return whether a checkpoint like the newest one would fit; True before the first."""
    folders = steps_in(checkpoints)
    if not folders:
        return True
    size = sum(path.stat().st_size for path in folders[0].rglob("*") if path.is_file())
    return shutil.disk_usage(checkpoints).free >= SPARE * size
