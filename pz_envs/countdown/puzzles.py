"""Countdown puzzles: drawn by a seed or read from a file, and the solver.

A puzzle is drawn by joining its numbers with random operations and taking the result as the
target, so a solution exists. Train and test are disjoint for every setting of the knobs: which
side a puzzle is on depends on its sorted numbers and its target alone.

A file may be any container that ``pz_envs._records`` reads. A row has its numbers in ``nums`` or
``numbers`` and its target in ``target``, or both in ``reward_model.ground_truth``, where trainers
keep them. A user's file is split by the same rule as generated puzzles.

The solver tries everything. Values are integer pairs (numerator, denominator), an order of
magnitude quicker than ``fractions.Fraction``. The order of the search is fixed and puts ``+`` and
``-`` first, so the same puzzle always has the same solution, and a plain one where there is one.
"""

import io
import itertools
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import add, floordiv, mul, sub
from typing import Any, Literal, NamedTuple, cast

import numpy as np

from pz_envs._caching import locked_cache
from pz_envs._records import sources
from pz_envs._records.columns import Columns
from pz_envs._records.messages import parse_nested
from pz_envs._records.record import Record, RowError, excerpt
from pz_envs._records.splits import Selection, select_split
from pz_envs._records.tables import scan_parquet
from pz_envs.countdown.chance import blind_chance
from pz_envs.countdown.files import FILES
from pz_envs.datasets import find_file
from pz_envs.errors import ConfigError, DataError
from pz_envs.seeding import derive_seed

Split = Literal["train", "test"]


_TEST_SHARE = 5  # one puzzle in five is a test puzzle
_ATTEMPTS = 20_000
# By the count of numbers. Below these hardly any puzzle is left; six take too long to count.
_LEAST_CHANCE = {2: 0.125, 3: 0.011, 4: 0.001, 5: 0.0005, 6: 1.0}
_COLUMNS = ("nums", "numbers", "target")
_WHOLE = re.compile(r"([-+]?[0-9]{1,30})(?:\.0*)?")
_WHOLE_OPERATIONS = {"+": add, "-": sub, "*": mul, "/": floordiv}
_PRECEDENCE = {"+": 1, "-": 1, "*": 2, "/": 2, "": 3}


@dataclass(frozen=True, slots=True)
class Puzzle:
    """Numbers in the order shown, and the target to make of them."""

    numbers: tuple[int, ...]
    target: int

    @property
    def id(self) -> str:
        """Name of the puzzle as shown, e.g. ``countdown/19-35-44=98``."""
        return f"countdown/{'-'.join(map(str, self.numbers))}={self.target}"


@dataclass(frozen=True, slots=True)
class Knobs:
    """What makes generated puzzles hard; the defaults have the ranges of Countdown-Tasks-3to4.

    numbers: how many numbers a puzzle may have, each count as likely as the next; 2 to 6.
    max_number: numbers are uniform in [1, max_number].
    min_target, max_target: the range of targets.
    operators: what the hidden solution is built from; an answer may use all four.
    max_chance: the highest ``blind_chance`` that a puzzle may have.
    """

    numbers: tuple[int, ...] = (3, 4)
    max_number: int = 99
    min_target: int = 10
    max_target: int = 100
    operators: str = "+-*/"
    max_chance: float = 1.0

    def __post_init__(self) -> None:
        if not self.numbers or not all(2 <= count <= 6 for count in self.numbers):
            raise ConfigError(f"numbers={self.numbers}: each count must be 2 to 6, e.g. (3, 4)")
        if not 1 <= self.max_number <= 10_000:
            raise ConfigError(f"max_number={self.max_number}: allowed are 1 to 10000")
        if not 0 <= self.min_target <= self.max_target <= 1_000_000:
            raise ConfigError(
                f"min_target={self.min_target}, max_target={self.max_target}: "
                "needed is 0 <= min_target <= max_target <= 1000000"
            )
        if not self.operators or set(self.operators) - set("+-*/"):
            raise ConfigError(f"operators={self.operators!r}: allowed are some of '+-*/'")
        if not _LEAST_CHANCE[max(self.numbers)] <= self.max_chance <= 1:
            raise ConfigError(
                f"max_chance={self.max_chance}: with up to {max(self.numbers)} numbers, allowed "
                f"are {_LEAST_CHANCE[max(self.numbers)]:g} to 1. Lower chances need 4 or 5 numbers"
            )


