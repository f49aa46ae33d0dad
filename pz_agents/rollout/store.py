"""The experience store: finished episodes in one sqlite file, handed out in groups.

At most one process plays into the file and one trains from it (lock files say which); they may be
the same. A lease and its acknowledgement are one transaction each, so a group is trained as often
as it may be in the history that a resume continues: leases of a session that died return when the
trainer opens the store, and ``rollback`` takes back what happened after a checkpoint. The file
survives ``kill -9``. There is no clock in it and nothing is pickled: runs that played and trained
the same have the same ``snapshot``, byte for byte.
"""

import contextlib
import json
import logging
import os
import sqlite3
import struct
import time
import uuid
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Literal, get_args

import numpy as np

from pz_agents.migrate import upgrade_episode
from pz_agents.models._token_masks import read_masks, write_masks
from pz_agents.types import Ids, LogProbs, Sample, Step, Trajectory, shared_length
from pz_envs._formats import NewerFormatError
from pz_envs.errors import DataError, InfraError
from pz_envs.files import find_other_host, fsync_folder, locked, take_lock, use_write_ahead_log
from pz_envs.seeding import derive_seed

Policy = Literal["fifo", "latest", "uniform", "priority"]
Role = Literal["both", "explorer", "trainer"]

_SCHEMA_VERSION = "2"
_SCHEMA = """
CREATE TABLE IF NOT EXISTS groups(
  number INTEGER PRIMARY KEY, group_id TEXT UNIQUE NOT NULL,
  state TEXT NOT NULL CHECK(state IN ('new', 'leased', 'consumed', 'dropped')),
  lease_id TEXT, collected INTEGER NOT NULL, step INTEGER);
CREATE TABLE IF NOT EXISTS uses(
  group_id TEXT NOT NULL REFERENCES groups(group_id) ON DELETE CASCADE,
  step INTEGER NOT NULL, lease_id TEXT, PRIMARY KEY(group_id, step));
CREATE TABLE IF NOT EXISTS trajectories(
  number INTEGER PRIMARY KEY, traj_id TEXT UNIQUE NOT NULL,
  group_id TEXT NOT NULL REFERENCES groups(group_id) ON DELETE CASCADE,
  task_id TEXT NOT NULL, status TEXT NOT NULL, kind TEXT NOT NULL, version_min INTEGER,
  reward REAL, blob BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS trajectories_of_group ON trajectories(group_id);
CREATE INDEX IF NOT EXISTS groups_by_state ON groups(state);
CREATE TABLE IF NOT EXISTS meta(k TEXT PRIMARY KEY, v TEXT NOT NULL);
"""

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, eq=False)
class Lease:
    """Groups that are being trained on; hand it to ``ack``.

    ``groups`` are in the order they are to be used, each with all of its trajectories.
    """

    id: str
    group_ids: tuple[str, ...]
    groups: tuple[tuple[Trajectory, ...], ...]


