"""Prompt templates, and one episode's conversation as token ids.

The template ``chat`` asks for think tags: rules and reply format in a system message,
then one user message a turn, in the words of the family's ``Prompt``. ``coached`` adds an example
reply, and names the format after an invalid action. ``native`` is the default for chat models: it
leaves thinking to the model, and shows no example and no old list. ``brief`` is for models that
learn a game by examples: the instruction once, then observations, with bare commands as replies.
``recent`` is for learning one game's route: the ends of the last two observations, and the command
between them.
``compact`` is for ``tiny``: the observation, the commands by number, nothing else, and each turn on
its own; a model that small cannot copy a command, but it can choose one. A template never sees a
score, a walkthrough or anything else the player may not.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np

from pz_agents.errors import ContextError, ModelError
from pz_agents.models.protocol import (
    Completion,
    LanguageModel,
    Message,
    past_reply,
    prompt_room,
)
from pz_agents.prompting._command_forms import (
    replace_examples,
    summarize_commands,
)
from pz_agents.prompting._example_replies import write_example
from pz_agents.types import Ids, Step, Turn, shared_length
from pz_envs._thoughts import drop_thoughts
from pz_envs.attempts import describe_lost
from pz_envs.catalog import families
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.families import Prompt
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.replies import parse_reply

_THINK_THEN_ACT = """\
Think first, briefly, between <think> and </think>. Then give exactly one {tag} and nothing after \
it: <{tag}>...</{tag}>"""

_CORRECTION = """

Your last reply was not a valid {tag}. Write exactly one {tag} that the rules allow here, between \
<{tag}> and </{tag}>."""

# Chosen with SmolLM3-3B, which leaves the tags out when it is shown `<action>...</action>`.
_NATIVE_COMMAND = "Give exactly one command a turn, inside <{tag}></{tag}> tags, and nothing else."
_NATIVE_REMINDER = """