def split_of(puzzle: Puzzle) -> Split:
    """Return the side that a puzzle is on; the order of its numbers does not matter."""
    return "test" if _split_key(puzzle) % _TEST_SHARE == 0 else "train"


def _split_key(puzzle: Puzzle) -> int:
    return derive_seed("countdown-split", *sorted(puzzle.numbers), puzzle.target)


def generate(rng: np.random.Generator, split: Split, knobs: Knobs) -> Puzzle:
    """Draw a puzzle of ``split``.

    Raises:
        ConfigError: the knobs leave (next to) no puzzle.
    """
    for _ in range(_ATTEMPTS):
        count = knobs.numbers[int(rng.integers(len(knobs.numbers)))]
        numbers = tuple(int(n) for n in rng.integers(1, knobs.max_number + 1, count))
        target = _join_all(numbers, rng.random(3 * count), knobs.operators)
        if target is None or not knobs.min_target <= target <= knobs.max_target:
            continue
        puzzle = Puzzle(numbers, target)
        if split_of(puzzle) != split:
            continue
        if knobs.max_chance == 1 or blind_chance(numbers, target) <= knobs.max_chance:
            return puzzle
    raise ConfigError(f"no {split} puzzle in {_ATTEMPTS} draws with {knobs}; widen the ranges")


def _join_all(numbers: tuple[int, ...], draws: np.ndarray, operators: str) -> int | None:
    """Return the whole number that random operations make of all numbers, or None."""
    pool = list(numbers)
    choices = iter(draws.tolist())
    while len(pool) > 1:
        left = pool.pop(int(next(choices) * len(pool)))
        right = pool.pop(int(next(choices) * len(pool)))
        symbol = operators[int(next(choices) * len(operators))]
        if symbol == "/" and (right == 0 or left % right):
            return None
        pool.append(_WHOLE_OPERATIONS[symbol](left, right))
    return pool[0]


def load_tasks(source: str, split: Split) -> tuple[Puzzle, ...]:
    """Return every puzzle of a file.

    Args:
        source: ``"tasks"`` for the published rows of ``split``, or a user's file, taken whole.
        split: which published file.

    Raises:
        DataError: there is no such file, or a row in it is no puzzle.
    """
    if source != "tasks":
        return select_puzzles(source, "all").items
    path = find_file("countdown", FILES[split])
    if path is None:
        raise DataError(
            f"{FILES[split]} is not here. Get it: pz-envs data get countdown   or set PZ_DATA "
            f"to a folder that holds countdown/{FILES[split]}"
        )
    return _load(cast(sources.Source, sources.find_source(str(path))))[0]


def select_puzzles(name: str, split: sources.Split) -> Selection[Puzzle]:
    """Return the puzzles of one split of a user's file.

    Raises:
        DataError: there is no such file, or a row in it is no puzzle.
    """
    source = sources.find_source(name, split)
    if source is None:
        raise DataError(
            f"No Countdown file at {name}.{sources.suggest_file(name)} Allowed: 'generated', "
            f"'tasks', or {sources.CONTAINERS}, with `nums` and `target` in each row"
        )
    return _select(source, split)


@locked_cache(8)
def _select(source: sources.Source, split: sources.Split) -> Selection[Puzzle]:
    puzzles, parts = _load(source)
    if source.is_published_split:
        return Selection(puzzles, 0)
    return select_split(puzzles, list(map(_split_key, puzzles)), split, _TEST_SHARE, parts)


def jsonl_from_parquet(content: bytes, rows: int) -> bytes:
    """Rewrite the first ``rows`` rows of a Countdown Parquet file as JSON lines.

    Raises:
        ConfigError: pyarrow is not installed.
        DataError: a row is no puzzle.
    """
    lines = []
    for index, record in enumerate(itertools.islice(scan_parquet(io.BytesIO(content)), rows)):
        puzzle = _read_record(record._replace(file="the Parquet file"))
        row = {"nums": list(puzzle.numbers), "target": puzzle.target, "row": index}
        lines.append(json.dumps(row) + "\n")
    return "".join(lines).encode()


