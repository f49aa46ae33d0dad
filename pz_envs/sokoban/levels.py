"""Sokoban levels: the usual symbols, Boxoban's files, and which split a level belongs to.

Cells are numbered row by row (``row * width + column``). A level is closed by walls, has as many
boxes as targets, and is not solved at its start; finished boxes that the player can never reach
count as walls. Boxoban's unfiltered levels come in train, valid and test, its medium ones in train
and valid, and its hard ones, which have no split, are divided here by a hash that turning or
mirroring a level does not change.

Collections are read as people share them; there is no one format. Rows are written in two sets of
symbols, with ``-`` or ``_`` for the floor, plainly, run-length encoded (``3#|#@#``) or in the XML
of ``.slc`` files; a level's title is a line above or below it, with or without ``;`` or ``Title:``.
"""

import functools
import gzip
import html
import itertools
import logging
import re
import textwrap
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Literal, get_args

from pz_envs._arguments import check_choice
from pz_envs._caching import locked_cache
from pz_envs._records.text import decode_text
from pz_envs.datasets import find_file
from pz_envs.errors import DataError
from pz_envs.seeding import derive_seed

Split = Literal["train", "valid", "test"]
SplitBy = Literal["position", "room"]
Difficulty = Literal["unfiltered", "medium", "hard"]

_FLOOR, _WALL, _BOX, _TARGET, _PLAYER = " #$.@"
_BOX_ON_TARGET, _PLAYER_ON_TARGET = "*+"
_MAX_SIDE = 64
_LATIN_1 = {0xDC00 + byte: byte for byte in range(128, 256)}  # of titles in old collections
_MOST_LISTED = 10
_ROOM_SALT = 130  # gives each split its share of the few rooms of 5 x 5
_MAX_FILE_MB = 32  # also unpacked, and with its run lengths written out

_SYMBOLS = frozenset("# $.@*+")

_SAME = str.maketrans("-_pPbBo", "  @+$*.")
_LINE = re.compile(r"\r\n|\r|\n")
_RUN = re.compile(r"(\d{1,3})(?:\(([^()]*)\)|([^\d()|]))")
_LONGEST = 8192  # symbols that the run lengths of a line may stand for
_MAX_NESTING = 16
_TITLE = re.compile(r"\W*(?:title|maze)\W*:\s*(.*)", re.IGNORECASE)
_XML_TITLE = re.compile(r"<Level\s(?=[^<>]*>)[^<>]*?\bId=\"([^\"<]*)\"[^<>]*>")
_XML_TAG = re.compile(r"</?[A-Za-z?!][^<>]*>")

_log = logging.getLogger(__name__)


class _BadLevel(ValueError):
    """The text is no level: the message says why, ``line`` where, counted from 0."""

    def __init__(self, message: str, line: int = 0) -> None:
        super().__init__(message)
        self.line = line


@dataclass(frozen=True, slots=True)
class Level:
    """A start position; ``name`` is a file and number, or a hash."""

    name: str
    width: int
    height: int
    walls: frozenset[int]
    targets: frozenset[int]
    boxes: frozenset[int]
    player: int

    @property
    def rows(self) -> tuple[str, ...]:
        """The start position in symbols, one string a row."""
        return draw_rows(self, self.player, self.boxes)

    def position(self, cell: int) -> tuple[int, int]:
        """Return row and column of a cell, both from 1."""
        return cell // self.width + 1, cell % self.width + 1


def draw_rows(level: Level, player: int, boxes: frozenset[int]) -> tuple[str, ...]:
    """Return a position in the symbols ``# $.@*+``, one string a row."""
    cells = list(_ground(level))
    for cell in boxes:
        cells[cell] = _BOX_ON_TARGET if cell in level.targets else _BOX
    cells[player] = _PLAYER_ON_TARGET if player in level.targets else _PLAYER
    text = "".join(cells)
    return tuple(text[i : i + level.width] for i in range(0, len(text), level.width))


def parse_level(text: str, name: str = "") -> Level:
    """Read one level from its symbols, one line a row.

    Raises:
        DataError: the text is no level; the message says what is wrong with it.
    """
    try:
        return _parse_rows(text.strip("\n").split("\n"), name)
    except _BadLevel as error:
        raise DataError(f"line {error.line + 1} of the level: {error}") from error


