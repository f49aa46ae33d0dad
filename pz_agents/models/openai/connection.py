"""Sends one request to an OpenAI-compatible server until it is answered or refused for good.

A failure that may pass is repeated, a rate limit is waited for, and a refusal of an adaptable field
changes how that field is sent (``Habits``). Every try passes the meter.
"""

from __future__ import annotations

import functools
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from pz_agents.errors import ModelError, NoAccessError, RefusedError
from pz_agents.models.metering import Answered, Meter, Spending
from pz_agents.models.openai.refusals import (
    Habits,
    Refusal,
    context_length,
    denies_access,
    is_out_of_tokens,
    is_over_quota,
    is_spent,
    needs_no_reasoning,
    parse_refusal,
    pause_of,
    read_refusal,
)
from pz_agents.models.openai.replies import first_choice, is_aborted, read_usage
from pz_agents.models.openai.responses import read_token_limit
from pz_envs.errors import require
from pz_envs.platforms import raise_open_file_limit

USUAL_KEY = "OPENAI_API_KEY"

_SHORTEST_PAUSE, _LONGEST_PAUSE = 0.5, 8.0
_LONGEST_WAIT = 600.0
"""Seconds that a request waits between its tries, all together."""

_logger = logging.getLogger(__name__)


class OutOfTokensError(RefusedError):
    """The model used all the tokens of a reply before it said anything."""


class TooLongError(RefusedError):
    """A request was longer than the server's ``context``; 0: it did not say how long that is."""

    context = 0


class Connection:
    """The model ``name`` at ``url``; ``left_out`` are adaptable fields that are never sent.

    Raises:
        ConfigError: the package ``openai`` is not installed.
        ModelError: the user has named a variable ``key_env`` that is not set.
    """

    def __init__(
        self,
        name: str,
        url: str,
        *,
        timeout: float,
        retries: int,
        left_out: frozenset[str],
        key_env: str,
    ) -> None:
        if key_env != USUAL_KEY and not os.environ.get(key_env):
            raise ModelError(f"key_env={key_env}: that environment variable is not set")
        self._key_env = key_env
        self._openai = require("openai", "pz-agents[openai]")
        self._name, self._url, self._timeout, self._retries = name, url, timeout, retries
        raise_open_file_limit()  # a connection for each request in flight
        self._client = self._openai.OpenAI(
            base_url=url,
            api_key=os.environ.get(key_env) or "none",
            timeout=timeout,
            max_retries=0,  # `send` repeats, for it knows which refusals to wait for
        )
        self._habits = Habits(left_out=left_out)
        self._lock = threading.Lock()

    @functools.cached_property
    def card(self) -> Mapping[str, Any]:
        """The model's entry in the server's ``/models``; empty if there is none."""
        client = self._client.with_options(timeout=min(self._timeout, 10.0))
        try:
            cards = [card.model_dump() for card in client.models.list().data or ()]
        except (self._openai.OpenAIError, AttributeError, TypeError, ValueError):
            return {}  # what is wrong with the server is said when it is asked for a reply
        own = [card for card in cards if str(card.get("id")).endswith(self._name)] or cards[:1]
        return own[0] if own else {}

    def send(
        self,
        route: str,
        fixed: Mapping[str, Any],
        adaptable: Mapping[str, Any],
        meter: Meter,
        prompt_tokens: int,
        translate: Callable[[Mapping[str, Any]], dict[str, Any]] = dict,
    ) -> Answered:
        """Return the server's answer, and the fields with which it was asked in the end.

        Args:
            route: such as ``/chat/completions``.
            fixed: fields whose refusal is an error.
            adaptable: fields that are renamed, bounded or left out once the server refuses them.
            meter: counts every try.
            prompt_tokens: an estimate, which is billed for a try that times out.
            translate: makes the route's body of the fields.

        Raises:
            RefusedError: the server refuses this request.
            NoAccessError: it would refuse every request.
            ModelError: it cannot be reached, or answers what cannot be read.
        """
        tries = _Tries(self._retries)
        while True:
            habits = self._habits
            sent = {**habits.apply(fixed, adaptable), "model": self._name}
            meter.admit()
            try:
                answer = self._client.post(route, body=translate(sent), cast_to=object)
                meter.add(read_usage(answer))
                failure = _failure_in(answer)
                if failure is None:
                    return Answered(answer, sent)
                status, refusal = failure
            except self._openai.APIStatusError as error:
                status, refusal = error.status_code, parse_refusal(error.response)
            except self._openai.APIConnectionError as error:
                if type(error.__cause__).__name__ == "ReadTimeout":  # the server has got it
                    meter.add(Spending(prompt_tokens, read_token_limit(sent) or 0, requests=1))
                if tries.failures == self._retries:
                    raise ModelError(self._describe_silence(error)) from error
                status, refusal = 503, Refusal(None, "")
            except (self._openai.OpenAIError, ValueError) as error:
                raise ModelError(f"{self._url} answered what cannot be read: {error}") from error
            if (pause := tries.pause(status, refusal)) is not None:
                time.sleep(pause)
                continue
            problem = self._describe_refusal(status, refusal)
            _raise_if_final(problem, status, refusal)
            change = habits.after(refusal, adaptable, sent.get("messages", ()), sent)
            if not self._learn(habits, change):
                raise RefusedError(problem, status, refusal.body)

    def _learn(self, habits: Habits, change: tuple[Habits, str] | None) -> bool:
        """Return whether there is another way to ask than with ``habits``, which were refused."""
        with self._lock:
            if self._habits is not habits:
                return True  # another request has learned something in the meantime
            if change is not None:
                self._habits, difference = change
                _logger.warning("%s at %s: %s", self._name, self._url, difference)
            return change is not None

    def _describe_refusal(self, status: int, refusal: Refusal) -> str:
        hint = f"See what it serves: curl {self._url}/models"
        if needs_no_reasoning(refusal):
            hint = "Add ?api=responses or ?reasoning_effort=none to the model"
        elif "v1/responses" in refusal.text:
            hint = "The option ?api=responses or ?api=chat of the model chooses the API"
        elif status != 404 and denies_access(status, refusal):
            hint = f"Look at the account of the key in {self._key_env}"
        return (
            f"{self._url} refused a request for `{self._name}` with status {status}: "
            f"{refusal.text[:300]}. {hint}"
        )

    def _describe_silence(self, error: Exception) -> str:
        url, tries = self._url, self._retries + 1
        if isinstance(error, self._openai.APITimeoutError):
            return (
                f"{url} did not answer within {self._timeout:g} s, {tries} times. Raise `timeout` "
                "in the spec, or ask for fewer tokens"
            )
        return (
            f"No connection to {url}, tried {tries} times. Is the server up? Try: curl {url}/models"
        )


