"""The prompts of the priors: a chat that lists the commands, and a short transcript."""

import itertools
import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import ModelError
from pz_agents.models.protocol import LanguageModel, Message, encode_after
from pz_agents.prompting._command_forms import replace_examples, summarize_commands
from pz_agents.types import Ids

LABEL = "Action:"
"""Stands before a scored command; it belongs to the prefix and is never scored."""

REASONING = "Reasoning:"
"""Stands before the thoughts."""


_COMPACT_HISTORY = 3

_COMPACT_CHARS = 400

_PAST_CHARS = 80
"""Most characters of a past observation in a transcript."""

_PRESENT_CHARS = 280
"""Most characters of the current observation in a transcript."""

_LINE_BREAK = re.compile(r"\s*\n\s*")

_SPACES = re.compile(r" {2,}")

_SENTENCE_END = re.compile(r"(?<=[.!?])(?<!\.\.\.)(?<!e\.g\.)(?= )|(?=\n)|(?<=[。\uff01\uff1f])")

_CLAUSES = re.compile(r".+(?=[,;\uff0c\uff1b]| and )", re.DOTALL)

_ABOUT_FORMAT = re.compile(r"\s*(put|use|reply|respond|answer|write|give|wrap)\b", re.IGNORECASE)

_RULES = "You are playing a text adventure, one command a turn."

_ANSWER = f"Reply with one line: `{LABEL}`, then {{action}}."

_THINK = (
    f"First think briefly in one paragraph that begins with `{REASONING}`. Then, on a line of its "
    f"own, write `{LABEL}` and {{action}}."
)

_RANK = (
    "Think step by step about which actions bring the game forward. Then list the {top} best of "
    "the valid actions, the best first, one a line, word for word, in this form:\n"
    "1. action\n2. action\nWrite nothing after the list."
)

_PROPOSE = (
    "Think briefly about what brings the task forward. Then list the {top} best commands or "
    "answers to send next, the best first, one a line, each exactly as it is typed, in this "
    "form:\n1. command\n2. command\nWrite nothing after the list."
)

_BEYOND_LIST = " You may go beyond the valid actions. Replace a <blank> with your own words."


def drop_reply_format(prior_input: PriorInput) -> str:
    """Return the game's instruction without the clauses that ask for its own reply tags.

    What may be part of the goal stays: losing that is worse than naming two formats.
    """
    tag = re.compile(f"<({re.escape(prior_input.game.reply_tag)}|action|answer|think)>")

    def trim(sentence: str) -> str:
        if not (found := tag.search(sentence)):
            return sentence
        if before := _CLAUSES.match(sentence[: found.start()]):
            return before[0].rstrip(",;") + "."
        return "" if _ABOUT_FORMAT.match(sentence) else sentence

    return "".join(map(trim, _SENTENCE_END.split(prior_input.instruction))).strip()


def show_forms(prior_input: PriorInput) -> PriorInput:
    """Return ``prior_input`` with the forms of commands in place of examples and of a huge list."""
    instruction = replace_examples(prior_input.instruction)
    return replace(
        prior_input, instruction=instruction, commands=summarize_commands(prior_input.commands)
    )


def recent_turns(prior_input: PriorInput, most: int, jump: int) -> PriorInput:
    """Return ``prior_input`` with at most ``most`` past turns, of which the first moves in jumps.

    The first turn that is shown has an index in its episode that ``jump`` divides. Until the next
    jump a prompt begins like the one before it, so a model need not read that part again.
    """
    played = max(prior_input.turn, len(prior_input.history))
    first = math.ceil(max(played - most, 0) / jump) * jump
    count = min(max(played - first, 0), len(prior_input.history))
    return replace(prior_input, history=prior_input.history[len(prior_input.history) - count :])


def write_transcript(prior_input: PriorInput) -> str:
    """Return the past commands, each with the game's answer, and the mark before the next one.

    The taught priors learned from exactly this form. A change here needs new ones.
    """
    lines = []
    for index, (observation, command, _) in enumerate(prior_input.history):
        if index:
            lines.append(_abridge(observation, _PAST_CHARS))
        lines.append(f"> {command}")
    return "\n".join([*lines, _abridge(prior_input.observation, _PRESENT_CHARS), ">"])


def fit_transcript(
    model: LanguageModel, prior_input: PriorInput, most_tokens: int
) -> tuple[str, Ids]:
    """Return the text and the ids of the longest transcript of at most ``most_tokens``.

    Raises:
        ModelError: not even a transcript without an observation fits.
    """
    for part in shorten(prior_input, None):
        text = write_transcript(part)
        if len(ids := model.encode(text)) <= most_tokens:
            return text, ids
    raise ModelError(
        f"No transcript fits {model.name}: of its context of {model.max_context} tokens, "
        f"{max(most_tokens, 0)} are left for it. Take a model with a longer context"
    )


