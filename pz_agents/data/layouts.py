"""What a row of a data set means: a chat to imitate, or a question to ask.

The layout is recognised from each row's columns: ``messages``, ShareGPT's ``conversations``,
Alpaca, prompt and completion, question and answer, verl's and Open-Reasoner-Zero's. The same row
can be read both ways. A question with its answer is a chat of one turn, and the reverse.
"""

from dataclasses import dataclass
from typing import Any

from pz_agents.data.settings import DataSource
from pz_envs._records.answers import ANSWER_COLUMNS, REPLY_COLUMNS, read_answers
from pz_envs._records.columns import QUESTION_COLUMNS, Columns, empty_column, is_empty, read_text
from pz_envs._records.messages import (
    REASONING_FIELDS,
    Message,
    holds_messages,
    read_messages,
    read_tools,
    refuse_media,
)
from pz_envs._records.record import RowError, excerpt
from pz_envs._records.tables import DoubtfulCell
from pz_envs.mathqa import questions
from pz_envs.mathqa._answers import describe_answers, final_answer
from pz_envs.mathqa.options import LABEL_COLUMNS, OPTION_COLUMNS, Options, peek_options
from pz_envs.mathqa.task_parts import note_left_out

_WHOLE_CHAT = "the row is a whole chat, which only `--algorithm sft` learns from"
_NO_REPLY = "a chat with a reply by `assistant`, or a column with the reply, is needed"
_NAME_OUTPUT = "Name the column as `output`, e.g. --set output=NAME."
_VERDICT_COLUMNS = ("label", "kto_tag", "loss", "loss_weight")
_KTO_REPLIES = ("completion", "output", "response", "content")


class WholeChatError(RowError):
    """A chat of several turns, which is no question."""


class NoReplyError(RowError):
    """A prompt alone, which cannot be imitated."""


class UnwantedRowError(RowError):
    """A well-formed row that teaches nothing, or the wrong thing. It is skipped and counted."""


@dataclass(frozen=True, slots=True)
class Chat:
    """A row as a chat with at least one reply to learn.

    layout: the name of the layout, with the columns that were read.
    messages: in the form of ``pz_envs._records.messages``.
    tools: descriptions of the tools that the model may call.
    """

    layout: str
    messages: list[Message]
    tools: list[dict[str, Any]] | None


@dataclass(frozen=True, slots=True)
class Question:
    """A row as one turn of an environment.

    layout: the name of the layout, with the columns that were read.
    messages: the prompt as the row has it.
    system: the row's system text; may be empty.
    text: what is asked, with any earlier turns written into it.
    answers: the gold answers, any of which pays; none if the row has no answer.
    wrong: the replies that name a wrong option. They never pay, however like a gold answer.
    """

    layout: str
    messages: list[Message]
    system: str
    text: str
    answers: tuple[str, ...]
    wrong: tuple[str, ...] = ()

    @property
    def has_history(self) -> bool:
        """Whether turns come before the question."""
        return len([message for message in self.messages if message["role"] != "system"]) > 1


def holds_chat(columns: Columns, source: DataSource) -> bool:
    """Return whether a row is a whole chat. Columns that the settings name come first."""
    if source.input != "prompt":
        return False
    if source.output is not None and columns.first(QUESTION_COLUMNS)[0]:
        return False
    return bool(_find_chat(columns)[0])


def _find_chat(columns: Columns) -> tuple[str, Any]:
    name, value = columns.first(questions.CHAT_COLUMNS)
    # `dialogue` and its like are also names of plain text, e.g. of one that is to be summarised.
    is_chat = name in ("messages", "conversations") or holds_messages(value)
    return (name, value) if is_chat else ("", None)


