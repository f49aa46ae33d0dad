"""Finds the gold answers of a row, of which any one pays.

An answer is returned as it was written; the grader finds the final answer in a worked solution. It
may stand in a record (``{"target": [...]}``, ``{"value": ..., "aliases": [...]}``). A list of texts
gives alternatives. A list of numbers, single signs or LaTeX gives the parts of one answer.
"""

import contextlib
import re
from collections.abc import Collection
from typing import Any

from pz_envs._records.columns import Columns, empty_column, is_empty, read_text
from pz_envs._records.messages import Message, holds_messages, parse_nested, read_messages
from pz_envs._records.record import RowError, excerpt
from pz_envs._records.tables import DoubtfulCell

ANSWER_COLUMNS = (
    *("answer", "final_answer", "expected_answer", "ground_truth", "reward_model.ground_truth"),
    *("extra_info.answer", "correct_answer", "gold_answer", "answers.text", "answers"),
    *("golden_answers", "gold_answers", "answerkey", "answer_key", "correct_option"),
)
"""Where a row may have its gold answer, in order. A dot leads into a nested record."""

REPLY_COLUMNS = ("completion", "output", "response", "solution", "target", "targets")
"""Where a row may have a whole reply, in order."""

MAX_UNMARKED_ANSWER = 50
"""Prose without a marked final answer counts as a gold answer up to this many characters."""

_RECORD_FIELDS = ("target", "value", "text", "answer", "ground_truth", "answers", "spans")
_ALIAS_FIELDS = ("aliases", "normalized_aliases", "alternatives")
_RECORD_TEXT = re.compile(rf"""\{{.*["'](?:{"|".join(_ALIAS_FIELDS)}|target)["']\s*:""", re.DOTALL)
_MARKED = re.compile(r"\\boxed\s*\{|<answer>|####")
_PROSE = re.compile(r"[.!?:](?:\s|$)|[。！？=]")
_WORD = re.compile(r"[^\W\d_]{2}")


def find_answer(columns: Columns, reply: Message | None = None) -> tuple[str, list[str]]:
    """Return where a row has its gold answers, and the answers.

    Without an answer column, the answer is taken from a column with a whole reply, or from
    ``reply``, the last message of the row's chat. The result is ("", []) if the row has neither.

    Raises:
        RowError: the answer is empty or ambiguous, or a long reply marks no final answer.
    """
    name, value = columns.first(ANSWER_COLUMNS)
    if value is not None:
        is_texts = isinstance(value, list) and all(isinstance(item, str) for item in value)
        if is_texts and not name.endswith("s") and is_ambiguous_list(value):
            columns.notes.append(
                "with a list that may be alternatives or one sequence (words are read as "
                "alternatives; call the column `answers` for that, or write a sequence as one text)"
            )
        return name, read_answers(value, name)
    if reply is not None and "ground_truth" in reply:
        return "ground_truth", read_answers(reply["ground_truth"], "ground_truth")
    name, value = columns.first(REPLY_COLUMNS)
    if value is None and reply is not None and "loss" not in reply:
        name, value = "content", reply["content"]
    if value is None:
        names = (*ANSWER_COLUMNS, *REPLY_COLUMNS)
        if name := next((name for name in names if name.partition(".")[0] in columns), ""):
            raise empty_column(name)
        return "", []
    texts = read_answers(value, name)
    if not name.startswith("target") and any(map(_is_long_reply, texts)):
        raise RowError(
            f"`{name}` holds a long reply without a final answer in \\boxed{{}}, in <answer> or "
            f"after ####. Add a column `answer`, or ask for all of it with output={name}"
        )
    return name, texts


def _is_long_reply(text: str) -> bool:
    """Return whether a text is prose or working, rather than a long sequence or a grid."""
    if _MARKED.search(text):
        return False
    if "\n" in text:
        return bool(_PROSE.search(text) or _WORD.search(text))
    return len(text) > MAX_UNMARKED_ANSWER and bool(_PROSE.search(text))


def read_answers(value: Any, column: str) -> list[str]:
    """Return the answers in a column's value, of which any one pays.

    Raises:
        RowError: there is no answer, or it is ambiguous.
    """
    if isinstance(value, DoubtfulCell):
        raise RowError(f"the answer {excerpt(value)} is ambiguous: {value.doubt}")
    is_plural = column.lower().partition(".")[0].endswith(("answers", "aliases", "targets"))
    if isinstance(value, str) and (_RECORD_TEXT.match(value) or (is_plural and value[:1] in "[{")):
        with contextlib.suppress(RowError):  # a table holds a list or a record as text
            value = parse_nested(value, column)
    if isinstance(value, dict):
        return _read_record(value, column)
    if holds_messages(value):
        if isinstance(value, list) and all(map(_is_span, value)):
            return [text for record in value for text in _read_record(record, column)]
        value = read_messages(value, column)[-1]["content"]
    items = [item for item in value if not is_empty(item)] if isinstance(value, list) else []
    if items and all(isinstance(item, list) for item in items) and not is_plural:
        return ["\n".join(" ".join(read_text(cell, column) for cell in row) for row in items)]
    texts = [read_text(item, column).strip() for item in items or [value]]
    if len(texts) > 1 and not is_plural and _are_parts(items, texts, column):
        return [", ".join(texts)]
    return list(dict.fromkeys(texts))


def _is_span(item: Any) -> bool:
    """Return whether an item of a list is an answer as SQuAD has it, and no message."""
    return isinstance(item, dict) and "text" in item and not item.keys() & {"role", "from"}


def _read_record(record: dict[str, Any], column: str) -> list[str]:
    fields = Columns(record)
    values = [fields.first(_RECORD_FIELDS)[1], *map(fields.get, _ALIAS_FIELDS)]
    items = [item for value in values for item in (value if isinstance(value, list) else [value])]
    texts = [read_text(item, column).strip() for item in items if not is_empty(item)]
    if "numbers" in fields or "nums" in fields:
        raise RowError(f"`{column}` holds a puzzle, not its answer. Use pz/Countdown-v0")
    if not texts:
        raise RowError(
            f"`{column}` holds a record without an answer under {', '.join(_RECORD_FIELDS)}. "
            f"{fields.present()}. Name the field with output={column}.NAME"
        )
    return list(dict.fromkeys(texts))


def _are_parts(items: list[Any], texts: list[str], column: str) -> bool:
    """Return whether a list is one answer in parts; if it may be either, words are not."""
    if column == "final_answer" or not any(isinstance(item, str) for item in items):
        return True
    if all(len(text) == 1 and text.isascii() for text in texts):
        return True
    if all("\\" in text or "$" in text[-1] for text in texts):
        return True
    return is_ambiguous_list(texts) and not any(_is_words(text) for text in texts)


def is_ambiguous_list(texts: list[str]) -> bool:
    """Return whether a list of answers may be alternatives as well as one sequence."""
    repeats = 1 < len(set(texts)) < len(texts)
    return repeats or (len(texts) > 2 and all(re.fullmatch(r"-?[0-9.]+", text) for text in texts))


def _is_words(text: str) -> bool:
    return sum(map(str.isalpha, text)) > 2 and "\\" not in text


def are_padded_numbers(golds: Collection[str]) -> bool:
    """Return whether a file's answers are numbers with leading zeros, as AIME's, and no codes.

    All have at most three digits, some need no padding, and they are not strings of bits.
    """
    if not all(re.fullmatch("[0-9]{1,3}", gold) for gold in golds):
        return False
    padded = sum(gold != str(int(gold)) for gold in golds)
    return 0 < padded < len(golds) and not set("".join(golds)) <= {"0", "1"}
