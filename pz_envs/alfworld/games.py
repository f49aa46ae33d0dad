"""ALFWorld games: from an archive or a folder, kept in one compact cache file, or generated.

A source is a ``.tar``, ``.tar.gz``, ``.tar.xz`` or ``.zip`` archive, or a folder, with
``<split>/<task>/<trial>/game.tw-pddl`` files anywhere below it. It is read once: problems and
walkthroughs go into a cache file of compressed records, built whole or not at all; a later start
reads its index alone. Games are sorted by name, never in the order of a directory; their task type
is the first word of the task's folder. Unsolvable games are left out, as the original does.
"""

import functools
import hashlib
import itertools
import json
import lzma
import os
import re
import shlex
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, get_args

from pz_envs import datasets
from pz_envs._arguments import check_choice
from pz_envs._caching import build_once, locked_cache
from pz_envs._formats import CACHE_FORMAT, FORMAT_KEY, NewerFormatError, check_format
from pz_envs.alfworld.editions import RELEASED_GAMES
from pz_envs.alfworld.household import TASK_TYPES, generate
from pz_envs.alfworld.native import Record, World, task_line
from pz_envs.alfworld.parsing import NotCoveredError
from pz_envs.errors import DataError, did_you_mean
from pz_envs.families import TaskHashes
from pz_envs.files import write_atomic

Split = Literal["train", "valid_seen", "valid_unseen"]

GENERATED = "generated"
"""The ``source`` of procedural households."""

_FILE = "game.tw-pddl"
SPLIT_FOLDERS = (*get_args(Split), "valid_train")  # the last is in ALFWorld's archive, unused
_PROBLEM_KEY = b'"pddl_problem": "'
_GENERATED_A_TYPE = {"train": 600, "valid_seen": 25, "valid_unseen": 25}
# RuntimeError: what zipfile raises for a member that is encrypted or packed in an unknown way.
UNREADABLE = (
    OSError,
    EOFError,
    tarfile.TarError,
    zipfile.BadZipFile,
    lzma.LZMAError,
    zlib.error,
    RuntimeError,
)


@dataclass(frozen=True, slots=True)
class Game:
    """One game of a source: its name (``task/trial``) and task type."""

    name: str
    task_type: str


@dataclass(frozen=True, slots=True)
class Opened:
    """A game ready to play: ``world`` is None where the native engine does not cover the file."""

    record: Record
    world: World | None
    not_covered: str = ""


class Games:
    """The games of a split, in order; ``record`` reads one of them.

    A copy is what ``origin``, a function and its arguments, returns.
    """

    def __init__(
        self,
        source: str,
        games: tuple[Game, ...],
        record: Callable[[Game], Record],
        origin: tuple[Callable[..., Games], tuple[Any, ...]],
    ) -> None:
        self.source = source
        self.games = games
        self.record = record
        self._origin = origin
        self._by_name = {game.name: game for game in games}

    def __reduce__(self) -> tuple[Callable[..., Games], tuple[Any, ...]]:
        return self._origin

    def __contains__(self, name: str) -> bool:
        return name in self._by_name

    def find(self, name: str) -> Game:
        """Return a game by name.

        Raises:
            DataError: the source has no such game.
        """
        if name not in self._by_name:
            near = did_you_mean(name, self._by_name)
            raise DataError(f"No ALFWorld game `{name}` in {self.source}.{near}")
        return self._by_name[name]