def read_chat(columns: Columns, source: DataSource) -> Chat:
    """Return a row as a chat to imitate.

    Raises:
        RowError: it is no chat, and no prompt with a reply.
    """
    _refuse_media(columns, source)
    if holds_chat(columns, source):
        name, value = _find_chat(columns)
        messages = questions.add_system(columns, read_messages(value, name))
        if "prompt" in columns:
            columns.get("prompt")  # repeats the first message, so it does not count as unused
    else:
        name, messages = _read_prompt(columns, source)
    names = [name]
    is_prompt = name not in questions.CHAT_COLUMNS and source.input == "prompt"
    has_reply = any(message["role"] == "assistant" for message in messages)
    if is_prompt or source.output is not None or not has_reply or messages[-1]["role"] == "user":
        reply_name, replies = _read_reply(columns, source, required=not has_reply)
        if replies:
            if replies[0]["role"] == "assistant":
                questions.refuse_begun_reply(name, questions.split_chat(messages)[1], reply_name)
            names.append(reply_name)
            messages = _join_reply(messages, replies)
    if "ground_truth" in messages[-1]:
        names.append("ground_truth")
        last = dict(messages[-1])
        truth = read_text(last.pop("ground_truth"), "ground_truth")
        messages = [*messages[:-1], {**last, "content": last["content"] or truth}]
    _refuse_bad_example(columns, names[-1])
    _check_replies(messages)
    questions.refuse_template(messages)
    tools = columns.first(("tools", "functions"))[1]
    note_left_out(columns, name, messages)
    return Chat(_name_layout(names), messages, None if tools is None else read_tools(tools) or None)


def _refuse_media(columns: Columns, source: DataSource) -> None:
    """Refuse a row with images, unless the settings name the columns that are meant."""
    if source.input == "prompt" and source.output is None:
        refuse_media(columns)


def _read_prompt(columns: Columns, source: DataSource) -> tuple[str, list[Message]]:
    output = source.output and columns.resolve(source.output, "output")
    if source.input == "prompt":
        present = [name for name in QUESTION_COLUMNS if name in columns]
        # Beside a question, `input` adds to it, and cannot stand in for an empty one.
        names = [name for name in present if name != "input" or name == present[0]]
        name, messages = questions.read_prompt(columns, names, output)
    else:
        named = [source.input] if source.input in columns else source.input.split("+")
        present = [columns.resolve(name.strip(), "input") for name in named]
        name, messages = questions.read_named_prompt(columns, present, output)
    if not name and source.input == "prompt":
        name, value = _find_chat(columns)
        messages = read_messages(value, name) if name else []
    if name:
        return name, questions.add_system(columns, messages)
    if empty := present or [name for name in questions.CHAT_COLUMNS if name in columns]:
        raise empty_column(empty[0])
    raise RowError(
        "no column `prompt`, `question`, `problem`, `instruction` or `messages`. "
        f"{columns.present()}. Name the column that the model is shown as `input`, e.g. "
        "--set input=NAME"
    )


def _read_reply(
    columns: Columns, source: DataSource, *, required: bool
) -> tuple[str, list[Message]]:
    """Return the column with the reply and its messages; ("", []) if the row has no such column."""
    names: tuple[str, ...] = (*REPLY_COLUMNS, *ANSWER_COLUMNS)
    options = peek_options(columns, source.output and columns.resolve(source.output, "output"))
    if options is not None:
        names += LABEL_COLUMNS
    if source.output is not None:
        names = (columns.resolve(source.output, "output"),)
    name, value = columns.first(names)
    if value is None:
        if empty := [name for name in names if name.partition(".")[0] in columns]:
            raise empty_column(empty[0])
        if not required:
            return "", []
        raise NoReplyError(f"{_NO_REPLY}. {columns.present()}. {_NAME_OUTPUT}")
    if holds_messages(value) and name != "answers":
        return name, read_messages(value, name)
    is_nested = isinstance(value, list | dict | DoubtfulCell)
    text = read_answers(value, name)[0] if is_nested else read_text(value, name)
    is_shown = source.input == "prompt" or any(key in source.input for key in OPTION_COLUMNS)
    if isinstance(options, Options) and is_shown and columns.for_split:
        text = options.letter_of.get(text, text)
    reply = {"role": "assistant", "content": text}
    thought_name, thought = columns.first(REASONING_FIELDS)
    if thought is not None:
        reply["reasoning_content"] = read_text(thought, thought_name)
    return name, [reply]


def _join_reply(prompt: list[Message], replies: list[Message]) -> list[Message]:
    """Return a prompt with its reply. Replies inside the prompt are context only."""
    if replies[0]["role"] in ("system", "user"):
        # The column holds the whole chat again, as `chosen` does in preference data.
        system = [] if replies[0]["role"] == "system" else prompt[:1]
        return [*(message for message in system if message["role"] == "system"), *replies]
    context = [{**m, "loss": False} if m["role"] == "assistant" else m for m in prompt]
    return [*context, *replies]


