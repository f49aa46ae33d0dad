"""The priors of ``priorzero-ppo``: they write its prompts and read its replies.

A prompt shows a state in the form of Open-Reasoner-Zero (ORZ). A jinja template makes the text; it
is given ``instruction``, ``observation``, ``commands``, ``history`` (turns with ``observation``,
``command``, ``reward``, oldest first) and ``compact``. It ends inside an open ``<think>``, and is
encoded as plain text. To models whose template is ``compact`` commands are numbered, and an answer
may be a number. With ``language.kind`` ``transcript`` the prompt is that prior's, and a reply is
one of the listed commands. So it is with ``own``, in the model's own template.
"""

import functools
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import numpy as np

from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import ModelError
from pz_agents.models._choices import Choices
from pz_agents.models.protocol import (
    GenerateRequest,
    LanguageModel,
    encode_after,
)
from pz_agents.priors.language import (
    LanguagePrior,
    LanguageSettings,
    OwnPromptPrior,
    TranscriptPrior,
)
from pz_agents.priors.prompts import drop_reply_format, fit_transcript, shorten, show_forms
from pz_agents.prompting.conversation import spell_command
from pz_agents.types import Ids
from pz_envs.errors import ConfigError
from pz_envs.replies import parse_reply

STOPS = ("</answer>", "User:", "Human:", "Assistant:")
"""A reply ends with the token in which the first of these is complete."""

_BUILT_IN = Path(__file__).with_name("prompt.jinja")
_COMPACT_HISTORY = 3
_COMPACT_CHARS = 300
_COMMAND_TOKENS = 24
"""Most tokens of a reply to a transcript."""

_BOS = "\ufeff"
"""What a template's `bos_token` writes; at the beginning it becomes the model's own, if any."""

_CLOSING = " </think> <answer>"
_NUMBER = re.compile(r"[1-9][0-9]{0,3}")
_FORM = re.compile(r"(?s).*</think>\s*<answer>[^<>]*\S[^<>]*</answer>\s*")
_TAG = re.compile(r"</?(?:think|answer)>")
_CLOSING_TAG = re.compile(r"</(?!think>)(\w+)>")


class PromptSettings(Protocol):
    """The settings of ``priorzero-ppo`` that prompts read."""

    @property
    def prior_settings(self) -> LanguageSettings:
        """The language model and how it is asked."""

    @property
    def prompt_template(self) -> str:
        """The jinja file of the prompt; empty for the built-in one."""

    @property
    def prompt_max_len(self) -> int:
        """Most tokens of a prompt."""

    @property
    def max_new_tokens(self) -> int:
        """Most tokens of a reply."""


class Answer(NamedTuple):
    """What a reply says: the command, None without one, and whether it kept to the form."""

    command: str | None
    well_formed: bool