def published_files(folder: str) -> dict[str, Path]:
    """Return name -> path of Boxoban's files that are here, from 000 to the first that is not.

    They are named as published (``medium/train/000.txt``) or flat and packed
    (``medium_train_000.txt.gz``).
    """
    files: dict[str, Path] = {}
    for number in itertools.count():
        name = f"{folder}/{number:03}"
        flat = f"{name.replace('/', '_')}.txt.gz"
        path = find_file("boxoban", f"{name}.txt", flat)
        if path is None:
            break
        files[name] = path
    return files


def load_levels(source: str, split: Split, difficulty: Difficulty) -> tuple[Level, ...]:
    """Return the levels of a source.

    They are named ``file/17`` after their titles, or by their place in the file from 0. Those that
    cannot be played are left out, which is logged with their lines.

    Args:
        source: ``"boxoban"`` for the published files of ``difficulty`` and ``split`` that are
            here, or the path of a file, taken whole.
        split: ``"train"``, ``"valid"`` or, but for medium levels, ``"test"``.
        difficulty: ``"unfiltered"``, ``"medium"`` or ``"hard"``.

    Raises:
        ConfigError: no such split or difficulty.
        DataError: there is no such file, or none of its levels can be read; the message names the
            line.
    """
    if source != "boxoban":
        path = Path(source).expanduser()
        if not path.is_file():
            raise DataError(
                f"No Sokoban levels at {source}. Allowed: 'generated', 'boxoban', or the path of a "
                "file of levels"
            )
        return _read_file(path, Path(path.name.removesuffix(".gz")).stem)
    check_choice("difficulty", difficulty, get_args(Difficulty))
    if difficulty == "medium":
        check_choice("split of medium levels", split, ("train", "valid"))
    by_file = difficulty != "hard"
    folder = f"{difficulty}/{split}" if by_file else difficulty
    levels = [
        level
        for name, path in published_files(folder).items()
        for level in _read_file(path, name.replace("/", "_"))
    ]
    if not levels:
        raise DataError(
            f"{folder}/000.txt is not here. Get it: pz-envs data get boxoban   or set PZ_DATA to "
            f"a folder that holds boxoban/{folder}/000.txt, for example a clone of boxoban-levels"
        )
    return tuple(level for level in levels if by_file or split_of(level) == split)


@functools.lru_cache(maxsize=16_384)
def split_of(level: Level) -> Split:
    """Return the split of a level that no file assigns: test 2 in 10, valid 1 in 10, else train.

    A level, its mirror images and its turned forms are in the same split.
    """
    return _split_at(derive_seed("sokoban-split", *_canonical(level.rows)))


