"""Shows rows of a data set as a model will see them, with the trained tokens marked."""

import itertools
from collections.abc import Iterator

from pz_agents.data.checks import Reader, check_rows, load_reader
from pz_agents.data.layouts import Chat, NoReplyError, WholeChatError
from pz_agents.data.mixture import Mixture, read_chat, read_question
from pz_agents.data.settings import DataSource
from pz_agents.data.table import Entry, Purpose, count_rows, has_rows_with, select_rows
from pz_agents.models._teaching import UnteachableChatError, teach_chat
from pz_envs.errors import ConfigError, DataError
from pz_envs.mathqa._answers import final_answer

OPEN, CLOSE = "[[", "]]"
"""The marks around trained tokens."""


def show_rows(
    source: DataSource, model: str, *, row: int | None, count: int, prompts: bool
) -> Iterator[str]:
    """Yield a summary of a data set, the text of some rows, and what is skipped or cut.

    Args:
        source: the data set.
        model: whose tokenizer and chat template are used.
        row: the line or row number to begin at, as messages give it; None is the first.
        count: how many rows to show.
        prompts: show what is asked and paid for, as is done anyway for rows without a reply.
            Otherwise what ``sft`` learns is shown.

    Raises:
        ConfigError: there is no such row.
        DataError: the data set cannot be read.
    """
    purpose = "ask" if prompts else _choose_purpose(source)
    table, selection = select_rows(source, "all", purpose)
    yield f"{source.path}: {count_rows(len(selection.items))}; {table.describe()}"
    entries = list(itertools.islice((e for e in selection.items if e.number >= (row or 0)), count))
    if not entries:
        raise ConfigError(f"--row {row}: the last row is {selection.items[-1].name}")
    reader = load_reader(model)
    for entry in entries:
        if purpose == "imitate":
            yield from _show_chat(reader, read_chat(entry, source), entry.name)
        else:
            yield from _show_question(reader, entry, source)
    rows = Mixture([source], 0, purpose=purpose, split="all")
    problems = check_rows(rows, model, None if purpose == "imitate" else 1)
    try:
        select_rows(source, "all", "grade")
    except DataError as error:
        if not has_rows_with(error, WholeChatError):
            cause = f"Without a reward function, eval and RL cannot grade replies: {error}"
            problems += (cause,)
    yield "\n" + ("\n".join(problems) or f"All rows can be used whole by {model}.")


def _choose_purpose(source: DataSource) -> Purpose:
    try:
        select_rows(source, "all", "imitate")
    except DataError as error:
        if not has_rows_with(error, NoReplyError):
            raise
        return "ask"
    return "imitate"


def _show_chat(reader: Reader, chat: Chat, name: str) -> Iterator[str]:
    try:
        taught = teach_chat(
            reader.chat, chat.messages, tools=chat.tools, max_context=reader.context
        )
    except UnteachableChatError as error:
        yield f"\n{name} is skipped for this model: {error}"
        return
    for number, row in enumerate(taught.rows, start=1):
        part = f", sequence {number} of {len(taught.rows)}" if len(taught.rows) > 1 else ""
        yield (
            f"\n{name}{part}: {len(row.ids)} tokens; sft trains the {int(row.mask.sum())} between "
            f"{OPEN} and {CLOSE}"
        )
        pieces = []
        pairs = zip(row.mask.tolist(), row.ids.tolist(), strict=True)
        for is_trained, group in itertools.groupby(pairs, key=lambda pair: pair[0]):
            text = reader.chat.tokenizer.decode([token for _, token in group])
            pieces.append(f"{OPEN}{text}{CLOSE}" if is_trained else text)
        yield "".join(pieces)
    for index in taught.too_long:
        yield f"message {index + 1} is left out: it is too long for the context"


def _show_question(reader: Reader, entry: Entry, source: DataSource) -> Iterator[str]:
    question = read_question(entry, source)
    ids = reader.chat.render(reader.prompt(question))
    yield f"\n{entry.name}: a prompt of {len(ids)} tokens; only the model's own reply is trained"
    yield reader.chat.tokenizer.decode(ids.tolist())
    answers = " or ".join(map(final_answer, question.answers))
    yield f"pays for: {answers}" if answers else "no answer: a reward function or model must pay"