def transcript_lines(model: LanguageModel, commands: Sequence[str]) -> list[Ids]:
    """Return the ids of each command as it follows a transcript, with its line break."""
    return encode_after(model, ">", [f" {command}\n" for command in commands])


def _abridge(observation: str, chars: int) -> str:
    """Return about ``chars`` characters of an observation, in whole words.

    A quarter is from its beginning, which names the place. The rest is from its end, which names
    exits and things.
    """
    text = _SPACES.sub(" ", _LINE_BREAK.sub("\n", observation.strip()))
    if len(text) <= chars:
        return text
    head, tail = text[: chars // 4], text[chars // 4 - chars :]
    return f"{head.rsplit(maxsplit=1)[0]} ... {tail.split(maxsplit=1)[-1]}"


def messages_of(
    prior_input: PriorInput,
    *,
    compact: bool = False,
    reasoning: bool = False,
    top: int = 0,
    proposes: bool = False,
) -> list[Message]:
    """Return the messages that ask for the next command.

    Args:
        prior_input: where the game is; all of its history is shown.
        compact: for models that take no more than the last commands and the observation.
        reasoning: the reply begins with thoughts.
        top: the reply is a ranked list of so many commands; 0: it is one command.
        proposes: the reply need not keep to the listed commands.
    """
    observation = prior_input.observation.strip()
    if compact:
        past = [f"> {command}" for _, command, _ in prior_input.history[-_COMPACT_HISTORY:]]
        return [{"role": "user", "content": "\n".join([*past, observation])}]
    is_free = proposes or not prior_input.commands
    action = "your next command" if is_free else "one of the valid actions, word for word"
    listing = _PROPOSE if proposes else _RANK
    answer = (listing if top else _THINK if reasoning else _ANSWER).format(top=top, action=action)
    answer += _BEYOND_LIST if proposes and prior_input.commands else ""
    system = f"{drop_reply_format(prior_input) or _RULES}\n\n{answer}"
    parts = []
    if prior_input.history:
        turns = [
            f"Observation: {seen.strip()}\nAction: {command}\nReward: {reward:g}"
            for seen, command, reward in prior_input.history
        ]
        parts.append("=== GAME HISTORY ===\n" + "\n\n".join(turns))
    parts.append(f"=== CURRENT OBSERVATION ===\n{observation}")
    if prior_input.commands:
        parts.append("[Valid Actions] " + "; ".join(prior_input.commands))
    if proposes and prior_input.offer and prior_input.offer.idle:
        parts.append("[Tried here, without effect] " + "; ".join(prior_input.offer.idle))
    return [
        {"role": "system", "content": system},
        {"role": "user", "content": "\n\n".join(parts)},
    ]


def prompt_ids(model: LanguageModel, prior_input: PriorInput, *, room: int, **form: Any) -> Ids:
    """Return the ids of the longest prompt that leaves ``room`` tokens for what comes after it.

    ``form`` is for ``messages_of``; the model's template decides whether it is ``compact``.

    Raises:
        ModelError: not even a prompt without an observation fits.
    """
    compact = model.template == "compact"
    for part in shorten(prior_input, _COMPACT_CHARS if compact else None):
        ids = model.render(messages_of(part, compact=compact, **form))
        if len(ids) <= model.max_context - room:
            return ids
    raise ModelError(
        f"No prompt fits {model.name}: its context is {model.max_context} tokens and the reply may "
        f"take {room}. Lower `max_new_tokens`, or take a model with a longer context"
    )


def shorten(prior_input: PriorInput, chars: int | None) -> Iterator[PriorInput]:
    """Yield ``prior_input`` with less and less to show, until a prompt fits.

    Past turns are left out first, the oldest before the newest, then the end of the observation and
    of the list of commands, each of which has at most ``chars`` characters (None: all).
    """
    observation, turns = prior_input.observation.strip(), len(prior_input.history)
    ends = list(itertools.accumulate(len(command) + 2 for command in prior_input.commands))
    while True:
        count = sum(end <= (math.inf if chars is None else chars) for end in ends)
        yield replace(
            prior_input,
            observation=observation[:chars],
            commands=prior_input.commands[:count],
            history=prior_input.history[len(prior_input.history) - turns :],
        )
        if turns:
            turns //= 2
        elif chars == 0:
            return
        else:
            chars = (8192 if chars is None else chars) // 2