def load_games(split: Split, source: str | None = None) -> Games:
    """Return the games of ``split``; the first call for a source reads all of it (seconds).

    Args:
        split: ``"train"``, ``"valid_seen"`` or ``"valid_unseen"``; where a source has folders of
            these names, the others are left out.
        source: an archive, a folder, or ``"generated"``; None looks for
            ``alfworld/games_<split>.tar.xz`` in ``PZ_DATA`` and the download folder, then for what
            ``alfworld-download`` left in ``$ALFWORLD_DATA`` or ``~/.cache/alfworld``, then for the
            archive of ``pz-envs data get alfworld``.

    Raises:
        ConfigError: no such split.
        DataError: the source is missing or broken, or holds no game of the split.
    """
    check_choice("split", split, get_args(Split))
    if source == GENERATED:
        return _generated(split)
    path = published(split) if source is None else Path(source).expanduser()
    if path is None:
        raise DataError(
            f"The ALFWorld games of {split} are not here. Get them: pz-envs data get alfworld   "
            f"Or set PZ_DATA to a folder that holds alfworld/games_{split}.tar.xz, name an archive "
            "or folder of game files as `source`, or play generated households: source=generated"
        )
    if not path.exists():
        raise DataError(
            f"No ALFWorld games at {source}. Allowed: a folder or an archive (.tar.xz, "
            f".tar.gz, .tar, .zip) with <split>/<task>/<trial>/{_FILE} files"
        )
    path = path.resolve()
    folder = datasets.cache_dir() / "alfworld"
    return _load(path, split, folder / f"{split}-{fingerprint(path)}.games")


@locked_cache(8)
def _load(path: Path, split: Split, cached: Path) -> Games:
    """Open or build the cache file, whose name tells the version of the source."""
    is_usable = functools.partial(_is_usable, path=path, split=split)
    build_once(cached, is_usable, functools.partial(_build, path, split))
    texts, index = _read(cached, 0)
    games = tuple(Game(name, name.partition("-")[0]) for name in index)

    def record(game: Game) -> Record:
        piece = _read_piece(cached, index[game.name])
        try:
            domain, grammar, task, problem, walkthrough = json.loads(piece)
        except ValueError as error:
            raise DataError(f"{path}: {game.name} is no ALFWorld game file ({error})") from error
        problem = " ".join(re.sub(r";[^\n]*", "", problem).split())
        grammar = texts[grammar].replace("\0", task)
        return Record(texts[domain], problem, grammar, tuple(walkthrough))

    return Games(str(path), games, record, (_load, (path, split, cached)))


def _is_usable(cached: Path, path: Path, split: Split) -> bool:
    """Return whether a cache file can be read and holds the right games.

    Raises:
        NewerFormatError: a later release wrote it.
    """
    try:
        _read(cached, 0)
        with open(cached, "rb") as file:
            second = _read(cached, 4 + int.from_bytes(file.read(4), "little"))
        if isinstance(second, dict):
            check_format(second.get(FORMAT_KEY), cached)
            return True
    except NewerFormatError:
        raise
    except DataError, ValueError:  # absent or damaged
        return False
    # Earlier releases wrote no number, and mixed `valid_train` in where a source has all splits.
    return path.name in (split, f"games_{split}.tar.xz")


@locked_cache(3)
def _generated(split: Split) -> Games:
    """Return the procedural games of a split; each is made when it is opened (about 10 ms)."""
    numbers = {
        Game(f"{task_type}-generated-{number:05d}/{split}", task_type): number
        for task_type in TASK_TYPES
        for number in range(_GENERATED_A_TYPE[split])
    }

    def record(game: Game) -> Record:
        return generate(game.task_type, split, numbers[game])

    return Games(GENERATED, tuple(numbers), record, (_generated, (split,)))


@locked_cache(256)
def open_game(games: Games, game: Game) -> Opened:
    """Read and parse a game; the environments of one process share the result.

    Raises:
        DataError: the file is broken or has an expression that nothing may evaluate.
    """
    record = games.record(game)
    try:
        return Opened(record, World(record.domain, record.problem, record.grammar))
    except NotCoveredError as error:
        return Opened(record, None, str(error))
    except DataError as error:
        raise DataError(f"{games.source}, game {game.name}: {error}") from error