class ExperienceStore:
    """Trajectories by group, in the sqlite file ``path``; use it from one thread.

    Args:
        path: the file, made when it is not there.
        role: ``"explorer"`` appends, ``"trainer"`` leases, acknowledges and rolls back; each lets
            another process do the other. ``"both"`` keeps everyone else out.

    Raises:
        InfraError: another process has the store open in this role, or on another machine.
        DataError: the file is damaged (it is then moved to ``*.corrupt-<time>``, and opening again
            begins with an empty store) or was written by another version.
    """

    def __init__(self, path: Path | str, role: Role = "both") -> None:
        self.path = Path(path)
        check_store_format(self.path)
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self._role = role
        self._locks: list[int] = []
        try:
            # One process at a time creates or checks the file.
            with locked(self.path.with_name(f"{self.path.name}.lock")):
                self._locks.extend(_lock(self.path, name, role) for name in _names(role))
                _check_host(self.path, role)
                self._db = _open(self.path, role)
        except BaseException:
            self._unlock()
            raise

    def __enter__(self) -> ExperienceStore:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def append(
        self,
        trajectories: Iterable[Trajectory],
        step: int,
        *,
        batch: int | None = None,
        bundle: Callable[[str], str] = str,
    ) -> None:
        """Add finished episodes, in one transaction.

        A trajectory without ``group_id`` is a group of its own. Give whole groups: a group can be
        leased as soon as it is here. Keys that are here already are left as they are. How long an
        episode took is not kept.

        Args:
            trajectories: the episodes.
            step: optimizer steps done by the weights that played them; see ``rollback``.
            batch: what ``batches`` says from now on.
            bundle: names a group by its id. Groups of one name are counted and leased as one.

        Raises:
            DataError: a group was leased or consumed already, or a trajectory cannot be stored.
        """
        rows = [(item, encode(replace(item, seconds=0.0))) for item in trajectories]
        with self._transaction() as db:
            for trajectory, blob in rows:
                key = trajectory.key
                if db.execute("SELECT 1 FROM trajectories WHERE traj_id = ?", (key,)).fetchone():
                    continue
                group_id = bundle(trajectory.group_id or key)
                samples = [sample for step in trajectory.steps for sample in step.samples]
                self._join_group(db, group_id, key, step)
                db.execute(
                    "INSERT INTO trajectories(traj_id, group_id, task_id, status, kind,"
                    " version_min, reward, blob) VALUES (?,?,?,?,?,?,?,?)",
                    (
                        key,
                        group_id,
                        trajectory.task_id,
                        trajectory.status,
                        trajectory.kind,
                        min((sample.version for sample in samples), default=None),
                        trajectory.reward,
                        blob,
                    ),
                )
            if batch is not None:
                db.execute("INSERT OR REPLACE INTO meta VALUES ('batches', ?)", (str(batch),))

    @property
    def batches(self) -> int:
        """Return the number of the last batch that ``append`` was told of; 0 before any."""
        row = self._db.execute("SELECT v FROM meta WHERE k = 'batches'").fetchone()
        return int(row[0]) if row else 0

    def lease(self, n_groups: int, policy: Policy = "fifo", *, seed: int = 0) -> Lease:
        """Take up to ``n_groups`` new groups; fewer, or none, when there are no more.

        Args:
            n_groups: most groups to take.
            policy: oldest first, newest first, ``"uniform"`` at random, or by ``"priority"``: the
                step of the weights that played a group less twice its uses, highest first.
            seed: decides the uniform choice; pass the step number.
        """
        if policy not in get_args(Policy):
            known = ", ".join(get_args(Policy))
            raise DataError(f"no lease policy {policy!r}; there are {known}")
        lease_id = uuid.uuid4().hex
        with self._transaction() as db:
            rows = db.execute(
                "SELECT group_id, collected,"
                " (SELECT count(*) FROM uses WHERE uses.group_id = groups.group_id)"
                " FROM groups WHERE state = 'new' ORDER BY number"
            ).fetchall()
            if policy == "latest":
                rows.reverse()
            elif policy == "uniform":
                rows.sort(key=lambda row: derive_seed(seed, "lease", row[0]))
            elif policy == "priority":
                rows.sort(key=lambda row: 2 * row[2] - row[1])
            names = [row[0] for row in rows[: max(n_groups, 0)]]
            db.executemany(
                "UPDATE groups SET state = 'leased', lease_id = ? WHERE group_id = ?",
                [(lease_id, name) for name in names],
            )
            groups = tuple(self._read(db, name) for name in names)
        return Lease(lease_id, tuple(names), groups)

    def drop_stale(self, played: range, step: int) -> int:
        """Drop new groups that weights of other steps than ``played`` played; return how many.

        Args:
            played: steps of weights whose episodes may still be trained on.
            step: the step that has no use for the others; see ``rollback``.
        """
        with self._transaction() as db:
            return db.execute(
                "UPDATE groups SET state = 'dropped', step = ?"
                " WHERE state = 'new' AND NOT (collected >= ? AND collected < ?)",
                (step, played.start, played.stop),
            ).rowcount

    def ack(self, lease: Lease, step: int, max_uses: int = 1) -> None:
        """Mark a lease's groups as used by optimizer step ``step``; twice is once.

        A group is consumed after ``max_uses`` uses and new again before.

        Raises:
            DataError: the lease is no longer held (it was rolled back).
        """
        with self._transaction() as db:
            db.execute(
                "INSERT INTO uses SELECT group_id, ?, lease_id FROM groups"
                " WHERE lease_id = ? AND state = 'leased'",
                (step, lease.id),
            )
            db.execute(
                "UPDATE groups SET lease_id = NULL, state = CASE WHEN"
                " (SELECT count(*) FROM uses WHERE uses.group_id = groups.group_id) >= ?"
                " THEN 'consumed' ELSE 'new' END WHERE lease_id = ? AND state = 'leased'",
                (max_uses, lease.id),
            )
            query = "SELECT count(*) FROM uses WHERE lease_id = ?"
            held = db.execute(query, (lease.id,)).fetchone()[0]
            if held != len(lease.group_ids):
                raise DataError(
                    f"{self.path}: step {step} acknowledges {len(lease.group_ids)} groups of which "
                    f"{held} are on this lease; it was rolled back. Lease anew."
                )

    def rollback(self, step: int) -> None:
        """Return to how things were right after optimizer step ``step``.

        Groups that later steps used or dropped are new again; groups collected by weights of later
        steps are deleted, because those weights are not in the history that goes on from here.
        """
        with self._transaction() as db:
            _return_leases(db)
            db.execute("DELETE FROM groups WHERE collected > ?", (step,))
            db.execute(
                "UPDATE groups SET state = 'new', step = NULL"
                " WHERE group_id IN (SELECT group_id FROM uses WHERE step > ?) OR step > ?",
                (step, step),
            )
            db.execute("DELETE FROM uses WHERE step > ?", (step,))

    def counts(self) -> Mapping[str, int]:
        """Return the number of groups by state, and of all ``trajectories``."""
        counts = {"new": 0, "leased": 0, "consumed": 0, "dropped": 0}
        counts.update(self._db.execute("SELECT state, count(*) FROM groups GROUP BY state"))
        query = "SELECT count(*) FROM trajectories"
        counts["trajectories"] = self._db.execute(query).fetchone()[0]
        return counts

    def unspent(self) -> int:
        """Return the number of groups that are still to be used, those on a lease included."""
        query = "SELECT count(*) FROM groups WHERE state IN ('new', 'leased')"
        return int(self._db.execute(query).fetchone()[0])

    def trajectories(self) -> Iterator[Trajectory]:
        """Yield every trajectory in the order they were added."""
        for (blob,) in self._db.execute("SELECT blob FROM trajectories ORDER BY number"):
            yield decode(blob)

    def snapshot(self, path: Path | str, *, unspent: bool = False) -> None:
        """Write a store with this one's content to ``path``, all of it or nothing.

        The same content gives the same bytes, whatever was deleted or rolled back on the way.

        Args:
            path: of the copy.
            unspent: leave out groups that were consumed or dropped.
        """
        path = Path(path)
        path.parent.mkdir(parents=True, exist_ok=True)
        # What is on the disk must not be older than a copy that says what was done.
        self._db.execute("PRAGMA wal_checkpoint(PASSIVE)")
        temporary = path.with_name(f".{path.name}.{os.getpid()}")
        try:
            with contextlib.closing(sqlite3.connect(temporary, isolation_level=None)) as copy:
                copy.execute("PRAGMA journal_mode = OFF")
                copy.executescript(_SCHEMA)
                copy.execute("ATTACH DATABASE ? AS source", (str(self.path),))
                _copy_rows(copy, "WHERE state IN ('new', 'leased')" if unspent else "")
            with open(temporary, "rb") as file:
                os.fsync(file.fileno())
            os.replace(temporary, path)
        finally:
            temporary.unlink(missing_ok=True)
        fsync_folder(path.parent)

    def close(self) -> None:
        """Return what is still leased, close the file and give up the lock."""
        if not self._locks:
            return
        try:
            # On a full disk this fails. Whoever opens the store next returns the leases.
            with contextlib.suppress(sqlite3.OperationalError):
                if self._role != "explorer":
                    with self._transaction() as db:
                        _return_leases(db)
            self._db.close()
        finally:
            self._unlock()

    def _unlock(self) -> None:
        while self._locks:
            os.close(self._locks.pop())

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        try:
            self._db.execute("BEGIN IMMEDIATE")
            yield self._db
            self._db.execute("COMMIT")
        except BaseException:
            if self._db.in_transaction:
                self._db.execute("ROLLBACK")
            raise

    def _join_group(self, db: sqlite3.Connection, group_id: str, key: str, step: int) -> None:
        row = db.execute("SELECT state FROM groups WHERE group_id = ?", (group_id,)).fetchone()
        if row is None:
            db.execute(
                "INSERT INTO groups(group_id, state, collected) VALUES (?, 'new', ?)",
                (group_id, step),
            )
        elif row[0] != "new":
            raise DataError(
                f"{self.path}: {key} comes too late for group {group_id}, which is {row[0]}; "
                "append a group's trajectories together"
            )

    def _read(self, db: sqlite3.Connection, group_id: str) -> tuple[Trajectory, ...]:
        query = "SELECT blob FROM trajectories WHERE group_id = ? ORDER BY number"
        return tuple(decode(blob) for (blob,) in db.execute(query, (group_id,)))