class AnswerPrior(LanguagePrior):
    """Writes the prompts, reads the replies, and scores the answers behind an empty thought."""

    stops: tuple[str, ...] = STOPS

    def __init__(self, model: LanguageModel, settings: PromptSettings) -> None:
        import jinja2

        super().__init__(model, settings.prior_settings)
        path = Path(settings.prompt_template or _BUILT_IN)
        try:
            self._template_text = path.read_text("utf-8")
            _compile(self._template_text)
        except (OSError, UnicodeDecodeError, jinja2.TemplateError) as error:
            raise ConfigError(f"prompt_template {path} cannot be used: {error}") from error
        self._path = path
        tokenizer = getattr(getattr(model, "chat_tokenizer", None), "tokenizer", None)
        self._bos: int | None = getattr(tokenizer, "bos_token_id", None)
        self.numbered = model.template == "compact"
        self.reply_tokens = min(settings.max_new_tokens, model.max_context // 2)
        self._room = min(settings.prompt_max_len, model.max_context - self.reply_tokens)
        [self._behind] = encode_after(model, "<think>", [_CLOSING])

    def prompt(self, prior_input: PriorInput) -> tuple[str, Ids]:
        """Return the text and the ids of the longest prompt of a state that fits.

        Raises:
            ConfigError: the template names something that it is not given.
            ModelError: not even a prompt without an observation fits.
        """
        if self.settings.history_jump > 1:
            prior_input = self._shown(prior_input)
        if self.numbered:
            prior_input = replace(prior_input, history=prior_input.history[-_COMPACT_HISTORY:])
        elif self.settings.is_native:
            prior_input = show_forms(prior_input)
        for part in shorten(prior_input, _COMPACT_CHARS if self.numbered else None):
            written = self._text(part)
            text = written.removeprefix(_BOS)
            ids = self.model.encode(text)
            if text != written and self._bos is not None:
                ids = np.insert(ids, 0, self._bos)
            if len(ids) <= self._room:
                return text, ids
        raise ModelError(
            f"no prompt of {self._path.name} fits into {self._room} tokens; raise prompt_max_len, "
            "lower max_new_tokens, or take a model with a longer context"
        )

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids that commands are scored behind; see ``LanguagePrior``."""
        ids = np.concatenate([self.prompt(moment)[1], self._behind])
        longest = self._longest(moment.commands)
        if len(ids) + longest > self.model.max_context:
            raise ModelError(
                f"a command of {longest} tokens does not fit behind a prompt of {len(ids)} into "
                f"{self.model.name}'s context of {self.model.max_context}; lower prompt_max_len"
            )
        return ids

    def candidates(self, commands: Sequence[str]) -> list[Ids]:
        """Return the ids of each command's answer, its closing tag included."""
        answers = [f" {answer} </answer>" for answer in self.answers(commands)]
        return encode_after(self.model, "<answer>", answers)

    def answers(self, commands: Sequence[str]) -> list[str]:
        """Return the shortest answer that means each command."""
        if not self.numbered:
            return list(commands)
        return [str(number) for number in range(1, len(commands) + 1)]

    def choices(self, commands: Sequence[str]) -> Choices:
        """Return the replies that may be sampled; none, since a reply is free."""
        return ()

    def read(self, reply: str, commands: Sequence[str]) -> Answer:
        """Return what ``reply`` says in a state with these commands."""
        command = parse_reply(reply, "answer", "tags").command
        if command is not None:
            command = " ".join(command.split())
            if self.numbered and _NUMBER.fullmatch(command) and int(command) <= len(commands):
                command = commands[int(command) - 1]
        formed = _FORM.fullmatch(reply) is not None and len(_TAG.findall(reply)) == 3
        return Answer(command or None, formed)

    def _request_proposal(self, prior_input: PriorInput) -> GenerateRequest:
        return GenerateRequest(self.prompt(prior_input)[1], self.reply_tokens, 0, stops=self.stops)

    def _read_proposals(self, reply: str, prior_input: PriorInput) -> list[str]:
        return [self.read(reply, prior_input.commands).command or ""]

    def _text(self, prior_input: PriorInput) -> str:
        import jinja2

        values = {
            "bos_token": _BOS,
            "compact": self.numbered,
            "instruction": drop_reply_format(prior_input),
            "observation": prior_input.observation,
            "commands": prior_input.commands,
            "history": [
                {"observation": seen.strip(), "command": command, "reward": f"{reward:g}"}
                for seen, command, reward in prior_input.history
            ],
        }
        try:
            return str(_compile(self._template_text).render(values))
        except jinja2.TemplateError as error:
            raise ConfigError(
                f"prompt_template {self._path}: {error}. It may use {', '.join(values)}"
            ) from error


@functools.cache
def _compile(text: str) -> Any:
    """Return a Jinja template. A prior keeps only its text, since a template cannot be copied."""
    import jinja2

    return jinja2.Environment(trim_blocks=True, undefined=jinja2.StrictUndefined).from_string(text)


class _TranscriptAnswerPrior(TranscriptPrior):
    """Takes the place of ``AnswerPrior`` for kind ``transcript``: a reply is one bare command."""

    stops = ("\n",)

    def __init__(self, model: LanguageModel, settings: PromptSettings) -> None:
        super().__init__(model, settings.prior_settings)
        self.reply_tokens = min(settings.max_new_tokens, _COMMAND_TOKENS)
        self._room = min(settings.prompt_max_len, model.max_context - self.reply_tokens)

    def prompt(self, prior_input: PriorInput) -> tuple[str, Ids]:
        """Return the text and the ids of the longest transcript of a state that fits."""
        return fit_transcript(self.model, self._shown(prior_input), self._room)

    def choices(self, commands: Sequence[str]) -> Choices:
        """Return the replies that may be sampled, where the model can keep to them.

        The prompt does not list the commands, so a free reply is seldom an admissible one.
        """
        return _as_choices(self, commands)

    def read(self, reply: str, commands: Sequence[str]) -> Answer:
        """Return the first line of ``reply``; it keeps to the form if the line has ended."""
        line, line_break, _ = reply.partition("\n")
        command = " ".join(line.split())
        return Answer(command or None, bool(command and line_break))


class _OwnAnswerPrior(OwnPromptPrior):
    """Takes the place of ``AnswerPrior`` for kind ``own``: the model replies as it plays."""

    stops = ()

    def __init__(self, model: LanguageModel, settings: PromptSettings) -> None:
        super().__init__(model, settings.prior_settings)
        self.reply_tokens = settings.max_new_tokens

    def prompt(self, prior_input: PriorInput) -> tuple[str, Ids]:
        """Return the text and the ids of the episode's conversation so far."""
        ids = self.prefix(prior_input)
        return self.model.decode(ids), ids

    def choices(self, replies: Sequence[str]) -> Choices:
        """Return the replies that may be sampled, where the model can keep to them."""
        return _as_choices(self, replies)

    def read(self, reply: str, commands: Sequence[str]) -> Answer:
        """Return the command in ``reply``: in the tag that it closes last, or bare."""
        tag = ["action", *_CLOSING_TAG.findall(reply)][-1]
        command = parse_reply(
            spell_command(self.writer.template, reply, tag, commands), tag
        ).command
        return Answer(command or None, bool(command))


def _as_choices(prior: LanguagePrior, replies: Sequence[str]) -> Choices:
    if not getattr(prior.model, "can_choose", False):
        return ()
    return tuple(tuple(ids.tolist()) for ids in prior.candidates(replies))


def make_answer_prior(
    model: LanguageModel, settings: PromptSettings
) -> AnswerPrior | _TranscriptAnswerPrior | _OwnAnswerPrior:
    """Return the prior of ``priorzero-ppo`` that ``language.kind`` names."""
    if settings.prior_settings.kind == "own":
        return _OwnAnswerPrior(model, settings)
    is_transcript = settings.prior_settings.kind == "transcript"
    return (_TranscriptAnswerPrior if is_transcript else AnswerPrior)(model, settings)
