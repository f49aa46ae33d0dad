"""Finds the question and its gold answers in a row, under the names that published sets use.

A question is a list of messages, or text. Text comes with the other parts of its task, such as a
passage and options; see ``task_parts``.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from pz_envs._records.answers import ANSWER_COLUMNS, REPLY_COLUMNS, find_answer, read_answers
from pz_envs._records.columns import QUESTION_COLUMNS, Columns, is_empty, read_text
from pz_envs._records.messages import (
    CANNOT_CONTINUE,
    Message,
    holds_messages,
    parse_nested,
    read_messages,
)
from pz_envs._records.record import RowError, excerpt
from pz_envs.mathqa.options import (
    LABEL_COLUMNS,
    Options,
    peek_options,
    refuse_unread_options,
    write_options,
)
from pz_envs.mathqa.task_parts import join_named, join_task

CHAT_COLUMNS = ("messages", "conversations", "conversation", "chat", "dialog", "dialogue")
"""Where a row may have a whole chat, in order."""

KNOWN_COLUMNS = frozenset((*CHAT_COLUMNS, *QUESTION_COLUMNS, *ANSWER_COLUMNS, *REPLY_COLUMNS))
"""The names by which the header of a table is recognised."""

_REPLY_MARK = re.compile(
    r"<[|\uff5c]\w+[|\uff5c]>(?:assistant|model)\b|<[|\uff5c]assistant[|\uff5c]>"
    r"|<(?:start_of_turn|\|turn)>model\b|\[/INST\]|<\|CHATBOT_TOKEN\|>",
    re.IGNORECASE,
)
"""What published chat templates write before a reply."""

_FIRST_MARK = re.compile(
    r"\s*(?:<[|\uff5c]|<(?:s|bos|start_of_turn)>|\[(?:INST|gMASK|SYSTEM_\w+)\])"
)
_EMPTY_REPLY = re.compile(r"(?:\s|<[^<>\s]+>)*")


class Question(NamedTuple):
    """A prompt as one turn of an environment shows it: the system text, and all the rest."""

    system: str
    text: str


class Gold(NamedTuple):
    """The column with a row's answer, the replies that pay, and those that name a wrong option."""

    column: str = ""
    answers: tuple[str, ...] = ()
    wrong: tuple[str, ...] = ()


def read_prompt(
    columns: Columns, names: Sequence[str], output: str | None = None
) -> tuple[str, list[Message]]:
    """Return the first filled column of ``names`` and its messages, or ("", []) if there is none.

    Text is joined with the row's passage and options. ``output`` is the column with the gold
    answer, if the settings name one.

    Raises:
        RowError: the column holds neither text nor messages, or the options are ambiguous.
    """
    name, value = columns.first(names)
    if value is None:
        return "", []
    if holds_messages(value):
        return name, read_messages(value, name)
    if isinstance(value, dict) and "stem" in value:  # as ARC has it, beside its options
        value = value["stem"]
    text = join_task(columns, name, read_text(value, name), output)
    return name, [*_read_history(columns), {"role": "user", "content": text}]


def read_named_prompt(
    columns: Columns, names: Sequence[str], output: str | None
) -> tuple[str, list[Message]]:
    """Return the columns that the settings name, and no others; otherwise as ``read_prompt``."""
    value = columns.first(names)[1]
    if value is None or list(names) == ["instruction"] or holds_messages(value):
        return read_prompt(columns, names, output)
    text = join_named(columns, names, output)
    return "+".join(names), [*_read_history(columns), {"role": "user", "content": text}]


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


def refuse_template(messages: Sequence[Message]) -> None:
    """Raise RowError if a prompt has been through a chat template, so that it would get a second.

    Such a text has the mark before a reply, and begins or ends with marks. One that only mentions
    them is a question like any other.
    """
    for text in (message["content"] for message in messages if message["role"] == "user"):
        marks = list(_REPLY_MARK.finditer(text))
        if marks and (_FIRST_MARK.match(text) or _EMPTY_REPLY.fullmatch(text, marks[-1].end())):
            raise RowError(
                f"the prompt already has a chat template (`{marks[-1][0]}`), and the model's own "
                "would be put around it. Give the plain question, or a list of {role, content}"
            )


def refuse_begun_reply(column: str, reply: Message | None, answer_column: str) -> None:
    """Raise RowError if the prompt in ``column`` ends with a ``reply`` that is not its answer."""
    if column in CHAT_COLUMNS or reply is None or "ground_truth" in reply:
        return
    if answer_column != "content" and not is_empty(reply["content"]):
        raise RowError(
            f"`{column}` ends with a message by the assistant, {excerpt(reply['content'])}. "
            f"{CANNOT_CONTINUE}"
        )


def flatten_prompt(messages: Sequence[Message]) -> Question:
    """Return a prompt as one turn. Earlier turns become part of the text, after their role.

    Raises:
        RowError: the prompt does not end with a question by the user, or has tool calls or a chat
            template.
    """
    refuse_template(messages)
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


def read_gold(columns: Columns, reply: Message | None, output: str | None, question: str) -> Gold:
    """Return a row's gold answer; an empty one if it has none.

    Args:
        columns: the row.
        reply: the reply at the end of the row's chat, if it has one.
        output: the column with the gold answer, if the settings name one.
        question: what is asked. If it lists the row's options, a letter or its text pays.

    Raises:
        RowError: the answer is empty, ambiguous or no option, or a reply marks no final answer.
    """
    options = peek_options(columns, output)
    label, value = Columns(columns.row).first(LABEL_COLUMNS)
    has_label = value is not None and (options is not None or isinstance(value, bool))
    if has_label and not output and reply is None:
        has_other = Columns(columns.row).first((*ANSWER_COLUMNS, *REPLY_COLUMNS))[0]
        is_verdict = options is None and any(name in columns for name in REPLY_COLUMNS)
        output = None if has_other or is_verdict else label
    if output:
        name, answers = output, read_answers(columns.get(output), output)
    else:
        name, answers = find_answer(columns, reply)
    if options is None and answers and columns.joins and not output:
        refuse_unread_options(columns, name, answers[0], question)
    if len(answers) > 1 and isinstance(columns.row.get(name), list) and not name.endswith("s"):
        columns.notes.append("with a list of answers, of which any one pays")
    if not isinstance(options, Options) or write_options(options.by_letter, question):
        return Gold(name, tuple(answers))
    right: list[str] = []
    for answer in answers:
        letters = options.find_letters(answer, columns.readings)
        right += options.name(letters[0]) if len(letters) == 1 else [", ".join(letters)]
    texts = (text for letter in options.by_letter for text in options.name(letter))
    return Gold(name, tuple(right), tuple(text for text in texts if text not in right))