def choose(games: Sequence[Game], task_types: Sequence[str] | str | None) -> tuple[Game, ...]:
    """Return the games of the given task types, all without.

    Raises:
        ConfigError: no such task type.
        DataError: there is no such game.
    """
    if task_types is None:
        return tuple(games)
    names = (task_types,) if isinstance(task_types, str) else tuple(task_types)
    for name in names:
        check_choice("task_types", name, TASK_TYPES)
    chosen = tuple(game for game in games if game.task_type in names)
    if not chosen:
        raise DataError(f"there are no ALFWorld games of task_types={names!r} in this split")
    return chosen


def published(split: Split) -> Path | None:
    """Return a split's own archive, the folder of ``alfworld-download`` or ALFWorld's archive."""
    archive = datasets.find_file("alfworld", f"games_{split}.tar.xz")
    if archive is not None:
        return archive
    folder = original_folder(split)
    return folder if folder.is_dir() else datasets.find_file("alfworld", RELEASED_GAMES.name)


def original_folder(split: Split) -> Path:
    """Return where ``alfworld-download`` puts a split; the folder need not exist."""
    root = os.environ.get("ALFWORLD_DATA") or "~/.cache/alfworld"
    return Path(root).expanduser() / "json_2.1.1" / split


def hash_games(paths: Iterable[Path]) -> TaskHashes:
    """Return the hashes of the playable games in archives or folders, and of their walkthroughs.

    Raises:
        DataError: a source or a game file is broken.
    """
    tasks, solutions = set(), set()
    for path in paths:
        try:
            for member, content in read_members(path):
                name, game = member.split("/")[-4:-1], json.loads(content)
                if name[:1] != ["valid_train"] and game.get("solvable", True):
                    texts = (game["pddl_domain"], game["grammar"], game["pddl_problem"])
                    tasks.add(_hash_texts([*name, *texts]))
                    solutions.add(_hash_texts([*name, *(game.get("walkthrough") or ())]))
        except (*UNREADABLE, ValueError, KeyError, TypeError, AttributeError) as error:
            raise DataError(f"{path} cannot be read as ALFWorld's games ({error!r})") from error
    return TaskHashes(_hash_texts(sorted(tasks)), _hash_texts(sorted(solutions)))


def _hash_texts(texts: Iterable[str]) -> str:
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()


def fingerprint(path: Path, file_name: str = _FILE) -> str:
    """Return a digest that changes with the source: sizes and times, not contents."""
    digest = hashlib.blake2b(str(path).encode("utf-8", "surrogateescape"), digest_size=12)
    files = sorted(path.rglob(file_name)) if path.is_dir() else [path]
    for file in files:
        status = file.stat()
        line = f"\n{file}\0{status.st_size}\0{status.st_mtime_ns}"
        digest.update(line.encode("utf-8", "surrogateescape"))
    return digest.hexdigest()


def _build(path: Path, split: Split, cached: Path) -> None:
    """Read every game of a split and write the cache file."""
    records: dict[str, bytes] = {}
    texts: dict[str, int] = {}
    try:
        for member, content in read_members(path, set(SPLIT_FOLDERS) - {split}):
            name = "/".join(member.split("/")[-3:-1])
            record = _encode_record(path, member, content, texts)
            if record is not None:
                records[name] = _compress(record)
    except UNREADABLE as error:
        raise DataError(
            f"{path} cannot be read as an archive of ALFWorld games ({error}). It may be cut "
            "short: fetch it again"
        ) from error
    if not records:
        raise DataError(
            f"{path} holds 0 ALFWorld games of {split}. Expected files like "
            f"{split}/pick_and_place_simple-Mug-None-Desk-308/trial_1/{_FILE}"
        )
    pieces = [records[name] for name in sorted(records)]
    ends = itertools.accumulate(map(len, reversed(pieces)))
    index = dict(zip(sorted(records), [-end for end in ends][::-1], strict=True))
    head = [_pack([list(texts), index]), _pack({FORMAT_KEY: CACHE_FORMAT})]
    write_atomic(cached, b"".join([*head, *pieces]))