What is your next command? Write only that command, inside <{tag}></{tag}> tags."""
_NATIVE_ANSWER = """\
Reason briefly. Then give exactly one answer, inside <answer></answer> tags, and nothing after \
it."""

_WITH_EXAMPLE = "{system_with_example}"
_WITHOUT_THINK = "{system_without_think}"

_NO_ANSWER = "(no answer)"
"""Stands for a past reply of thought alone: some APIs and chat templates refuse an empty one."""

NATIVE = "native"


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Template:
    """How a turn becomes a message.

    system: text of the system message with ``{instruction}`` and ``{tag}``; empty for none.
    user: text of a turn with ``{observation}``.
    commands: put behind ``user`` when commands are known, with ``{commands}``.
    separator: between commands.
    reminder: ends every turn.
    by_family: the family's ``Prompt`` says all of the above, ``{system}`` being its system message
        and ``{rules}`` that without the reply's format; the reminder where the template has none,
        and ``history`` where that is -1. ``{system_with_example}`` ends with an example reply.
        ``{system_without_think}`` names no think tags, and neither does its reminder.
    bare: replies are commands alone, without a tag.
    numbered: list commands as ``1 north``; a reply that is a number then means that command.
    history: most past turns that a prompt shows; None is the whole conversation.
    observation_chars, commands_chars: most characters of each; None is no limit.
    correction: put behind the observation that follows an invalid action, with ``{tag}``.
    forms: show the forms of commands in place of a huge list, and of the examples in pz's rules.
    trims_past: past turns lose their lists and their thoughts.
    max_new_tokens: the usual limit of a reply; None is 512, or 48 without a system message.
    """

    name: str
    system: str = ""
    user: str = "{observation}"
    commands: str = "\n{commands}"
    separator: str = "\n"
    reminder: str = ""
    by_family: bool = False
    numbered: bool = False
    bare: bool = False
    history: int | None = None
    observation_chars: int | None = None
    commands_chars: int | None = None
    correction: str = ""
    forms: bool = False
    trims_past: bool = False
    max_new_tokens: int | None = None

    @property
    def lists_commands(self) -> bool:
        """Whether a prompt or a reply can depend on the admissible commands."""
        return self.by_family or self.numbered or bool(self.commands)

    def reply_limit(self, context: int) -> int:
        """Return the default token limit of a reply: at most a quarter of ``context``."""
        return min(self.max_new_tokens or (512 if self.system else 48), context // 4)


TEMPLATES: Mapping[str, Template] = {
    template.name: template
    for template in (
        Template("chat", system="{system}", by_family=True, history=-1),
        Template("brief", system="{instruction}", commands="", bare=True),
        Template("recent", commands="", bare=True, history=1, observation_chars=100),
        Template("compact", numbered=True, history=0, observation_chars=120, commands_chars=120),
        Template("coached", _WITH_EXAMPLE, by_family=True, history=-1, correction=_CORRECTION),
        Template(
            NATIVE,
            _WITHOUT_THINK,
            by_family=True,
            history=-1,
            forms=True,
            trims_past=True,
            max_new_tokens=4096,
        ),
    )
}
"""Every built-in template, by name."""


def find_template(name: str) -> Template:
    """Return the built-in template called ``name``.

    Raises:
        ConfigError: there is none; the message names the nearest one.
    """
    if name not in TEMPLATES:
        raise ConfigError(
            f"No prompt template `{name}`.{did_you_mean(name, TEMPLATES)} "
            f"Allowed: {', '.join(TEMPLATES)}"
        )
    return TEMPLATES[name]


def choose_template(template: str | Template | None, of_model: str) -> Template:
    """Return the given ``template``, else the one that pz has taught a model, else ``native``.

    ``of_model`` is the model's attribute ``template``.
    """
    if isinstance(template, Template):
        return template
    return find_template(template or (NATIVE if of_model == "chat" else of_model))


def for_family(template: Template, family: str | None, tag: str = "action") -> Template:
    """Return ``template`` in the words of a family's prompt; as it is unless it is ``by_family``.

    What has been added to the system message, such as guidance for a second attempt, stays.
    ``tag`` is that of the game's replies.
    """
    if not template.by_family:
        return template
    known = families().get(family or "")
    prompt = Prompt(reminder="") if known is None else known.prompt
    rules = "\n\n".join(filter(None, ("{instruction}", prompt.advice)))
    texts = {"{rules}": rules, "{system}": f"{rules}\n\n{_THINK_THEN_ACT}"}
    texts[_WITH_EXAMPLE] = f"{texts['{system}']}\n\n{write_example(family)}"
    texts[_WITHOUT_THINK] = f"{rules}\n\n{_NATIVE_ANSWER if tag == 'answer' else _NATIVE_COMMAND}"
    name = next(filter(template.system.startswith, texts), "{system}")
    reminder = prompt.reminder
    if name == _WITHOUT_THINK and (known is None or "<think>" in reminder):
        reminder = "" if tag == "answer" else _NATIVE_REMINDER.format(tag=tag)
    return replace(
        template,
        system=template.system.replace(name, texts[name], 1),
        user=prompt.user,
        commands=prompt.commands,
        separator=prompt.separator,
        reminder=template.reminder or reminder,
        history=prompt.history if template.history == -1 else template.history,
        by_family=False,
    )


def system_text(template: Template, instruction: str, tag: str) -> str:
    """Return the system message, or an empty string where the template has none."""
    template = for_family(template, None, tag)
    if template.forms:
        instruction = replace_examples(instruction)
    return template.system.format(instruction=instruction, tag=tag).strip()


def user_text(template: Template, observation: str, commands: Sequence[str] | None) -> str:
    """Return the message of one turn; what does not fit is left out.

    An observation that is too long keeps its end, where a game says what just happened; commands
    are kept from the first on as long as they fit.
    """
    template = for_family(template, None)
    text = template.user.format(observation=clip(observation.strip(), template.observation_chars))
    shown = shown_commands(template, commands or ())
    if shown:
        text += template.commands.format(commands=template.separator.join(shown))
    return text + template.reminder


def add_guidance(template: Template, guidance: str) -> Template:
    """Return ``template`` with ``guidance`` at the end of its system message."""
    escaped = guidance.replace("{", "{{").replace("}", "}}")
    return replace(template, system=f"{template.system}\n\n{escaped}".strip())


def fit_guidance(model: LanguageModel, guidance: str, room: int) -> str:
    """Return as much of the beginning of ``guidance`` as half of ``room`` tokens hold."""
    ids = model.encode(guidance)
    return guidance if len(ids) <= room // 2 else model.decode(ids[: room // 2])


def clip(text: str, limit: int | None) -> str:
    """Return ``text``, or its last ``limit`` characters with an ellipsis before them."""
    if limit is None or len(text) <= limit:
        return text
    return ("..." + text[len(text) - limit + 3 :]) if limit > 3 else text[len(text) - limit :]


def shown_commands(template: Template, commands: Sequence[str]) -> list[str]:
    """Return the commands as a message lists them: from the first on, as long as they fit."""
    if template.numbered:
        commands = [f"{number} {command}" for number, command in enumerate(commands, start=1)]
    elif template.forms:
        commands = summarize_commands(commands)
    left = template.commands_chars
    if left is None:
        return list(commands)
    shown: list[str] = []
    for command in commands:
        left -= len(command) + len(template.separator)
        if left < 0:
            break
        shown.append(command)
    return shown


def spell_command(template: Template, reply: str, tag: str, commands: Sequence[str] | None) -> str:
    """Return ``reply`` with the number of a listed command replaced by the command."""
    if not template.numbered or not commands:
        return reply
    command = parse_reply(reply, tag, "tags").command
    if command is None or not re.fullmatch(r"[1-9][0-9]{0,3}", command):
        return reply
    number = int(command)
    if number > len(shown_commands(template, commands)):
        return reply
    return f"<{tag}>{commands[number - 1]}</{tag}>"


def write_reply(template: Template, reply: str, tag: str, commands: Sequence[str] | None) -> str:
    """Return ``reply``, a command or one in its tag, as a model writes it under ``template``.

    That is the opposite of ``spell_command``; thoughts have no part in it.
    """
    command = reply if reply in (commands or ()) else parse_reply(reply, tag).command or reply
    if template.numbered and commands:
        listed = list(commands)[: len(shown_commands(template, commands))]
        if command in listed:
            command = str(listed.index(command) + 1)
    return command if template.bare else f"<{tag}>{command}</{tag}>"


def write_command(template: Template, command: str, tag: str, commands: Sequence[str]) -> str:
    """Return the reply that plays ``command``, which may have several lines."""
    reply = f"<{tag}>{command}</{tag}>" if "\n" in command else command
    return write_reply(template, reply, tag, commands)


class _PastTurn(NamedTuple):
    """A message, its reply as ids with their end and as text, and the message without its list."""

    message: str
    reply_ids: Ids
    reply: str
    without_list: str | None = None


class Conversation:
    """The prompts of one episode.

    What the model sampled stays exactly as it was sampled; what the environment says is rendered
    once and appended. When the next turn would not fit into the model's context, or would show more
    past turns than the template's ``history``, the conversation starts afresh: the system message,
    the newest half of the past turns that were allowed (fewer until it fits), the newest
    observation. A trajectory then has several training rows, and past replies in a fresh prompt are
    context only. Before a turn is dropped for lack of room, all past turns lose their lists of
    commands. A message that does not fit even alone loses its middle, which the prompt says.
    Once a turn is dropped, the system message ends with the outcomes of the earlier attempts.

    If the template ``trims_past``, each prompt is rendered anew from text. A turn after a list or a
    thought then begins a new training row, with exactly the prompt that its reply was sampled from.

    Args:
        model: renders messages; its ``max_context`` is never exceeded.
        template: how a turn reads, and how many past turns stay.
        max_new_tokens: room that every prompt leaves for the reply.

    Attributes:
        left_out: how many tokens of the newest message the last prompt had no room for.
    """

    def __init__(self, model: LanguageModel, template: Template, max_new_tokens: int) -> None:
        self._model = model
        self._template = template
        self._max_new_tokens = max_new_tokens
        self._reply_tokens = 0
        if self._room < 16:
            raise ContextError(
                f"max_new_tokens={max_new_tokens} leaves {self._room} tokens for the prompt in "
                f"{model.name}'s context of {model.max_context}. Allowed: at most "
                f"{model.max_context - 16}"
            )
        self._past: list[_PastTurn] = []  # those that the current ids hold
        self._ids: Ids = np.empty(0, np.int32)
        self._user = ""
        self._user_without_list: str | None = None  # where later prompts may show that instead
        self._unanswered: Turn | None = None
        self._guidance = ""
        self._before_guidance = 0  # how many of the past turns
        self._is_rewritten = False  # the last prompt was not made by appending to the one before
        self._is_whole = True  # no turn has been dropped
        self.left_out = 0

    @property
    def _room(self) -> int:
        """Tokens for a prompt; a server may tell of a shorter context while an episode runs."""
        return prompt_room(self._model, max(self._max_new_tokens, self._reply_tokens))

    def prompt_ids(self, turn: Turn, reply_tokens: int = 0) -> Ids:
        """Return the prompt [P] for ``turn``; call ``add_reply`` before the next one.

        It leaves room for ``reply_tokens`` where that is more than ``max_new_tokens``. A turn whose
        request failed may be asked for again.
        """
        self._reply_tokens = reply_tokens
        if turn is self._unanswered and len(self._ids) <= self._room:
            return self._ids
        self.left_out, self._unanswered = 0, None
        template = for_family(self._template, _family(turn), reply_tag(turn))
        observation = turn.observation
        if template.correction and not turn.info.get("valid", True):
            observation = observation.rstrip() + template.correction.format(tag=reply_tag(turn))
        commands = turn.info.get("admissible_commands")
        self._user, self._user_without_list = user_text(template, observation, commands), None
        # A reply that is a number means nothing without its list.
        if commands and (template.trims_past or (template.commands and not template.numbered)):
            self._user_without_list = user_text(replace(template, reminder=""), observation, None)
        history = template.history
        if self._past and (history is None or len(self._past) <= history):
            if template.trims_past:
                grown = self._join(self._write_system(template, turn), self._past, self._user)
            else:
                grown = np.concatenate([self._ids, self._after(self._user, len(self._past))])
            if len(grown) <= self._room:
                self._ids, self._unanswered, self._is_rewritten = grown, turn, template.trims_past
                return grown
        self._ids, self._unanswered, self._is_rewritten = self._afresh(turn, template), turn, True
        return self._ids

    def add_reply(self, completion: Completion) -> None:
        """Append what was sampled, with the one end mark that the template gives a past reply."""
        reply = completion.token_ids
        if len(reply) == 0:
            reply = self._model.encode(completion.text)
        elif completion.finish == "stop" and self._is_other_end(reply):
            reply = reply[:-1]
        reply = past_reply(self._model, reply)
        self._ids = np.concatenate([self._ids, reply])
        self._past.append(_PastTurn(self._user, reply, completion.text, self._user_without_list))
        if self._template.trims_past:
            self._drop_lists()
        self._unanswered = None

    def _add_resumed(self, turn: Turn, step: Step) -> None:
        """Append a turn that another episode has played, with the prompt and the reply it had."""
        self.prompt_ids(turn)
        ids, log_probs = np.empty(0, np.int32), np.empty(0, np.float32)
        reply = Completion(ids, log_probs, step.action, "stop", 0)
        if sample := step.sample:
            self._ids, text = sample.prompt_ids, self._model.decode(sample.token_ids)
            reply = replace(reply, token_ids=sample.token_ids, text=text, finish=sample.finish)
        self.add_reply(reply)

    def _locate_message(self) -> tuple[int, int] | None:
        """Return the ``Sample.observation_span`` of the last prompt: its newest message."""
        if not (self._is_rewritten and self._past):
            return None
        with suppress(ModelError):  # a chat template that cannot continue a conversation
            message = self._after(self._user, len(self._past))
            return len(self._ids) - shared_length(self._ids[::-1], message[::-1]), len(self._ids)
        return None

    def _drop_lists(self) -> bool:
        """Take the lists of commands out of all past turns; return whether there were any."""
        has_lists = any(turn.without_list for turn in self._past)
        self._past = [
            _PastTurn(turn.without_list or turn.message, turn.reply_ids, turn.reply)
            for turn in self._past
        ]
        return has_lists

    def _guide(self, guidance: str) -> None:
        """Put ``guidance`` before the next turn, as a system message of its own.

        In a prompt that shows no turn before that one, it ends the first system message. Otherwise,
        if the template ``trims_past``, it begins that turn's message.
        """
        self._guidance, self._before_guidance = guidance, len(self._past)

    def _is_other_end(self, reply: Ids) -> bool:
        """Return whether the model stopped at another of its end tokens than the template's."""
        return reply[-1] != self._model.end_of_turn_id and not self._model.decode(reply[-1:])

    def _after(self, user: str, past_turns: int) -> Ids:
        """Return the ids of a message that follows ``past_turns`` turns, with its guidance."""
        render = partial(self._model.render, continuation=True)
        message: Message = {"role": "user", "content": user}
        plain = render([message])
        if not self._guidance or past_turns != self._before_guidance:
            return plain
        # Some chat templates refuse a system message after the first turn, or leave it out.
        with suppress(ModelError):
            guided = render([{"role": "system", "content": self._guidance}, message])
            if self._model.decode(guided) != self._model.decode(plain):
                return guided
        return render([{"role": "user", "content": f"{self._guidance}\n\n{user}"}])

    def _afresh(self, turn: Turn, template: Template) -> Ids:
        history = template.history
        allowed = len(self._past) if history is None else min(len(self._past), history)
        count = (allowed + 1) // 2
        if allowed == len(self._past) and self._drop_lists():
            count = allowed
        while True:
            self._before_guidance -= len(self._past) - count
            self._is_whole &= count == len(self._past)
            self._past = self._past[len(self._past) - count :]
            system = self._write_system(template, turn)
            ids = self._join(system, self._past, self._user)
            if len(ids) <= self._room:
                return ids
            if count == 0:
                return self._cut_middle(system)
            if not self._drop_lists():
                count //= 2

    def _write_system(self, template: Template, turn: Turn) -> str:
        system = system_text(template, str(turn.info.get("instruction", "")), reply_tag(turn))
        return system if self._is_whole else f"{system}\n\n{describe_lost(turn.info)}".strip()

    def _join(self, system: str, past: list[_PastTurn], user: str) -> Ids:
        texts = [*(turn.message for turn in past), user]
        if self._guidance and self._before_guidance <= 0:
            system = f"{system}\n\n{self._guidance}".strip()
        messages: list[Message] = [{"role": "system", "content": system}] if system else []
        messages.append({"role": "user", "content": texts[0]})
        if self._template.trims_past:
            if self._guidance and 0 < self._before_guidance < len(texts):
                texts[self._before_guidance] = f"{self._guidance}\n\n{texts[self._before_guidance]}"
            for turn, text in zip(past, texts[1:], strict=True):
                answer = drop_thoughts(turn.reply).text.strip() or _NO_ANSWER
                messages.append({"role": "assistant", "content": answer})
                messages.append({"role": "user", "content": text})
            return self._model.render(messages)
        parts = [self._model.render(messages)]
        for count, turn in enumerate(past, start=1):
            parts += [turn.reply_ids, self._after(texts[count], count)]
        return np.concatenate(parts)

    def _cut_middle(self, system: str) -> Ids:
        """Return the newest turn alone, without as much of its middle as does not fit.

        What is asked stands at a message's beginning or at its end, never only in its middle.
        """
        whole, kept = self._user, len(self._user)
        taken = len(self._join(system, [], ""))
        ids = self._join(system, [], whole)
        while len(ids) > self._room and kept > 0:
            # As many characters as the tokens there are room for would hold, and a few less.
            share = max(self._room - taken, 0) / max(len(ids) - taken, 1)
            kept = min(int(kept * share * 0.95), kept - 1)
            start, end = (kept + 1) // 2, len(whole) - kept // 2
            self.left_out = len(self._model.encode(whole[start:end]))
            note = f"\n[... {self.left_out} tokens left out ...]\n"
            self._user = f"{whole[:start]}{note}{whole[end:]}"
            ids = self._join(system, [], self._user)
        if kept > 0:
            return ids
        raise ContextError(
            f"The system message of template `{self._template.name}` alone does not fit into the "
            f"{self._room} prompt tokens of {self._model.name}. Use the template `compact`"
        )


def reply_tag(turn: Turn) -> str:
    """Return the tag that the episode's environment reads replies from."""
    return turn.episode.env.reply_tag if turn.episode.env is not None else "action"


def _family(turn: Turn) -> str | None:
    return turn.episode.env.family if turn.episode.env is not None else None
