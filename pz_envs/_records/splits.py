"""Divides the rows of a user's file into training rows and held-out rows.

A row's side follows from a hash of its question. So it does not depend on the file's name, format
or order, rows that are added move no others, and a repeated question is never on both sides. Only
where the hashes leave one side empty is one question moved there.
"""

import functools
import logging
import unicodedata
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from pz_envs._records.sources import Split, choose_parts
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.seeding import derive_seed

SPLITS = ("train", "test", "all")
"""What the argument ``split`` of an environment that plays a file may be."""

HELD_OUT_ONE_IN = 10
"""One question in this many is held out."""

MIN_QUESTIONS = 10
"""A file with fewer different questions is too small to split."""

SPLIT_RULE = {"split": "by-content-1"}
"""Joins the hash of a file that is split, so that results on the whole file keep other ids."""


_logger = logging.getLogger(__name__)


class Selection[Item](NamedTuple):
    """The rows of one split.

    total: how many rows there are in both splits; 0 where the source came with its own splits.
    """

    items: tuple[Item, ...]
    total: int

    @property
    def is_whole(self) -> bool:
        """Whether these are all rows, so that training and evaluation see the same ones."""
        return len(self.items) == self.total


def question_key(
    messages: Sequence[Mapping[str, Any]], for_split: Mapping[str, str] | None = None
) -> int:
    """Return a hash of what the user says in a chat. Letter case and spacing do not count.

    ``for_split`` has the text that is hashed in place of a question with options.
    """
    said = (message["content"] for message in messages if message["role"] == "user")
    text = "".join((for_split or {}).get(content, content) for content in said)
    return derive_seed("held-out", "".join(unicodedata.normalize("NFKC", text).casefold().split()))


def select_split[Item](
    items: Sequence[Item],
    keys: Sequence[int],
    split: Split,
    one_in: int = HELD_OUT_ONE_IN,
    parts: Sequence[str] = (),
) -> Selection[Item]:
    """Return the items of ``split``, given a hash of each. Too few items are all in both splits.

    ``parts`` has the ``Record.part`` of each item. Where these name splits, they decide.

    Raises:
        DataError: training rows are wanted, and ``parts`` names none.
    """
    names, is_published = choose_parts("the column `split`", list(dict.fromkeys(parts)), split)
    if len(names) < len(set(parts)):
        kept = [index for index, part in enumerate(parts) if part in names]
        items, keys = [items[index] for index in kept], [keys[index] for index in kept]
    if is_published:
        return Selection(tuple(items), 0)
    distinct = set(keys)
    if split == "all" or len(distinct) < MIN_QUESTIONS:
        return Selection(tuple(items), len(items))
    held_out = {key for key in distinct if key % one_in == 0} or {min(distinct)}
    if held_out == distinct:
        held_out.remove(max(distinct))
    pairs = zip(items, keys, strict=True)
    chosen = tuple(item for item, key in pairs if (key in held_out) == (split == "test"))
    return Selection(chosen, len(items))


def check_split(split: object) -> None:
    """Raise ConfigError unless ``split`` is None or the name of a split."""
    if split not in (None, *SPLITS):
        near = did_you_mean(str(split), SPLITS)
        raise ConfigError(f"No split {split!r}.{near} Allowed: train, test, and for a file all")


def describe_too_small(name: str) -> str:
    """Return the sentence for a file that is too small to split."""
    return (
        f"{name} has fewer than {MIN_QUESTIONS} different questions, too few to hold any out. For "
        "a model that was trained on this file, the score is on training data"
    )


@functools.lru_cache(maxsize=64)
def warn_once(text: str) -> None:
    """Log a warning once in a process, however many environments read the same file."""
    _logger.warning("%s", text)