def _encode_record(path: Path, member: str, content: bytes, texts: dict[str, int]) -> bytes | None:
    """Return a game's record as JSON, common texts by number, or None for an unsolvable game."""
    content, encoded_problem = _cut_problem(content)
    try:
        data = json.loads(content)
        domain, grammar, problem = data["pddl_domain"], data["grammar"], data["pddl_problem"]
        walkthrough = data.get("walkthrough") or []
        solvable = data.get("solvable", True)
        task = task_line(grammar)
        if not domain.strip():
            raise ValueError("its pddl_domain is empty")
        if not isinstance(problem, str):
            raise TypeError("its pddl_problem is no text")
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataError(f"{path}: {member} is no ALFWorld game file ({error!r})") from error
    if not solvable:
        return None
    common = grammar.replace(task, "\0")
    for text in (domain, common):
        texts.setdefault(text, len(texts))
    if problem != "":
        encoded_problem = _encode(problem)
    fields = texts[domain], texts[common], _encode(task), encoded_problem, _encode(walkthrough)
    return b"[%d,%d,%b,%b,%b]" % fields


def _cut_problem(content: bytes) -> tuple[bytes, bytes]:
    """Return a game file with its problem emptied, and the problem as a JSON string.

    The problem is most of the file, and is decoded only when its game is opened. One with a
    quotation mark or a raw line break stays in the file, and the returned string is empty.
    """
    head, key, tail = content.partition(_PROBLEM_KEY)
    problem, quote, rest = tail.partition(b'"')
    if problem.endswith(b"\\") or b"\n" in problem:
        return content, b'""'
    return head + key + quote + rest, b'"%b"' % problem


def read_members(
    path: Path, skipped: Container[str] = (), file_name: str = _FILE
) -> Iterator[tuple[str, bytes]]:
    """Yield name and content of each ``file_name`` in ``path``, except in ``skipped`` splits."""

    def is_wanted(name: str) -> bool:
        parts = name.split("/")
        return parts[-1] == file_name and (len(parts) < 4 or parts[-4] not in skipped)

    if path.is_dir():
        for file in sorted(path.rglob(file_name)):
            if is_wanted(file.as_posix()):
                yield file.as_posix(), file.read_bytes()
    elif zipfile.is_zipfile(path):
        with zipfile.ZipFile(path) as bundle:
            for name in bundle.namelist():
                if is_wanted(name):
                    yield name, bundle.read(name)
    else:
        with tarfile.open(path, "r:*") as archive:
            for member in archive:
                stream = archive.extractfile(member) if member.isfile() else None
                if stream is not None and is_wanted(member.name):
                    yield member.name, stream.read()


def _pack(data: Any) -> bytes:
    return _compress(_encode(data))


def _encode(data: Any) -> bytes:
    return json.dumps(data, separators=(",", ":")).encode()


def _compress(encoded: bytes) -> bytes:
    """Return a piece of the cache file: JSON, compressed, behind its length."""
    piece = zlib.compress(encoded, zlib.Z_BEST_SPEED)
    return len(piece).to_bytes(4, "little") + piece


def _read(cached: Path, position: int) -> Any:
    return json.loads(_read_piece(cached, position))


def _read_piece(cached: Path, position: int) -> bytes:
    """Return the JSON of a piece of the cache file; a negative position counts from its end.

    The piece at 0 holds the texts that games share, and the position of each game by name. The
    next one holds the format version.

    Raises:
        DataError: the file is absent or damaged.
    """
    try:
        with open(cached, "rb") as file:
            file.seek(position, os.SEEK_SET if position >= 0 else os.SEEK_END)
            length = int.from_bytes(file.read(4), "little")
            return zlib.decompress(file.read(length))
    except (OSError, ValueError, zlib.error) as error:
        raise DataError(
            f"the cached ALFWorld games in {cached} cannot be read ({error}). "
            f"Remove the file and start again: {shlex.join(['rm', str(cached)])}"
        ) from error
