"""Finds the question and the gold answer in a row, under the names that published sets use.

A question is text, a list of messages, or Alpaca's ``instruction`` with its ``input``. An answer is
returned as it was written; the grader finds the final answer in a worked solution.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from pz_envs._records.columns import Columns, is_empty
from pz_envs._records.messages import Message, holds_messages, parse_nested, read_messages
from pz_envs._records.record import RowError, excerpt
from pz_envs._records.tables import DoubtfulCell

CHAT_COLUMNS = ("messages", "conversations", "conversation", "chat", "dialog", "dialogue")
"""Where a row may have a whole chat, in order."""

QUESTION_COLUMNS = ("prompt", "problem", "question", "query", "instruction", "input")
"""Where a row may have its question, in order."""

ANSWER_COLUMNS = (
    *("answer", "final_answer", "expected_answer", "ground_truth", "reward_model.ground_truth"),
    *("extra_info.answer", "correct_answer", "gold_answer", "answers.text", "answers"),
)
"""Where a row may have its gold answer, in order. A dot leads into a nested record."""

REPLY_COLUMNS = ("completion", "output", "response", "solution", "target")
"""Where a row may have a whole reply, in order."""

KNOWN_COLUMNS = frozenset((*CHAT_COLUMNS, *QUESTION_COLUMNS, *ANSWER_COLUMNS, *REPLY_COLUMNS))
"""The names by which the header of a table is recognised."""

MAX_UNMARKED_ANSWER = 50
"""A reply without a marked final answer counts as a gold answer up to this many characters."""

_MARKED = re.compile(r"\\boxed\s*\{|<answer>|####")


class Question(NamedTuple):
    """A prompt as one turn of an environment shows it: the system text, and all the rest."""

    system: str
    text: str


def empty_column(name: str) -> RowError:
    """Return the error for a column without a value."""
    return RowError(f"column `{name}` is empty, or holds NaN or an error such as #N/A")


def read_text(value: Any, column: str) -> str:
    """Return a column's text. A number is written out: 12.0 is ``12``, and 1e-7 is ``0.0000001``.

    Raises:
        RowError: the column is empty, or holds neither text nor a finite number.
    """
    if is_empty(value):
        raise empty_column(column)
    if isinstance(value, str | int):
        return str(value)
    if not isinstance(value, float | Decimal) or not math.isfinite(value):
        raise RowError(f"column `{column}` must hold text; got {excerpt(value)}")
    return f"{Decimal(str(value)).normalize():f}"


def read_prompt(columns: Columns, names: Sequence[str]) -> tuple[str, list[Message]]:
    """Return the first filled column of ``names`` and its messages, or ("", []) if there is none.

    Raises:
        RowError: the column holds neither text nor messages.
    """
    name, value = columns.first(names)
    if value is None:
        return "", []
    if holds_messages(value):
        return name, read_messages(value, name)
    text = read_text(value, name)
    if name == "instruction" and (extra := columns.first(("input", "context")))[0]:
        text = f"{text}\n\n{read_text(extra[1], extra[0])}"
    return name, [*_read_history(columns), {"role": "user", "content": text}]


def _read_history(columns: Columns) -> list[Message]:
    """Return the earlier turns that LLaMA-Factory keeps as pairs in the column ``history``."""
    history = columns.first(("history",))[1]
    if not isinstance(history, list) and not str(history).startswith("["):
        columns.used.discard("history")  # plain text under this name is an ordinary column
        return []
    pairs = parse_nested(history, "history")
    if holds_messages(pairs):
        return read_messages(pairs, "history")
    if not isinstance(pairs, list) or not all(isinstance(p, list) and len(p) == 2 for p in pairs):
        raise RowError(f"`history` must be a list of [question, reply]; got {excerpt(history)}")
    return [
        {"role": role, "content": read_text(text, "history")}
        for pair in pairs
        for role, text in zip(("user", "assistant"), pair, strict=True)
    ]


def add_system(columns: Columns, messages: list[Message]) -> list[Message]:
    """Return the messages with the row's column ``system`` as their first.

    Raises:
        RowError: the messages begin with another system text.
    """
    name, value = columns.first(("system", "system_prompt"))
    if value is None:
        return messages
    text = read_text(value, name)
    if messages[0]["role"] != "system":
        return [{"role": "system", "content": text}, *messages]
    if messages[0]["content"].strip() != text.strip():
        raise RowError(f"the column `{name}` and the system message differ; keep one of them")
    return messages


def split_chat(messages: list[Message]) -> tuple[list[Message], Message | None]:
    """Return the messages before a reply at the end, and that reply (None if there is none)."""
    if messages[-1]["role"] != "assistant":
        return messages, None
    return messages[:-1], messages[-1]


def flatten_prompt(messages: Sequence[Message]) -> Question:
    """Return a prompt as one turn. Earlier turns become part of the text, after their role.

    Raises:
        RowError: the prompt does not end with a question by the user, or has tool calls.
    """
    system = [message["content"].strip() for message in messages if message["role"] == "system"]
    turns = [message for message in messages if message["role"] != "system"]
    if any(turn["role"] == "tool" or "tool_calls" in turn for turn in turns):
        raise RowError("the prompt has tool calls, which only `--algorithm sft` learns from")
    if not turns or turns[-1]["role"] != "user" or is_empty(turns[-1]["content"]):
        raise RowError("the prompt must end with a question by the user")
    if len(turns) == 1:
        return Question("\n\n".join(system), turns[0]["content"].strip())
    lines = (f"{turn['role'].title()}: {turn['content'].strip()}" for turn in turns)
    return Question("\n\n".join(system), "\n\n".join(lines))


def find_answer(columns: Columns, reply: Message | None = None) -> tuple[str, list[str]]:
    """Return where a row has its gold answer, and the answer, or each item if it is a list.

    Without an answer column, the answer is taken from a column with a whole reply, or from
    ``reply``, the last message of the row's chat. The result is ("", []) if the row has neither.

    Raises:
        RowError: the answer is empty or ambiguous, or a long reply marks no final answer.
    """
    name, value = columns.first(ANSWER_COLUMNS)
    if value is not None:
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
    for text in texts:
        if (len(text) > MAX_UNMARKED_ANSWER or "\n" in text) and not _MARKED.search(text):
            raise RowError(
                f"`{name}` holds a long reply without a final answer in \\boxed{{}}, in <answer> "
                "or after ####. Add a column `answer`"
            )
    return name, texts


def read_answers(value: Any, column: str) -> list[str]:
    """Return the text of an answer column, or of each item if it holds a list.

    Raises:
        RowError: there is no answer, or it is ambiguous.
    """
    if isinstance(value, DoubtfulCell):
        raise RowError(f"the answer {excerpt(value)} is ambiguous: {value.doubt}")
    if holds_messages(value):
        value = read_messages(value, column)[-1]["content"]
    items = [item for item in value if not is_empty(item)] if isinstance(value, list) else []
    return [read_text(item, column).strip() for item in items or [value]]