def _refuse_bad_example(columns: Columns, reply_column: str) -> None:
    """Raise UnwantedRowError if the row marks its reply as a bad one, as KTO's files do."""
    if reply_column not in (*_KTO_REPLIES, *questions.CHAT_COLUMNS, "prompt"):
        return  # beside any other reply, a label is a class
    for name in _VERDICT_COLUMNS:
        verdict = str(columns.get(name)).lower() if name in columns else ""
        is_zero = verdict in ("0", "0.0")
        if verdict == "false" or (is_zero and name != "label"):
            raise UnwantedRowError(f"`{name}` is false, so the reply is a bad example")
        if is_zero:
            columns.notes.append(
                "with `label` 0, which is taken for a class (a bad example has `label` false)"
            )


def _check_replies(messages: list[Message]) -> None:
    learned = [m for m in messages if m["role"] == "assistant" and "loss" not in m]
    if not learned:
        raise UnwantedRowError("no reply is marked to be learned")
    if learned[0] is messages[0]:
        raise UnwantedRowError("the first message is the assistant's, so it answers nothing")
    for message in learned:
        if is_empty(message["content"]) and not message.keys() & {"tool_calls", *REASONING_FIELDS}:
            raise UnwantedRowError("a reply is empty")


def read_question(
    columns: Columns, source: DataSource, *, needs_answer: bool, uses_answer: bool = True
) -> Question:
    """Return a row as a question. Without ``needs_answer``, it may lack a usable answer.

    Without ``uses_answer``, a message by the assistant at the end of a prompt is not taken for one.

    Raises:
        RowError: it has no question, or no answer where one is needed or named in ``output``.
    """
    _refuse_media(columns, source)
    name, messages = _read_prompt(columns, source)
    prompt, reply = questions.split_chat(messages)
    is_dialogue = reply is not None and any(m["role"] in ("assistant", "tool") for m in prompt)
    if is_dialogue and source.output is None and not columns.first(ANSWER_COLUMNS)[0]:
        raise WholeChatError(_WHOLE_CHAT)
    system, text = questions.flatten_prompt(prompt)
    try:
        gold = _read_answers(columns, source, reply, text, needs_answer)
    except RowError:
        if needs_answer or source.output is not None:
            raise
        gold = questions.Gold()
    questions.refuse_begun_reply(name, reply, gold.column if uses_answer else "")
    note_left_out(columns, name, messages)
    layout = _name_layout([name, gold.column])
    return Question(layout, prompt, system, text, gold.answers, gold.wrong)


def _read_answers(
    columns: Columns, source: DataSource, reply: Message | None, shown: str, needs_answer: bool
) -> questions.Gold:
    output = source.output and columns.resolve(source.output, "output")
    if not output and reply is None and "prompt" in columns and (chat := _find_chat(columns))[0]:
        replies = (m for m in read_messages(chat[1], chat[0]) if m["role"] == "assistant")
        reply = next(replies, None)
    gold = questions.read_gold(columns, reply, output, shown)
    name, texts = gold.column, gold.answers
    if not name:
        raise RowError(
            f"nothing pays for replies: no column has the answer. {columns.present()}. "
            f"{_NAME_OUTPUT} Or, in training, set `reward_function` or `reward_model`"
        )
    _refuse_bad_example(columns, name)
    if not all(map(final_answer, texts)):
        raise RowError(f"column `{name}` holds no final answer; got {excerpt(texts[0])}")
    if needs_answer:
        columns.notes += describe_answers(texts[0])
    return gold


def _name_layout(names: list[str]) -> str:
    first, last = names[0], names[-1]
    title = {"conversations": "ShareGPT", "instruction": "Alpaca"}.get(first)
    title = {"reward_model.ground_truth": "verl"}.get(last, title)
    if (first, last) == ("conversations", "ground_truth"):
        title = "Open-Reasoner-Zero"
    columns = "/".join(name for name in names if name not in ("", "content"))
    return columns if title is None else f"{title} ({columns})"