def _return_leases(db: sqlite3.Connection) -> None:
    """Make leased groups new again."""
    db.execute("UPDATE groups SET state = 'new', lease_id = NULL WHERE state = 'leased'")


def _copy_rows(copy: sqlite3.Connection, which: str) -> None:
    """Copy the attached ``source`` into ``copy``, in order; a lease does not outlive its session.

    Args:
        copy: an empty store.
        which: the WHERE clause that chooses the groups.
    """
    copy.execute("BEGIN")
    copy.execute(
        "INSERT INTO main.groups SELECT number, group_id,"
        " CASE state WHEN 'leased' THEN 'new' ELSE state END, NULL, collected, step"
        f" FROM source.groups {which} ORDER BY number"
    )
    kept = "WHERE group_id IN (SELECT group_id FROM main.groups)"
    copy.execute(
        f"INSERT INTO main.uses SELECT group_id, step, NULL FROM source.uses {kept}"
        " ORDER BY step, group_id"
    )
    copy.execute(
        f"INSERT INTO main.trajectories SELECT * FROM source.trajectories {kept} ORDER BY number"
    )
    copy.execute("INSERT INTO main.meta SELECT * FROM source.meta ORDER BY k")
    copy.execute("COMMIT")


def check_free(path: Path, role: Role) -> None:
    """Say whether the store could be opened as ``role`` now; nothing is made or changed.

    Raises:
        InfraError: another process has the store open in this role, or on another machine.
    """
    for name in _names(role):
        if _lock_file(path, name).exists():
            os.close(_lock(path, name, role))
    _check_host(path, role)


