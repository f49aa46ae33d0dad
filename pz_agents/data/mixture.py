"""The rows of several data sets in the order of a run, mixed by weight.

Draw ``n`` of a run is the same row wherever and whenever it is asked for. The file is the one that
is furthest behind its share. Within a file every row comes once an epoch, in an order that depends
on the seed, the epoch and the file's number in the list. A resumed run therefore goes on at the
exact next row without anything being saved.
"""

import threading
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Literal, Protocol

import numpy as np
from numpy.typing import NDArray

from pz_agents.algorithms import imitates
from pz_agents.data import layouts
from pz_agents.data.settings import DataSource
from pz_agents.data.table import Entry, Purpose, select_rows
from pz_envs._caching import locked_cache
from pz_envs._records.record import RowError
from pz_envs._records.sources import find_source
from pz_envs.errors import ConfigError, DataError
from pz_envs.seeding import generator

ORDERED = 2**31
"""A task's seed is its draw plus this. A smaller seed, such as a refill's, takes any row."""

Split = Literal["train", "eval"]


class DataRun(Protocol):
    """The settings of a training run that decide how its data sets are read."""

    @property
    def datasets(self) -> tuple[DataSource, ...]: ...  # noqa: D102
    @property
    def algorithm(self) -> str: ...  # noqa: D102
    @property
    def seed(self) -> int: ...  # noqa: D102
    @property
    def reward_function(self) -> str: ...  # noqa: D102
    @property
    def reward_model(self) -> str: ...  # noqa: D102