@locked_cache(8)
def _load(source: sources.Source) -> tuple[tuple[Puzzle, ...], tuple[str, ...]]:
    """Return the puzzles of a source, and the ``Record.part`` of each."""
    rows = [(_read_record(record), record.part) for record in source.scan(_COLUMNS)]
    if not rows:
        raise DataError(f"{source.name} holds no puzzles")
    puzzles, parts = zip(*rows, strict=True)
    return puzzles, parts


def _read_record(record: Record) -> Puzzle:
    try:
        if record.problem is not None:
            raise RowError(record.problem)
        return _read_puzzle(record.row)
    except RowError as error:
        raise DataError(f"{record.place}: {error}") from None


def _read_puzzle(row: Mapping[str, Any]) -> Puzzle:
    columns = Columns(row)
    if "target" not in columns:
        truth = parse_nested(columns.get("reward_model.ground_truth"), "ground_truth")
        columns = Columns(truth) if isinstance(truth, dict) else columns
    numbers, target = columns.first(("nums", "numbers"))[1], columns.first(("target",))[1]
    if numbers is None or target is None:
        raise RowError(f"`nums` and `target` must both be filled. {columns.present()}")
    items = numbers
    if isinstance(numbers, str):  # a table's cell: "[19, 35, 44]" or "19 35 44"
        items = numbers.strip("[]() ").replace(",", " ").replace(";", " ").split()
    if not isinstance(items, list) or (items is not numbers and len(items) < 2):
        raise RowError(f"`nums` must be a list such as [19, 35, 44]; got {excerpt(numbers)}")
    puzzle = Puzzle(tuple(map(_read_whole, items)), _read_whole(target))
    if min(puzzle.numbers) < 0:
        raise RowError(f"numbers must be whole and not negative; got {excerpt(numbers)}")
    return puzzle


def _read_whole(value: Any) -> int:
    match = _WHOLE.fullmatch(str(value).strip())
    if match is None:
        raise RowError(f"numbers and target must be whole numbers; got {excerpt(value)}")
    return int(match[1])


class _Term(NamedTuple):
    """A value with the text that makes it and that text's outermost operator."""

    top: int
    bottom: int
    text: str
    operator: str


def solve(numbers: Sequence[int], target: int) -> str | None:
    """Return an expression over all ``numbers``, each used once, equal to ``target``, or None.

    Exhaustive: None means that there is none. Up to four numbers take milliseconds.
    """
    ordered = sorted(numbers, reverse=True)
    solution = _search(tuple(_Term(n, 1, str(n), "") for n in ordered), target, set())
    return None if solution is None else solution.text


def _search(
    terms: tuple[_Term, ...], target: int, seen: set[tuple[tuple[int, int], ...]]
) -> _Term | None:
    if len(terms) == 1:
        return terms[0] if terms[0].top == target * terms[0].bottom else None
    key = tuple(sorted((term.top, term.bottom) for term in terms))
    if key in seen:
        return None
    seen.add(key)
    for i, left in enumerate(terms):
        for j in range(i + 1, len(terms)):
            rest = terms[:i] + terms[i + 1 : j] + terms[j + 1 :]
            for joined in _joins(left, terms[j]):
                solution = _search((joined, *rest), target, seen)
                if solution is not None:
                    return solution
    return None


def _joins(a: _Term, b: _Term) -> Iterator[_Term]:
    """Yield the up to six results of one operation on two values."""
    cross_a, cross_b = a.top * b.bottom, b.top * a.bottom
    bottom = a.bottom * b.bottom
    yield _join(a, "+", b, cross_a + cross_b, bottom)
    yield _join(a, "-", b, cross_a - cross_b, bottom)
    yield _join(b, "-", a, cross_b - cross_a, bottom)
    yield _join(a, "*", b, a.top * b.top, bottom)
    if cross_b:
        yield _join(a, "/", b, cross_a, cross_b)
    if cross_a:
        yield _join(b, "/", a, cross_b, cross_a)


def _join(left: _Term, operator: str, right: _Term, top: int, bottom: int) -> _Term:
    if bottom < 0:
        top, bottom = -top, -bottom
    level = _PRECEDENCE[operator]
    left_text = f"({left.text})" if _PRECEDENCE[left.operator] < level else left.text
    tight = _PRECEDENCE[right.operator] < level or (
        _PRECEDENCE[right.operator] == level and operator in "-/"
    )
    right_text = f"({right.text})" if tight else right.text
    return _Term(top, bottom, f"{left_text}{operator}{right_text}", operator)