def _check_host(path: Path, role: Role) -> None:
    """Raise InfraError if the other role has the store open on another machine."""
    for name in set(_names("both")) - set(_names(role)):
        if (host := find_other_host(_lock_file(path, name))) is not None:
            raise InfraError(
                f"{path} is open on the host {host}, and SQLite cannot share it over a "
                f"network. Start both commands on {host}. For several nodes, use one "
                "command on a Ray cluster"
            )


def _names(role: Role) -> tuple[str, ...]:
    return ("explorer", "trainer") if role == "both" else (role,)


def _lock_file(path: Path, name: str) -> Path:
    return path.with_name(f"{path.name}.{name}.lock")


def _lock(path: Path, name: str, role: Role) -> int:
    """Take the lock that this process, while it lives, is the store's ``name``."""
    does = "that plays and trains" if role == "both" else f"as its {role}"
    return take_lock(_lock_file(path, name), path, does)


def _open(path: Path, role: Role) -> sqlite3.Connection:
    db = sqlite3.connect(path, timeout=30.0, isolation_level=None)
    try:
        problems = [row[0] for row in db.execute("PRAGMA integrity_check(3)")]
        if problems != ["ok"]:
            raise sqlite3.DatabaseError("; ".join(problems))
        use_write_ahead_log(db, 30.0)
        db.execute("PRAGMA foreign_keys = ON")
        written = _schema_version(db)
        if written == _SCHEMA_VERSION:
            db.executescript(_SCHEMA)
            if role != "explorer":
                _return_leases(db)
    except sqlite3.OperationalError as error:
        db.close()
        raise InfraError(f"cannot open {path}: {error}; check the folder and the disk") from error
    except sqlite3.DatabaseError as error:
        db.close()
        raise DataError(_set_aside(path, role, error)) from error
    if written != _SCHEMA_VERSION:
        db.close()
        raise _version_error(path, written)
    return db


def _version_error(path: Path, written: str) -> DataError:
    versions = f"{path} has schema version {written}; this program writes {_SCHEMA_VERSION}."
    if written.isdecimal() and int(written) > int(_SCHEMA_VERSION):
        return NewerFormatError(f"{versions} Nothing was changed. Upgrade pz to open it.")
    return DataError(f"{versions} Use the program that wrote it, or another file")