class Mixture:
    """The rows of several data sets and their order.

    Args:
        sources: the data sets.
        seed: decides the order within each.
        once: no row is repeated before all have been drawn, whatever the weights.
        purpose: what the rows must hold.
        split: which rows to take of data sets that are divided.

    Attributes:
        parts: each data set with its table and the rows that are drawn from.

    Raises:
        DataError: a file cannot be read, has a bad row, or lacks a column.
    """

    def __init__(
        self,
        sources: Sequence[DataSource],
        seed: int,
        once: bool = False,
        purpose: Purpose = "any",
        split: Literal["train", "test", "all"] = "train",
    ) -> None:
        self.parts = [(source, *select_rows(source, split, purpose)) for source in sources]
        self._sources = sources
        self._rows = [selection.items for _, _, selection in self.parts]
        self._seed = seed
        self._once = once
        weights = np.array([source.weight for source in sources])
        self._shares = weights / weights.sum()
        self._counts = np.zeros(len(sources), np.int64)
        self._draws: list[tuple[int, int]] = []  # the file, and how often it was drawn before
        self._orders: dict[tuple[int, int], NDArray[np.int64]] = {}
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return sum(len(rows) for rows in self._rows)

    def place(self, draw: int) -> tuple[int, int]:
        """Return the number of the file and of the row in it of draw ``draw``, from 0."""
        with self._lock:
            while len(self._draws) <= draw:
                self._draw()
            source, count = self._draws[draw]
            size = len(self._rows[source])
            epoch, position = divmod(count, size)
            if (source, epoch) not in self._orders:
                stream = generator(self._seed, "mixture", "order", source, epoch)
                self._orders[source, epoch] = stream.permutation(size)
            return source, int(self._orders[source, epoch][position])

    def find(self, seed: int) -> tuple[int, int]:
        """Return the number of the file and of the row in it that a task's seed stands for."""
        if seed >= ORDERED:
            return self.place(seed - ORDERED)
        rng = generator(self._seed, "mixture", seed)
        source = int(rng.choice(len(self._rows), p=self._shares))
        return source, int(rng.integers(len(self._rows[source])))

    def row(self, seed: int) -> dict[str, Any]:
        """Return the row of a task with all its columns."""
        source, number = self.find(seed)
        return self._rows[source][number].unpack()

    def question(self, seed: int) -> tuple[layouts.Question, str]:
        """Return a task's row as a question, and its name.

        Raises:
            DataError: the row is a whole chat.
        """
        source, number = self.find(seed)
        entry = self._rows[source][number]
        return read_question(entry, self._sources[source]), entry.name

    def chats(self, seed: int) -> Iterator[tuple[layouts.Chat, str]]:
        """Yield a task's row as a chat with its name, and then the rows that may take its place.

        These are all other rows, for a model that cannot learn the first. Their order depends on
        the seed alone, so every process takes the same substitute.
        """
        source, number = self.find(seed)
        entry = self._rows[source][number]
        yield read_chat(entry, self._sources[source]), entry.name
        rng = generator(self._seed, "mixture", "substitute", seed)
        for other in (*range(source, len(self._rows)), *range(source)):
            for index in rng.permutation(len(self._rows[other])):
                entry = self._rows[other][index]
                yield read_chat(entry, self._sources[other]), entry.name

    def _draw(self) -> None:
        """Decide which file the next draw comes from."""
        draw = len(self._draws)
        behind = self._shares * (draw + 1) - self._counts
        if self._once:
            sizes = np.array([len(rows) for rows in self._rows])
            behind[self._counts >= sizes * (draw // sizes.sum() + 1)] = -np.inf
        source = int(np.argmax(behind))
        self._draws.append((source, int(self._counts[source])))
        self._counts[source] += 1


def read_question(entry: Entry, source: DataSource) -> layouts.Question:
    """Return a stored row as a question; raises DataError if it is none."""
    try:
        question = layouts.read_question(entry.columns(), source, needs_answer=False)
    except RowError as error:
        raise DataError(f"{entry.name}: {error}") from None
    if not entry.is_number:
        return question
    numbers = (str(int(answer)) for answer in question.answers)
    return replace(question, answers=(*question.answers, *numbers))


def read_chat(entry: Entry, source: DataSource) -> layouts.Chat:
    """Return a stored row as a chat to imitate; raises DataError if it is none."""
    try:
        return layouts.read_chat(entry.columns(), source)
    except RowError as error:
        raise DataError(f"{entry.name}: {error}") from None


def load_mixture(
    sources: tuple[DataSource, ...], split: Split, seed: int, purpose: Purpose = "any"
) -> Mixture:
    """Return the mixture of a split's rows. Files are read again only when they have changed.

    Raises:
        ConfigError: no data set has rows for the split.
        DataError: a file cannot be read.
    """
    chosen = [source for source in sources if source.split in (split, "both")]
    if not chosen:
        raise ConfigError(
            f"no data set has `split: {split}`; name one under `datasets`, or give one "
            "`split: both` to hold out a tenth of it"
            + (", or set eval_episodes to 0" if split == "eval" else "")
        )
    files = tuple(find_source(source.path) for source in chosen)
    return _make_mixture(tuple(chosen), split, seed, purpose, files)


@locked_cache(8)
def _make_mixture(
    chosen: tuple[DataSource, ...], split: Split, seed: int, purpose: Purpose, files: object
) -> Mixture:
    """Return a mixture; ``files`` only makes the cache notice that a file has changed."""
    return Mixture(chosen, seed, split == "eval", purpose, "test" if split == "eval" else "train")


def find_purpose(settings: DataRun) -> Purpose:
    """Return what the rows of a run must hold."""
    if imitates(settings.algorithm):
        return "imitate"
    may_grade_itself = getattr(settings, "agent", "zeroshot") != "zeroshot"
    is_paid = settings.reward_function or settings.reward_model or may_grade_itself
    return "ask" if is_paid else "grade"


def run_mixture(settings: DataRun, split: Split) -> Mixture:
    """Return the rows that a run trains or evaluates on; raises as ``load_mixture`` does."""
    seed = settings.seed if split == "train" else 0
    return load_mixture(settings.datasets, split, seed, find_purpose(settings))
