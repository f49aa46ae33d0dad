"""Tries every row of a mixture with a model's tokenizer, before the first step of a run.

The result names the rows that are skipped or cut, with the reason. No weights are loaded.
"""

import functools
from typing import NamedTuple

from pz_agents.data.env import INSTRUCTION
from pz_agents.data.layouts import Chat, Question
from pz_agents.data.mixture import DataRun, Mixture, read_chat, read_question, run_mixture
from pz_agents.data.table import Tally, count_rows
from pz_agents.models import read_own_template
from pz_agents.models._teaching import UnteachableChatError, teach_chat
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.protocol import Message
from pz_agents.models.weights.loading import load_tokenizer
from pz_agents.prompting.conversation import (
    Template,
    choose_template,
    for_family,
    system_text,
    user_text,
)
from pz_envs._records.splits import MIN_QUESTIONS, describe_too_small
from pz_envs.errors import DataError

_TEMPLATE_TOKENS = 1024
"""More tokens than a chat template puts around one question."""


class Reader(NamedTuple):
    """How a model reads: its tokenizer, its context in tokens, and its prompt template."""

    chat: ChatTokenizer
    context: int
    template: Template

    def prompt(self, question: Question) -> list[Message]:
        """Return the messages with which an agent asks a question."""
        template = for_family(self.template, None, "answer")
        system = system_text(template, question.system or INSTRUCTION, "answer")
        user: Message = {"role": "user", "content": user_text(template, question.text, None)}
        return [{"role": "system", "content": system}, user] if system else [user]

    def fits(self, question: Question, reply_tokens: int) -> bool:
        """Return whether the context holds a question whole, beside a reply so long."""
        messages, room = self.prompt(question), self.context - reply_tokens
        size = sum(len(message["content"].encode()) for message in messages)
        # A token has at least one byte, so most prompts need not be encoded.
        return size + _TEMPLATE_TOKENS <= room or len(self.chat.render(messages)) <= room


def load_reader(model: str) -> Reader:
    """Return how ``model`` reads; raises ModelError if there is no such model."""
    chat, context = load_tokenizer(model)
    return Reader(chat, context, choose_template(None, read_own_template(model)))


@functools.lru_cache(maxsize=8)
def check_rows(mixture: Mixture, model: str, reply_tokens: int | None) -> tuple[str, ...]:
    """Return one line for each reason why rows are skipped or cut.

    Args:
        mixture: the rows.
        model: whose tokenizer, template and context they must suit.
        reply_tokens: the room that a question must leave for the reply; None for chats to imitate.

    Raises:
        DataError: the model can learn no row of a data set.
    """
    reader = load_reader(model)
    lines: list[str] = []
    for source, table, selection in mixture.parts:
        tally, usable = Tally(), 0
        for entry in selection.items:
            if reply_tokens is None:
                usable += _check_chat(reader, read_chat(entry, source), entry.name, tally)
            else:
                _check_question(
                    reader, read_question(entry, source), reply_tokens, entry.name, tally
                )
        if reply_tokens is None and not usable:
            raise DataError(f"{model} can learn no row of {source.path}. {tally.lines()[0]}")
        found = (*table.skipped.lines(), *table.changed.lines(), *tally.lines())
        lines += [f"{source.path}: {line}" for line in found]
    return tuple(lines)


def find_long_questions(mixture: Mixture, reader: Reader, reply_tokens: int) -> list[str]:
    """Return the names of the questions that lose their middle beside a reply so long."""
    return [
        entry.name
        for source, _, selection in mixture.parts
        for entry in selection.items
        if not reader.fits(read_question(entry, source), reply_tokens)
    ]


def _check_chat(reader: Reader, chat: Chat, name: str, tally: Tally) -> bool:
    """Count what is lost of a chat; return whether the model can learn from it."""
    try:
        taught = teach_chat(
            reader.chat, chat.messages, tools=chat.tools, max_context=reader.context
        )
    except UnteachableChatError as error:
        tally.add("skipped for this model", f"{name}: {error}")
        return False
    if taught.too_long:
        tally.add(f"with replies left out, too long for the context of {reader.context:,}", name)
    if taught.restarts:
        tally.add(
            f"longer than the context of {reader.context:,} tokens; late replies are learned "
            "without the oldest turns",
            name,
        )
    if not all(turn.follows_prompt for turn in taught.turns):
        tally.add(
            "with replies that the chat template writes without the thought tags of its prompt; "
            "give them a thought, or name the model as MODEL?enable_thinking=false (or true)",
            name,
        )
    return True


def _check_question(
    reader: Reader, question: Question, reply_tokens: int, name: str, tally: Tally
) -> None:
    template, room = reader.template, reader.context - reply_tokens
    if template.observation_chars and len(question.text) > template.observation_chars:
        tally.add(f"cut to the last {template.observation_chars} characters for this model", name)
    if question.system and not template.system:
        tally.add("with a system text, which this model's prompt template leaves out", name)
    if not reader.fits(question, reply_tokens):
        tally.add(
            f"cut in the middle to the {max(room, 0):,} tokens that the context leaves beside "
            "`max_new_tokens`",
            name,
        )


def describe_data(settings: DataRun, *, evaluates: bool) -> list[str]:
    """Return one line for each data set of a run: its layout, and its rows for each use."""
    lines = []
    for source, table, selection in run_mixture(settings, "train").parts:
        used, held_out = len(selection.items), selection.total - len(selection.items)
        use = f"{count_rows(used)} for training, "
        if not selection.total:
            use += "from its own training split"
        elif held_out:
            use += f"{held_out:,} held out"
        elif source.split == "both":
            use += f"none held out (fewer than {MIN_QUESTIONS} different questions)"
        else:
            use += "none held out (`split: both` holds out a tenth)"
        lines.append(f"{source.path}: {use}; {table.describe()}")
    for source, table, selection in run_mixture(settings, "eval").parts if evaluates else ():
        if source.split == "eval" or not selection.total:
            rows = count_rows(len(selection.items))
            lines.append(f"{source.path}: {rows} for evaluation; {table.describe()}")
        elif selection.is_whole:
            lines.append(describe_too_small(source.path))
    return lines
