"""Joins the columns over which a row spreads its task: instruction, passage, question, options.

``note_left_out`` names any other column whose text the model may need. ``UnreadParts`` finds
a column that it must need, since the answers depend on it.
"""

import functools
import json
import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from pz_envs._records.answers import REPLY_COLUMNS
from pz_envs._records.columns import Columns, is_empty, list_names, normalize_name, read_text
from pz_envs._records.messages import Message, holds_messages
from pz_envs._records.record import excerpt
from pz_envs.errors import DataError
from pz_envs.mathqa._answers import final_answer
from pz_envs.mathqa.options import OPTION_COLUMNS, Options, read_options, write_options

PASSAGE_COLUMNS = (
    *("context", "contexts", "passage", "passages", "paragraph", "body", "story", "article"),
    *("document", "documents", "background", "premise", "table", "schema", "sql_context"),
)
"""Columns that are shown before the question, in order."""

_NEVER_SHOWN = re.compile(
    r"answer|solution|rationale|explanation|reasoning|thought|rejected|chosen|source|url|"
    r"categor|subject|topic|revis|valid|writer|(?:^|_)(?:id|type|cot|info|meta|metadata)$|"
    r"^other$|_n?ev_\d$"  # AGIEval's sources and solutions; the comments of GPQA's validators
)
_NO_PART = re.compile(
    r"answer|solution|rationale|explanation|reasoning|thought|rejected|chosen|^unnamed|^split$|"
    r"(?:^|_)(?:u{0,2}id|qid|idx|index|cot)$"
)
"""Columns that go with a row's answer or number it, so they differ wherever the answers do."""
_MANY_ROWS = 0.25
"""A column such as `topic` or `source` counts only if it decides this share of the rows."""
_LONG_TEXT = re.compile(r"(?:\S+\s+){3}\S|[\u0e00-\u0e7f\u3040-\u9fff]{8}")


def join_task(columns: Columns, name: str, question: str, output: str | None) -> str:
    """Return the question of the column ``name`` with the other parts of its task.

    A part that the question already holds is not repeated. ``output`` is the column with the gold
    answer, if the settings name one.

    Raises:
        RowError: the options cannot be read.
    """
    if not columns.joins:
        extra, value = columns.first(("input", "context") if name == "instruction" else ())
        return f"{question}\n\n{read_text(value, extra)}" if extra else question
    if name == "instruction":  # Alpaca's and Dolly's order
        before, after = [], ["input", *PASSAGE_COLUMNS]
    else:
        before, after = ["instruction", *PASSAGE_COLUMNS], ["input"]
    parts = [
        text
        for part in (*before, name, *(part for part in after if part != name))
        if (text := question if part == name else _read_new_part(columns, part, question))
    ]
    options = read_options(columns, output)
    is_repeated = isinstance(options, str) and options in question
    return _join(columns, parts if is_repeated else [*parts, options], question)


def join_named(columns: Columns, names: Sequence[str], output: str | None) -> str:
    """Return the columns that the settings name, as one text; raises as ``join_task`` does."""
    parts = [
        read_options(columns, output, [name])
        if name in OPTION_COLUMNS and columns.joins
        else _read_new_part(columns, name, "")
        for name in names
    ]
    return _join(columns, parts, "")


def _join(columns: Columns, parts: Sequence[Options | str | None], question: str) -> str:
    """Return the parts as one text, without options that ``question`` lists already."""
    shown, hashed = [], []
    for part in parts:
        if isinstance(part, Options):
            shown.append(write_options(part.by_letter, question))
            hashed.append(write_options(part.for_split, question))
        elif part:
            shown.append(part)
            hashed.append(part)
    text = "\n\n".join(filter(None, shown))
    columns.for_split[text] = "".join(hashed)
    return text


def _read_new_part(columns: Columns, name: str, question: str) -> str:
    """Return a column as text; empty if it is empty or ``question`` holds it already."""
    value = columns.first((name,))[1]
    if value is None:
        return ""
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        text = "\n".join(value)
    elif isinstance(value, list | dict):
        text = json.dumps(value, ensure_ascii=False, default=str)
    else:
        text = read_text(value, name)
    is_repeated = text.strip() == question.strip() or (_LONG_TEXT.search(text) and text in question)
    return "" if is_repeated else text


def note_left_out(columns: Columns, name: str, messages: Sequence[Message]) -> None:
    """Add a note for each unused column with a longer text that is not in ``messages``.

    ``name`` is the column with the question.
    """
    if len(columns.used) == len(columns.row):
        return
    shown = "\n".join(message["content"] for message in messages)
    for key, value in columns.row.items():
        plain_name = normalize_name(key)
        if key in columns.used or is_empty(value) or holds_messages(value):
            continue
        is_task = plain_name in (*PASSAGE_COLUMNS, *OPTION_COLUMNS)
        if not is_task and (plain_name in REPLY_COLUMNS or _NEVER_SHOWN.search(plain_name)):
            continue
        items = value.values() if isinstance(value, dict) else value
        texts = list(items) if isinstance(value, list | dict) else [value]
        hidden = [text for text in texts[:8] if isinstance(text, str) and text.strip() not in shown]
        if hidden and (is_task or _LONG_TEXT.search(" ".join(hidden)[:200])):
            columns.notes.append(
                f"with text in the column {excerpt(key)}, which the model is not shown "
                f"(input={plain_name}+{name} shows it)"
            )


class UnreadParts:
    """Finds an unread column of a file in which equal questions with different answers differ."""

    def __init__(self) -> None:
        self._first: dict[int, tuple[str, Sequence[str], dict[str, Any]]] = {}
        self._counts: Counter[str] = Counter()
        self._places: dict[str, str] = {}
        self._rows = 0

    def add(self, place: str, columns: Columns, question: str, answers: Sequence[str]) -> None:
        """Compare a row that was read with the first one that had its ``question``."""
        self._rows += 1
        names = [
            name for name in _list_possible_parts(tuple(columns.row)) if name not in columns.used
        ]
        if not (names and answers):
            return
        unread = {name: columns.row[name] for name in names if not is_empty(columns.row[name])}
        first_place, golds, first = self._first.setdefault(hash(question), (place, answers, unread))
        if golds == answers or {*map(final_answer, golds)} & {*map(final_answer, answers)}:
            return
        for name in first | unread:
            if first.get(name) != unread.get(name):
                self._counts[name] += 1
                self._places.setdefault(name, f"{first_place} and {place}")

    def check(self, advice: str) -> None:
        """Raise DataError if the file has such a column; ``advice`` has ``{}`` for their names."""
        names = [
            name
            for name, count in self._counts.items()
            if count >= _MANY_ROWS * self._rows or not _NEVER_SHOWN.search(normalize_name(name))
        ]
        if names:
            raise DataError(
                f"{self._places[names[0]]} have the same question and different answers. They "
                f"differ in {list_names(names)}, which the model would not be shown. "
                + advice.replace("{}", "+".join(map(normalize_name, names)))
            )


@functools.lru_cache(maxsize=256)
def _list_possible_parts(names: tuple[str, ...]) -> list[str]:
    plain = {name: normalize_name(name) for name in names}
    return [n for n in names if plain[n] not in REPLY_COLUMNS and not _NO_PART.search(plain[n])]
