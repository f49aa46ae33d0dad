"""Joins the columns over which a row spreads its task: instruction, passage, question, options.

``note_left_out`` names any other column whose text the model may need.
"""

import json
import re
from collections.abc import Sequence

from pz_envs._records.answers import REPLY_COLUMNS
from pz_envs._records.columns import Columns, is_empty, normalize_name, read_text
from pz_envs._records.messages import Message, holds_messages
from pz_envs._records.record import excerpt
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