def check_store_format(path: Path) -> None:
    """Refuse a store of a later release without touching it. A missing or damaged one passes.

    Raises:
        NewerFormatError: the store has a higher schema version.
    """
    # As `immutable`, SQLite makes no journal and takes no lock.
    address = f"{path.resolve().as_uri()}?mode=ro&immutable=1"
    try:
        with contextlib.closing(sqlite3.connect(address, uri=True)) as db:
            row = db.execute("SELECT v FROM meta WHERE k = 'schema_version'").fetchone()
    except sqlite3.Error:
        return
    if row and isinstance(error := _version_error(path, str(row[0])), NewerFormatError):
        raise error


def _schema_version(db: sqlite3.Connection) -> str:
    """Return the version that the file was written with; an empty file gets ours."""
    db.execute("CREATE TABLE IF NOT EXISTS meta(k TEXT PRIMARY KEY, v TEXT NOT NULL)")
    db.execute("INSERT OR IGNORE INTO meta VALUES ('schema_version', ?)", (_SCHEMA_VERSION,))
    return str(db.execute("SELECT v FROM meta WHERE k = 'schema_version'").fetchone()[0])


def _set_aside(path: Path, role: Role, error: Exception) -> str:
    """Rename a damaged store and its journals; returns the sentence that reports it."""
    if role != "both":
        other = "trainer" if role == "explorer" else "explorer"
        try:
            os.close(_lock(path, other, role))
        except InfraError as held:
            return f"{path} is damaged ({error}) and in use: {held}"
    aside = path.with_name(f"{path.name}.corrupt-{time.strftime('%Y%m%dT%H%M%S')}")
    for suffix in ("", "-wal", "-shm"):
        part = path.with_name(path.name + suffix)
        if part.exists():
            part.rename(aside.with_name(aside.name + suffix))
    message = (
        f"{path} is damaged ({error}) and was moved to {aside}. Copy a snapshot back to {path}, "
        "or run again to begin with an empty store"
    )
    _logger.error(message)
    return message


_TRAJECTORY_FIELDS = tuple(item.name for item in fields(Trajectory) if item.name != "steps")
_STEP_FIELDS = tuple(
    item.name for item in fields(Step) if item.name not in ("admissible_commands", "other_samples")
)
_SAMPLE_SCALARS = ("finish", "version", "temperature")
_MAGIC = b"pzT1"


def encode(trajectory: Trajectory) -> bytes:
    """Return a trajectory as bytes: its text as JSON, its token arrays as little-endian numbers.

    They are: magic, JSON length, crc32 of the rest, JSON, ids (int32), log-probs (float32). A
    conversation's prompts grow at their end, so each prompt is kept as the length that it shares
    with the previous prompt and completion, and the rest: the size is linear in the episode's
    length, not quadratic. Lists of admissible commands, which no learner reads, are left out.

    Raises:
        DataError: an array has the wrong type or shape, or ``notes`` are not JSON.
    """
    lengths: list[tuple[int, int, int]] = []
    ids: list[Ids] = []
    log_probs: list[LogProbs] = []
    seen: Ids = np.zeros(0, dtype=np.int32)
    for sample in (sample for step in trajectory.steps for sample in step.samples):
        _check(trajectory.key, sample)
        shared = shared_length(seen, sample.prompt_ids)
        rest = sample.prompt_ids[shared:]
        lengths.append((shared, len(rest), len(sample.token_ids)))
        ids += [rest, sample.token_ids]
        log_probs.append(sample.log_probs)
        seen = np.concatenate([sample.prompt_ids, sample.token_ids])
    document = {
        **{name: getattr(trajectory, name) for name in _TRAJECTORY_FIELDS},
        "steps": [_plain_step(trajectory.key, step) for step in trajectory.steps],
        "lengths": lengths,
    }
    for name in ("error_notes", "cut_by_game", "failure", "by_attempt"):
        if not document[name]:
            del document[name]
    text = json.dumps(document, separators=(",", ":")).encode()
    arrays = [array.astype(array.dtype.newbyteorder("<")).tobytes() for array in [*ids, *log_probs]]
    body = b"".join([text, *arrays])
    return _MAGIC + struct.pack("<II", len(text), zlib.crc32(body)) + body


