"""The section `language` of a run: which model gives the prior, and how it is asked."""

import sys
from typing import Literal, Self

from pydantic import Field, field_validator, model_validator

from pz_agents.config import Settings
from pz_agents.priors.own_prompt import reads_transcripts
from pz_agents.priors.served import is_chat_only
from pz_agents.prompting.conversation import NATIVE

AUTO, LEARNED, RANDOM_WEIGHTS = "auto", "learned", "learned-random"
"""The kinds that are no ``LanguagePrior``; ``planner/guided/`` has them."""

SCORING = ("score", "reason", "transcript", "own")
"""The kinds that need log-probs of given tokens."""

RANKING = ("generate", "rank")
"""The kinds that read a ranked list."""

_LONG_REPLY = 4096
"""Tokens for a list or a proposal of a model that may reason at length before it."""


class LanguageSettings(Settings):
    """Which language model gives the prior, and how it is asked."""

    model: str = "tiny"
    """``tiny``, a folder, a name of the hub; see ``pz_agents.models``."""
    kind: str = "score"
    """``score`` scores every command; ``reason`` does so after the model has thought aloud;
    ``generate`` lets the model write a ranked list; ``rank`` does too, but weighs its first command
    more and rules out none; ``transcript`` scores behind a short prompt that the fine-tuned rankers
    know; ``own`` scores zero-shot, behind the prompt that the model plays with, and sets
    `reduction` and `history` itself; ``learned`` trains a head on the frozen model's vectors, and
    ``learned-random`` is its control with random weights; ``auto``, for the planner, takes ``own``
    or ``learned`` after a short look; ``path/file.py:Name`` is a prior of yours. A server that
    cannot score gets ``rank`` in place of a kind that scores."""
    reduction: Literal["mean", "sum"] = "mean"
    """A command's score: the mean of its tokens' log-probs, terminator included, or their sum."""
    history: int = Field(default=25, ge=0)
    """Most past turns that the prompt shows; fewer where they do not fit."""
    max_new_tokens: int = Field(default=256, ge=1)
    """Most tokens of a ranked list or of a line of reasoning. At this default, a server that cannot
    score gets up to 4,096, unless `kind` names ``generate`` or ``rank``. With `template`
    ``native``, so do the kinds ``generate``, ``rank`` and ``own`` of any model."""
    top: int = Field(default=5, ge=1)
    """Length of the ranked list that the kinds ``generate`` and ``rank`` ask for."""
    tries: int = Field(default=3, ge=1)
    """Attempts, each with its own seed, before the prior of a state counts as failed."""
    seconds: float = Field(default=30.0, gt=0)
    """No further attempt starts later than this many seconds after the first."""
    history_jump: int = Field(default=1, ge=1)
    """The oldest past turns leave the prompt this many at a time. In between, vLLM or a CPU
    reads only what is new. 13 suits a history of 25."""
    list_commands: bool = True
    """Whether prompts of ``score``, ``reason`` and ranked lists show the admissible commands."""
    propose: Literal["auto", "blanks", "always", "never", "sample"] = "auto"
    """When the model writes commands that join the admissible ones at the root. ``auto``: in a
    state that has none. ``blanks``: also, with the tree search, to fill in a command's blank, such
    as WebShop's query. ``sample``, for `root.mode=improve`: as ``auto``, but anew in every turn,
    with the greedy reply and the thoughts. The planner takes no proposals."""
    proposals: int = Field(default=8, ge=1, le=256)
    """Commands that the model is asked for at a time: as one ranked list with the kinds
    ``generate`` and ``rank``, and else as so many samples."""
    template: str | None = None
    """The prompt template of the kind ``own``, such as `brief`; None: the model's own. With
    `native`, the other kinds too show forms in place of example commands and of a huge list."""

    @property
    def is_native(self) -> bool:
        """Whether the model is asked as the template ``native`` asks a pretrained chat model."""
        return self.template == NATIVE

    @property
    def reasoning(self) -> bool:
        """Whether the model thinks aloud before its commands are scored."""
        return self.kind == "reason"

    @property
    def ranks(self) -> bool:
        """Whether the model writes a ranked list."""
        return self.kind in RANKING

    @property
    def is_learned(self) -> bool:
        """Whether the prior is a head on the model's vectors."""
        return self.kind in (LEARNED, RANDOM_WEIGHTS)

    def as_asked(self) -> LanguageSettings:
        """Return these settings with what kind ``own``, ``native`` or a chat API decides."""
        if self.kind in SCORING and is_chat_only(self.model):
            return self.as_ranking()
        if self.kind != "own":
            return self._with_long_replies() if self.is_native and self.ranks else self
        asked = {"reduction": "sum", "history": sys.maxsize, "history_jump": 1}
        if reads_transcripts(self.model):
            asked |= {"kind": "transcript", "history": 2}
        settings = self._with_long_replies() if self.is_native else self
        return settings.model_copy(update=asked)

    def as_ranking(self) -> LanguageSettings:
        """Return the settings for a server that cannot score."""
        return self._with_long_replies().model_copy(update={"kind": "rank"})

    def _with_long_replies(self) -> LanguageSettings:
        is_default = self.max_new_tokens == type(self).model_fields["max_new_tokens"].default
        return self.model_copy(update={"max_new_tokens": _LONG_REPLY}) if is_default else self

    @model_validator(mode="after")
    def _check_jump(self) -> Self:
        if self.history_jump > max(self.history, 1):
            raise ValueError(
                f"history_jump={self.history_jump} is more than history={self.history}; lower it"
            )
        return self

    @field_validator("kind")
    @classmethod
    def _check_kind(cls, kind: str) -> str:
        known = (*SCORING, *RANKING, LEARNED, RANDOM_WEIGHTS, AUTO)
        if kind not in known and ":" not in kind:
            raise ValueError(f"a prior is {', '.join(known)} or path/file.py:Name")
        return kind