def _raise_if_final(problem: str, status: int, refusal: Refusal) -> None:
    """Raise the error of a refusal that no other spelling of the request would avoid."""
    if denies_access(status, refusal):
        raise NoAccessError(problem)
    if is_out_of_tokens(refusal):
        raise OutOfTokensError(problem, status, refusal.body)
    if (context := context_length(refusal)) is not None:
        error = TooLongError(problem, status, refusal.body)
        error.context = context
        raise error


def _failure_in(answer: Any) -> tuple[int, Refusal] | None:
    """Return the status and the refusal that an answer with status 200 stands for, if any."""
    choice = first_choice(answer)
    if is_aborted(choice):
        reason = choice["finish_reason"]
        return 503, Refusal(None, f"the reply was given up (finish_reason `{reason}`)")
    error = answer.get("error") if isinstance(answer, Mapping) else None
    return read_refusal(error) if error and not choice else None


@dataclass(slots=True)
class _Tries:
    """How often a request has failed, and how long it has waited for a limit of rate."""

    retries: int
    failures: int = 0
    limits: int = 0
    waited: float = 0.0

    def pause(self, status: int, refusal: Refusal) -> float | None:
        """Return the seconds after which to ask again just so; None: it would not help."""
        limited = status == 429
        if limited and (is_spent(refusal) or is_over_quota(refusal)):
            return None
        passes = status >= 500 or status in (408, 409, 425)
        if not limited and (self.failures == self.retries or not passes):
            return None
        tries = self.limits if limited else self.failures
        asked = pause_of(refusal)
        pause = min(_SHORTEST_PAUSE * 2.0**tries, _LONGEST_PAUSE)
        pause = pause if asked is None else max(asked, _SHORTEST_PAUSE)
        if self.waited + pause > _LONGEST_WAIT:
            return None
        self.waited += pause
        self.limits += limited
        self.failures += not limited
        return pause