def decode(blob: bytes) -> Trajectory:
    """Return the trajectory that ``encode`` was given, its arrays bit-equal.

    Raises:
        DataError: the bytes are damaged or no trajectory.
    """
    if blob[:3] == _MAGIC[:3] and _MAGIC[3:] < blob[3:4] <= b"9":
        raise NewerFormatError(
            f"a stored trajectory has format {blob[:4].decode()}, and this pz reads "
            f"{_MAGIC.decode()}. Upgrade pz to open it."
        )
    if len(blob) < 12 or blob[:4] != _MAGIC:
        raise DataError(f"these {len(blob)} bytes are no stored trajectory")
    length, checksum = struct.unpack("<II", blob[4:12])
    if zlib.crc32(memoryview(blob)[12:]) != checksum:
        raise DataError("a stored trajectory is damaged (checksum differs)")
    document = json.loads(blob[12 : 12 + length])
    lengths = document.pop("lengths")
    sampled = sum(tokens for _, _, tokens in lengths)
    count = sum(rest for _, rest, _ in lengths) + sampled
    ids = np.frombuffer(blob, "<i4", count, offset=12 + length).astype(np.int32)
    probs = np.frombuffer(blob, "<f4", sampled, 12 + length + 4 * count).astype(np.float32)
    samples: list[tuple[Ids, Ids, LogProbs]] = []
    seen: Ids = np.zeros(0, dtype=np.int32)
    for shared, rest, tokens in lengths:
        prompt = np.concatenate([seen[:shared], ids[:rest]])
        samples.append((prompt, ids[rest : rest + tokens].copy(), probs[:tokens].copy()))
        seen = np.concatenate([prompt, samples[-1][1]])
        ids, probs = ids[rest + tokens :], probs[tokens:]
    arrays = iter(samples)
    steps = []
    for plain in document.pop("steps"):
        others = tuple(_read_sample(rest, next(arrays)) for rest in plain.pop("other_samples", ()))
        if plain["sample"] is not None:
            plain["sample"] = _read_sample(plain["sample"], next(arrays))
        steps.append(Step(**plain, other_samples=others))
    return Trajectory(**upgrade_episode(document), steps=tuple(steps))


def _read_sample(plain: dict[str, Any], arrays: tuple[Ids, Ids, LogProbs]) -> Sample:
    allowed = tuple(np.array(ids, np.int32) for ids in plain.pop("allowed", ()))
    choices = tuple(map(tuple, plain.pop("choices", ())))
    masks = read_masks(plain.pop("masks")) if "masks" in plain else ()
    if "observation_span" in plain:
        plain["observation_span"] = tuple(plain["observation_span"])
    return Sample(*arrays, **plain, allowed=allowed, choices=choices, masks=masks)


def _plain_sample(sample: Sample) -> dict[str, Any]:
    plain = {name: getattr(sample, name) for name in _SAMPLE_SCALARS}
    if sample.allowed:
        plain["allowed"] = [ids.tolist() for ids in sample.allowed]
    if sample.choices:
        plain["choices"] = sample.choices
    if sample.masks:
        plain["masks"] = write_masks(sample.masks)
    if sample.quoted:
        plain["quoted"] = True
    if sample.observation_span is not None:
        plain["observation_span"] = sample.observation_span
    return plain


def _plain_step(key: str, step: Step) -> dict[str, Any]:
    plain = {name: getattr(step, name) for name in _STEP_FIELDS}
    plain["sample"] = None if step.sample is None else _plain_sample(step.sample)
    if step.other_samples:
        plain["other_samples"] = list(map(_plain_sample, step.other_samples))
    try:
        plain["notes"] = json.loads(json.dumps(dict(step.notes))) if step.notes else {}
    except (TypeError, ValueError) as error:
        raise DataError(
            f"episode {key}: Action.notes must be JSON (text, numbers, lists, mappings): {error}"
        ) from error
    return plain


def _check(key: str, sample: Sample) -> None:
    wanted = {"prompt_ids": np.int32, "token_ids": np.int32, "log_probs": np.float32}
    for name, dtype in wanted.items():
        array = getattr(sample, name)
        if not isinstance(array, np.ndarray) or array.dtype != dtype or array.ndim != 1:
            found = f"{array.dtype}{array.shape}" if isinstance(array, np.ndarray) else type(array)
            raise DataError(f"episode {key}: Sample.{name} must be [N] {dtype.__name__}; {found}")
    if len(sample.token_ids) != len(sample.log_probs):
        raise DataError(
            f"episode {key}: {len(sample.token_ids)} token ids but "
            f"{len(sample.log_probs)} log-probs in one Sample"
        )
