"""The length of a served model's context: what is known of it, and what a refusal suggests.

A length that the server names is kept at once. Any other is a guess. It holds for the refused
request alone, and is kept only once that request has been shortened and answered.
"""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, replace

from pz_agents.models.openai.connection import TooLongError
from pz_agents.models.protocol import API_REPLY_TOKENS, reserve_reply

_UNBOUNDED = 2**24
"""Stands for a context that nobody has told: no prompt is shortened for it."""
_LONG_PROMPT = 8192
_REPLY_STEP = 1024
_SHORTEST_GUESS = 1024
"""No served model has a shorter context, so a lower guess comes from another kind of refusal."""
_SHARE_KEPT = 0.8
"""How much of a refused prompt is sent in the next try."""

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Estimate:
    """A context of ``tokens``, or None if nobody has told it.

    density: the server's tokens for each of pz's ids, in a prompt of ``measured_at`` ids.
    """

    tokens: int | None
    density: float = 1.0
    measured_at: int = 0

    @property
    def ids(self) -> int:
        """Most ids of prompt and reply together."""
        return _UNBOUNDED if self.tokens is None else int(self.tokens / self.density)

    def bound_reply(self, prompt: int, limit: int) -> int:
        """Return the reply limit to send after ``prompt`` ids. Only the default one is lowered."""
        if limit != API_REPLY_TOKENS:
            return limit
        # The server may count twice as many tokens as pz.
        left = (self.ids - 2 * prompt) // _REPLY_STEP * _REPLY_STEP
        return min(limit, max(left, reserve_reply(limit, self.ids)))


@dataclass(slots=True)
class Trial:
    """The ``guess`` with which one refused request is tried again.

    is_rewritten: the agent writes its prompt again, so the model need not drop messages.
    is_doubtful: the refusal may have been a temporary error, so the guess is never kept.
    has_default_reply: the request's reply limit follows the context.
    refused_prompt: the ids of the longest prompt that was refused.
    """

    guess: Estimate | None = None
    is_rewritten: bool = False
    is_doubtful: bool = False
    has_default_reply: bool = False
    refused_prompt: int = 0


class ContextLength:
    """The context of the model ``name``: the ``given`` one, or what ``look_up`` finds."""

    def __init__(self, name: str, given: int | None, look_up: Callable[[], int | None]) -> None:
        self._name, self._look_up = name, look_up
        self._kept = Estimate(given)
        self._most_ids = self._most_tokens = 0  # of the requests that were answered
        self._has_warned = False
        self._lock = threading.Lock()

    def estimate(self, trial: Trial | None = None) -> Estimate:
        """Return what is known, or the guess of a ``trial`` if that is lower."""
        if self._kept.tokens is None and (tokens := self._look_up()):
            with self._lock:
                self._kept = replace(self._kept, tokens=self._kept.tokens or tokens)
        kept, guess = self._kept, trial and trial.guess
        return guess if guess and (kept.tokens is None or guess.ids < kept.ids) else kept

    def note_refusal(self, trial: Trial, error: TooLongError, prompt: int, reply: int) -> None:
        """Lower the guess of ``trial`` below a request of so many ids, which was too long."""
        trial.is_doubtful |= error.is_guess
        trial.refused_prompt = max(trial.refused_prompt, prompt)
        named = 0 if error.is_guess else error.context
        with self._lock:
            if named > self._most_tokens and named < (self._kept.tokens or named + 1):
                self._kept = replace(self._kept, tokens=named)
                _logger.info("%s has a context of %d tokens", self._name, named)
        known, ids = self.estimate(trial), int(_SHARE_KEPT * prompt) + reply
        if trial.has_default_reply and not named and reply > prompt:
            ids = prompt + reply // 2  # the reply's limit is the likelier cause
        if error.is_guess and 0 < error.context < prompt + reply:
            trial.guess = replace(known, tokens=error.context)
        elif known.tokens is None:
            trial.guess = replace(known, tokens=int(ids * known.density))
        elif prompt + reply <= known.ids:
            trial.guess = Estimate(known.tokens, known.tokens / ids, prompt)

    def note_answer(self, trial: Trial, prompt: int, reply: int, tokens: int) -> None:
        """Learn from an answered request of so many ids, of whose prompt ``tokens`` were read."""
        with self._lock:
            kept, guess = self._kept, trial.guess
            least = max(_SHORTEST_GUESS, _SHARE_KEPT * self._most_ids)
            if guess and trial.is_doubtful:
                if not self._has_warned:
                    _logger.warning(
                        "%s failed with status 500 or a limit per minute until a request was "
                        "shortened to about %d tokens. Later requests are sent whole",
                        *(self._name, guess.ids),
                    )
                self._has_warned = True
            elif guess and guess.ids >= least and (kept.tokens is None or guess.ids < kept.ids):
                self._kept = guess
                _logger.warning(
                    "%s refused a prompt as too long, so prompt and reply are kept within about "
                    "%d tokens. If it has more, add ?context=N to it",
                    *(self._name, guess.ids),
                )
            elif kept.measured_at < prompt <= kept.ids:
                # In a short prompt the excess may be the server's own text, which does not grow.
                excess = max(tokens - prompt, 0) / max(
                    prompt, kept.tokens / 4 if kept.tokens else _LONG_PROMPT
                )
                self._kept = Estimate(kept.tokens, 1 + excess, prompt)
            self._most_ids = max(self._most_ids, prompt + reply)
            self._most_tokens = max(self._most_tokens, tokens)