def room_of(level: Level) -> tuple[str, ...]:
    """Return the walls and targets of a level, the same however it is turned, mirrored or moved."""
    cells = walkable(level)
    rows = sorted({cell // level.width for cell in cells})
    columns = sorted({cell % level.width for cell in cells})
    ground = _ground(level)
    return _canonical(["".join(ground[r * level.width + c] for c in columns) for r in rows])


def split_of_room(level: Level) -> Split:
    """Return the split of a level's room; no move leads from one split into another."""
    return _split_at(derive_seed("sokoban-room", _ROOM_SALT, *room_of(level)))


def _split_at(key: int) -> Split:
    share = key % 10
    return "test" if share < 2 else "valid" if share == 2 else "train"


def named_by_hash(level: Level) -> Level:
    """Return the level with a name that its symbols decide."""
    return replace(level, name=f"own-{derive_seed('sokoban-level', *level.rows) % 16**10:010x}")


def _canonical(rows: Sequence[str]) -> tuple[str, ...]:
    forms = []
    for _ in range(4):
        rows = tuple("".join(column) for column in zip(*reversed(rows), strict=True))
        forms += [rows, tuple(row[::-1] for row in rows)]
    return min(forms)


def _read_file(path: Path, name: str) -> tuple[Level, ...]:
    status = path.stat()
    return _read(path, name, status.st_size, status.st_mtime_ns)


@locked_cache(1024)
def _read(path: Path, name: str, size: int, mtime_ns: int) -> tuple[Level, ...]:
    """Read a file once a version; ``size`` and ``mtime_ns`` are part of the cache's key."""
    try:
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            data = file.read(_MAX_FILE_MB * 2**20 + 1)
        _check_size(len(data))
        blocks = _split_collection(decode_text(data).translate(_LATIN_1))
    except (OSError, EOFError, UnicodeError, zlib.error, _BadLevel) as error:
        raise DataError(f"{path} cannot be read as Sokoban levels: {error}") from error
    levels: dict[str, Level] = {}
    problems: list[str] = []
    for number, block in enumerate(blocks):
        title = block.title or str(number)
        if f"{name}/{title}" in levels:
            title = f"{title} ({number})"
        try:
            levels[f"{name}/{title}"] = _parse_rows(block.rows, f"{name}/{title}")
        except _BadLevel as error:
            problems.append(f"{path}:{block.lines[error.line]}: {error}")
    if not levels:
        raise DataError(_list_problems(problems) if problems else f"{path} holds no Sokoban levels")
    if problems:
        total = len(levels) + len(problems)
        _log.warning(
            "%d of %d levels are left out. %s", len(problems), total, _list_problems(problems)
        )
    return tuple(levels.values())


def _check_size(size: int) -> None:
    if size > _MAX_FILE_MB * 2**20:
        raise _BadLevel(f"it holds more than {_MAX_FILE_MB} MB; split it into several files")


def _list_problems(problems: Sequence[str]) -> str:
    more = len(problems) - _MOST_LISTED
    return "; ".join(problems[:_MOST_LISTED]) + (f"; and {more} more" if more > 0 else "")


def _parse_rows(rows: Sequence[str], name: str) -> Level:
    rows = textwrap.dedent("\n".join(rows)).split("\n")
    width, height = max(map(len, rows)), len(rows)
    if not (3 <= width <= _MAX_SIDE and 3 <= height <= _MAX_SIDE):
        raise _BadLevel(f"a level is 3 to {_MAX_SIDE} cells wide and high, not {width} x {height}")
    for line, row in enumerate(rows):
        for symbol in row:
            if symbol not in _SYMBOLS:
                raise _BadLevel(f"{symbol!a} is no symbol of a level; allowed are `# $.@*+`", line)
    cells = "".join(row.ljust(width) for row in rows)
    players = _where(cells, "@+")
    boxes, targets = _where(cells, "$*"), _where(cells, ".*+")
    if len(players) != 1:
        raise _BadLevel(f"a level has one player, not {len(players)}")
    if len(boxes) != len(targets) or not boxes:
        raise _BadLevel(
            f"a level has as many boxes as targets; here are {len(boxes)} and {len(targets)}"
        )
    if boxes == targets:
        raise _BadLevel("every box is on a target already")
    (player,) = players
    level = Level(name, width, height, _where(cells, "#"), targets, boxes, player)
    room = frozenset(walkable(level))
    finished = (boxes & targets) - room
    if finished:
        solid = level.walls | finished
        boxes, targets = boxes - finished, targets - finished
        level = replace(level, walls=solid, boxes=boxes, targets=targets)
    holes = [
        cell for cell in room if cell % width in (0, width - 1) or cell // width in (0, height - 1)
    ]
    if holes:
        raise _BadLevel("walls do not close it", min(holes) // width)
    outside = min((boxes | targets) - room, default=None)
    if outside is not None:
        raise _BadLevel("a box or target is where the player can never be", outside // width)
    return level


@functools.lru_cache(maxsize=256)
def _ground(level: Level) -> str:
    cells = range(level.width * level.height)
    marks = (
        _WALL if c in level.walls else _TARGET if c in level.targets else _FLOOR for c in cells
    )
    return "".join(marks)


def _where(cells: str, symbols: str) -> frozenset[int]:
    return frozenset(cell for cell, symbol in enumerate(cells) if symbol in symbols)


def walkable(level: Level) -> Mapping[int, tuple[int, ...]]:
    """Return the cells that the player could reach if there were no boxes.

    Each comes with the cells beside it that are no walls: up, down, left, right. Where walls do not
    close the room, nothing lies beside a cell at the edge.
    """
    width, walls = level.width, level.walls
    steps, inner_rows = (-width, width, -1, 1), range(width, width * (level.height - 1))
    room: dict[int, tuple[int, ...]] = {}
    pending = [level.player]
    while pending:
        cell = pending.pop()
        if cell not in room:
            inside = cell in inner_rows and 0 < cell % width < width - 1
            room[cell] = tuple(cell + step for step in steps if inside and cell + step not in walls)
            pending += room[cell]
    return room


@dataclass(slots=True)
class _Block:
    """Rows that belong together: the number of each one's line, from 1, and the level's title."""

    rows: list[str] = field(default_factory=list)
    lines: list[int] = field(default_factory=list)
    title: str = ""

    @property
    def closed(self) -> bool:
        """Whether it begins and ends with a row of walls, as a whole level does."""
        return len(self.rows) > 2 and all(set(self.rows[end]) <= {"#", " "} for end in (0, -1))


def _split_collection(text: str) -> list[_Block]:
    """Return the levels of a file in order, playable or not."""
    if text.lstrip().startswith("<?xml"):
        text = _XML_TITLE.sub(r"; \1", text.replace("><L", ">\n<L"))
        text = html.unescape(_XML_TAG.sub("", text))
    blocks: list[_Block] = []
    texts: list[list[str]] = [[]]  # what is said before the first level, after it, and so on
    last, size = "", 0
    touching = {"text row": 0, "row text": 0}
    for number, line in enumerate(_LINE.split(text), start=1):
        rows = _rows(line.expandtabs())
        size += sum(map(len, rows))
        _check_size(size)
        kind = "row" if rows else "text" if re.search(r"[^\W_]", line) else ""
        if kind == "row" and last != "row":
            blocks.append(_Block())
            texts.append([])
        if kind == "row":
            blocks[-1].rows += rows
            blocks[-1].lines += [number] * len(rows)
        elif kind == "text":
            texts[-1].append(line)
        if f"{last} {kind}" in touching:
            touching[f"{last} {kind}"] += 1
        last = kind
    blocks, texts = _join_parts(blocks, texts)
    above, below = touching.values()
    for block, title in zip(blocks, _titles(texts, below - above), strict=True):
        block.title = title
    return blocks


def _rows(line: str) -> list[str]:
    """Return the rows that a line holds, in the usual symbols; none when it is text."""
    for _ in range(_MAX_NESTING if "#" in line else 0):
        runs = _RUN.findall(line)
        if sum(int(count) * len(group or sign) for count, group, sign in runs) > _LONGEST:
            break
        longer = _RUN.sub(lambda run: int(run[1]) * (run[2] or run[3] or ""), line)
        if longer == line:
            break
        line = longer
    rows = [row.translate(_SAME).rstrip() for row in line.split("|") if row.strip()]
    body = "".join(rows).strip()
    framed = len(body) > 1 and body[0] == body[-1] == "#"  # a row all the same, with a wrong symbol
    return rows if "#" in body and (framed or _SYMBOLS.issuperset(body)) else []


def _join_parts(
    blocks: Sequence[_Block], texts: Sequence[list[str]]
) -> tuple[list[_Block], list[list[str]]]:
    """Put levels together that empty lines cut, and drop ornaments made of walls alone."""
    levels: list[_Block] = []
    between = [list(texts[0])]
    for block, after in zip(blocks, texts[1:], strict=True):
        if levels and not between[-1] and not levels[-1].closed and not block.closed:
            levels[-1].rows += block.rows
            levels[-1].lines += block.lines
            between[-1] = list(after)
        else:
            levels.append(block)
            between.append(list(after))
    kept: list[_Block] = []
    around = between[:1]
    for level, after in zip(levels, between[1:], strict=True):
        if set("".join(level.rows)) <= {"#", " "}:
            around[-1] += after
        else:
            kept.append(level)
            around.append(after)
    return kept, around


def _titles(texts: Sequence[Sequence[str]], below: int) -> Iterator[str]:
    """Yield each level's title: the nearest text above or below, whichever the file has.

    Args:
        texts: what is said before the first level, after it, and so on.
        below: how many more levels have text right below them than right above; where that is 0,
            titles stand below if there is a ``Title:`` after the last level, or only text there.
    """
    first, last = texts[0], texts[-1]
    if below == 0:
        below = bool(last) and (not first or any(map(_TITLE.match, last)))
    for lines in texts[1:] if below > 0 else texts[:-1]:
        lines = lines if below > 0 else lines[::-1]
        marked = next((match[1] for match in map(_TITLE.match, lines) if match), None)
        nearest = lines[0] if lines else ""
        yield (nearest.strip(" \t;:'\"") if marked is None else marked.strip())[:40]
