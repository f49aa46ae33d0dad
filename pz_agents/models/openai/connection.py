"""Sends one request to an OpenAI-compatible server until it is answered or refused for good.

A failure that may pass is repeated, and a rate limit is waited for; neither changes any reply.
After a wrong request, an adaptable field is sent in another way. That becomes one of the ``Habits``
only once the changed request is answered. Every try passes the meter and the request's record.
Every try waits for room in the ``Throttle``, which learns from its end.
A refusal that would end the run is tested first: see ``access.py``.
"""

import functools
import itertools
import json
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pz_agents.config.keys import OPENAI_KEY
from pz_agents.errors import Failure, ModelError, NoAccessError, RefusedError
from pz_agents.models.billing import Billing
from pz_agents.models.metering import Answered, Meter
from pz_agents.models.openai.access import Access, choose_key_variable, shrink_probe, write_probe
from pz_agents.models.openai.cut_prompts import CutWatch
from pz_agents.models.openai.refusals import (
    Habits,
    Kind,
    Refusal,
    classify,
    classify_persistent,
    context_length,
    is_over_quota,
    needs_no_reasoning,
    parse_refusal,
    pause_of,
    read_refusal,
)
from pz_agents.models.openai.replies import (
    first_choice,
    is_aborted,
    is_blank,
    objects_in,
    read_cost,
    read_tier,
    read_usage,
)
from pz_agents.models.openai.responses import TOKEN_LIMITS, read_response, read_token_limit
from pz_agents.models.openai.token_rate import TokenRate, is_cut
from pz_agents.models.prices import Spending, find_known_model
from pz_agents.models.protocol import Usage
from pz_agents.models.records import Record
from pz_agents.models.throttle import OVERLOADED, Throttle, Ticket
from pz_envs.errors import require
from pz_envs.platforms import raise_open_file_limit

AZURE_ADVICE = (
    "For Azure, write openai:DEPLOYMENT@https://RESOURCE.openai.azure.com/openai/v1?key_env=NAME, "
    "which needs no api-version"
)

_SHORTEST_PAUSE, _LONGEST_PAUSE = 0.5, 8.0
_LONGEST_WAIT = 600.0
"""Seconds that a request waits between its tries, all together, while none is answered."""
_RECENT_SECONDS = 300.0
"""How long an answer to another process shows that the key is valid."""
_QUOTA_SECONDS = 75.0
"""How long a 429 for spent credit is repeated. Some vendors word a limit per minute like that."""
_ACCESS_SECONDS = 1.5
"""How long other refusals of a key that has been answered are repeated: twice."""
_LEAST_TIMEOUT, _USUAL_TIMEOUT, _LONGEST_TIMEOUT = 120.0, 600.0, 3600.0
_SECONDS_PER_TOKEN = 0.125
_LONGEST_REPLY = 131_072
"""The tokens that are reserved for a request without a limit."""
_BROKEN_REPLY = "(a reply that the server could not parse)"
_MOST_LISTINGS, _MOST_PAGES = 3, 50
_NOT_RECORDED = ("model", "messages", "input", "instructions", "prompt", "tools")

_logger = logging.getLogger(__name__)


class OutOfTokensError(RefusedError):
    """The model used all the tokens of a reply before it said anything."""


class TooLongError(RefusedError):
    """A request was longer than the server's ``context``; 0: it did not say how long that is.

    ``is_guess``: it was a temporary error or a limit per minute, so later requests learn nothing.
    """

    failure: Failure = "context"
    context = 0
    is_guess = False


class Connection:
    """The model ``name`` at ``url``; ``left_out`` are adaptable fields that are never sent.

    Without a ``timeout``, the time for one try grows with the request's token limit. Of the
    ``retries``, at most ``timeout_retries`` follow a timeout, since the server may bill those.
    ``complete_usage`` returns what an answer to a prompt of so many tokens is billed.

    Raises:
        ConfigError: the package ``openai`` is not installed.
        ModelError: the user has named a variable ``key_env`` that is not set.
    """

    def __init__(
        self,
        name: str,
        url: str,
        *,
        timeout: float | None,
        retries: int,
        timeout_retries: int,
        left_out: frozenset[str],
        key_env: str | None,
        throttle: Throttle,
        complete_usage: Callable[[Any, int], Spending],
    ) -> None:
        self._key_env = choose_key_variable(url, key_env)
        self._timeout_retries, self._billing = timeout_retries, Billing(find_known_model(name, url))
        self._openai = require("openai", "pz-agents[openai]")
        self._name, self._url, self._timeout, self._retries = name, url, timeout, retries
        raise_open_file_limit()  # a connection for each request in flight
        key, headers = os.environ.get(self._key_env or "") or "none", {}
        if self._key_env != OPENAI_KEY:  # the client would add these from OpenAI's variables
            headers = dict.fromkeys(("OpenAI-Organization", "OpenAI-Project"), self._openai.Omit())
            headers["Authorization"] = f"Bearer {key}"
        self._client = self._openai.OpenAI(
            base_url=url,
            api_key=key,
            default_headers=headers,
            max_retries=0,  # `send` repeats, for it knows which refusals to wait for
        )
        self._habits = Habits(left_out=left_out)
        self._throttle, self._complete_usage = throttle, complete_usage
        self._told: set[str] = set()
        self._cuts, self._access, self._token_rate = CutWatch(), Access(), TokenRate()
        self._lock = threading.Lock()
        self._card: Mapping[str, Any] | None = None
        self._listings, self._may_list = 0, True
        self._listing = threading.Lock()

    @property
    def card(self) -> Mapping[str, Any]:
        """The model's entry in the server's ``/models``; empty if there is none.

        If the server was away, it is asked again once it has answered a request.
        """
        with self._listing:
            if self._card is None and self._may_list and self._listings < _MOST_LISTINGS:
                self._listings, self._may_list = self._listings + 1, False
                cards = self._list_cards()
                self._card = None if cards is None else _find_card(self._name, cards)
        return self._card or {}

    def _list_cards(self) -> list[Mapping[str, Any]] | None:
        """Return the entries on all pages of ``/models``; None after a failure that may pass."""
        cards: list[Mapping[str, Any]] = []
        options: dict[str, Any] = {"timeout": min(self._timeout or 10.0, 10.0)}
        for _ in range(_MOST_PAGES):
            try:
                page = self._client.get("/models", cast_to=object, options=options)
            except self._openai.APIStatusError as error:
                kind = classify(*parse_refusal(error.response))
                return None if kind == "passing" else []
            except self._openai.APIConnectionError:
                return None
            except self._openai.OpenAIError, ValueError:
                return []  # what is wrong with the server is said when it is asked for a reply
            page = page if isinstance(page, Mapping) else {"data": page}
            cards += objects_in(page.get("data"))
            if not (page.get("has_more") and cards):
                break
            options["params"] = {"after_id": page.get("last_id") or cards[-1].get("id")}
        return cards

    def send(
        self,
        route: str,
        fixed: Mapping[str, Any],
        adaptable: Mapping[str, Any],
        meter: Meter,
        record: Record,
        translate: Callable[[Mapping[str, Any]], dict[str, Any]] = dict,
    ) -> Answered:
        """Return the server's answer, and the fields with which it was asked in the end.

        Args:
            route: such as ``/chat/completions``.
            fixed: fields whose refusal is an error.
            adaptable: fields that are renamed, bounded or left out once the server refuses them.
            meter: counts every try.
            record: gets what was sent and read.
            translate: makes the route's body of the fields.

        Raises:
            RefusedError: the server refuses this request.
            NoAccessError: it would refuse every request.
            ModelError: it cannot be reached, or answers what cannot be read.
        """
        tries = _Tries(self._retries)
        lessons = [(self._habits, "")]  # each way to ask, with what is new in it
        is_guess = False
        may_lower = fixed.keys().isdisjoint(TOKEN_LIMITS)
        while True:
            habits = lessons[-1][0]
            sent = {**habits.apply(fixed, adaptable), "model": self._name}
            lowered = self._token_rate.lower_limit(sent) if may_lower else {}
            body = translate({**sent, **lowered})
            with self._access.count_open():
                answer, status, refusal = self._try(route, body, meter, record, tries)
            if refusal is None and lowered and is_cut(answer, read_token_limit(body)):
                may_lower = False
                continue
            if refusal is None:
                self._keep(lessons, is_guess=is_guess)
                return Answered(answer, sent)
            kind = classify(status, refusal)
            if kind == "out_of_tokens" and lowered:
                may_lower = False
                continue
            if kind == "out_of_tokens":  # the server has taken the fields
                self._keep(lessons, is_guess=is_guess)
            pause = self._choose_pause(kind, status, refusal, meter, tries)
            if (kind, status) == ("no_access", 403) and not self._access.is_lost:
                tries.forbidden += 1
                if tries.forbidden == 1:  # only a second refusal is worth a probe
                    time.sleep(_SHORTEST_PAUSE)
                    continue
                kind = self._find_cause(route, body, meter, record)
            if kind == "no_access":
                pause = self._pause_for_access(status, meter, tries)
            if pause is not None:
                if status == 429 and pause:
                    meter.note_rate_limit(pause)
                time.sleep(pause)
                continue
            guess = classify_persistent(status, refusal) if kind == "passing" else None
            if "wrong_request" in (kind, guess) and (
                lesson := habits.after(refusal, adaptable, sent.get("messages", ()), sent)
            ):
                lessons.append(lesson)
                is_guess = is_guess or guess is not None
                continue
            if guess == "too_long":
                record.refusal = kind
                error = TooLongError(
                    self._describe_refusal(kind, status, refusal), status, refusal.body
                )
                error.failure, error.is_guess = "no_reply", True
                raise error
            problem = self._describe_refusal(kind, status, refusal)
            # A limit of rate that outlasts the longest wait would fail every episode.
            record.refusal = kind = "no_access" if (kind, status) == ("passing", 429) else kind
            raise _as_error(kind, problem, status, refusal)

    def _choose_pause(
        self, kind: Kind, status: int, refusal: Refusal, meter: Meter, tries: _Tries
    ) -> float | None:
        """Return ``tries.pause``. A rate limit is waited for as long as others are answered."""
        if status != 429:
            return tries.pause(kind, status, refusal)
        if self._access.answers > tries.answers:
            tries.wait_anew(self._access.answers)
        if kind != "passing":
            return tries.pause(kind, status, refusal)
        self._token_rate.note_rate_limit(refusal)
        pause = tries.pause(kind, status, refusal)
        if pause is None and meter.find_last_answer() > tries.waits_since:  # in another process
            tries.wait_anew(self._access.answers)
            return tries.pause(kind, status, refusal)
        return pause

    def _find_cause(
        self, route: str, body: Mapping[str, Any], meter: Meter, record: Record
    ) -> Kind:
        """Return whether status 403 is about the prompt, another part of ``body``, or the key."""

        def send(probe: Mapping[str, Any]) -> Kind | None:
            billed = Record(self._name)
            _, status, refusal = self._try(route, probe, meter, billed, _Tries(retries=1))
            if billed.usd:
                record.usd = round((record.usd or 0.0) + billed.usd, 9)
            return classify(status, refusal) if refusal else None

        probe = write_probe(body)
        if send(probe) in (None, "out_of_tokens"):
            return "withheld"
        kind = send(shrink_probe(probe))
        has_access = self._access.answers > 0 if kind == "passing" else kind != "no_access"
        return "wrong_request" if has_access else "no_access"

    def _pause_for_access(self, status: int, meter: Meter, tries: _Tries) -> float | None:
        """Return the seconds after which to repeat a refusal of the key; None: it is final."""
        access, pause = self._access, None
        if not access.is_lost and (
            access.wait_for_answer() or time.time() - meter.find_last_answer() < _RECENT_SECONDS
        ):
            pause = tries.pause_for_access(status)
        access.is_lost = pause is None
        return pause

    def _try(
        self, route: str, body: Mapping[str, Any], meter: Meter, record: Record, tries: _Tries
    ) -> tuple[Any, int, Refusal | None]:
        """Send ``body`` once; return the answer, its status, and the refusal that it stands for."""
        bound = _bound_tokens(body)
        with (
            self._throttle.request() as ticket,
            meter.admit(lambda: self._billing.find_worst(meter, bound)),
            meter.record_request(self._billing.find_unanswered(meter, bound)),
        ):
            ticket.sent = time.monotonic()
            answer, status, refusal = self._post(route, body, meter, record, tries, ticket)
            ticket.is_overloaded = status in OVERLOADED
            kind = refusal and classify(status, refusal)
            if kind == "out_of_tokens":
                self._token_rate.note_reply(limit := read_token_limit(body) or 0)
                self._bill_unanswered(meter, record, limit)
            elif refusal and kind == "broken_reply":
                self._bill_unanswered(meter, record, len(refusal.text) // 4)
                self._warn_once(kind, f"a malformed reply counts as a move: {refusal.text[:200]}")
                answer, status, refusal = _write_broken_reply(route), 200, None
            if refusal is None:
                self._may_list = True
                self._access.add_answer()
                ticket.latency = time.monotonic() - ticket.sent
        return answer, status, refusal

    def _bill_unanswered(self, meter: Meter, record: Record, sampled: int) -> None:
        spending = Spending(record.sent_tokens, sampled, requests=1)
        _bill(meter, record, self._billing.price_estimate(meter, spending))

    def _post(
        self,
        route: str,
        body: Mapping[str, Any],
        meter: Meter,
        record: Record,
        tries: _Tries,
        ticket: Ticket,
    ) -> tuple[Any, int, Refusal | None]:
        limit = read_token_limit(body)
        timeout = ticket.timeout = self._timeout or _choose_timeout(limit)
        record.route, record.tries = route, record.tries + 1
        record.fields = {name: value for name, value in body.items() if name not in _NOT_RECORDED}
        options = {"timeout": timeout * ticket.load}  # all open requests may be served before it
        post = functools.partial(self._client.post, route, body=body, cast_to=str, options=options)
        try:
            text = self._access.wait_in_queue(post, timeout)
            if not text.strip():  # a busy server keeps the connection open with blank lines
                return None, 503, Refusal(None, "the answer was blank")
            answer = json.loads(text)
        except self._openai.APIStatusError as error:
            return None, *parse_refusal(error.response)
        except (self._openai.APIConnectionError, TimeoutError) as error:
            ticket.is_overloaded = True
            if isinstance(error, TimeoutError) or type(error.__cause__).__name__ == "ReadTimeout":
                # The server has got it.
                _bill(meter, record, self._billing.find_unanswered(meter, _bound_tokens(body)))
                tries.timeouts += 1
            if tries.failures == self._retries or tries.timeouts > self._timeout_retries:
                record.refusal = "passing"
                raise ModelError(self._describe_silence(error, timeout, tries)) from error
            return None, 503, Refusal(None, "")
        except json.JSONDecodeError as error:
            raise ModelError(
                f"{self._url} answered what cannot be read: {error.doc.strip()!r:.80}. Is it an "
                "OpenAI-compatible API? Such a URL often ends with /v1"
            ) from error
        except (self._openai.OpenAIError, ValueError) as error:
            raise ModelError(f"{self._url} answered what cannot be read: {error}") from error
        usage, failure = read_usage(answer), _failure_in(answer, body)
        billed = usage if failure else self._complete_usage(answer, record.sent_tokens)
        self._billing.note_excess(_bound_tokens(body), billed)
        priced = self._billing.price_answer(meter, billed, read_cost(answer), read_tier(answer))
        if not failure or priced != Spending(requests=1):  # an error that names no cost has none
            _bill(meter, record, priced)
        if failure:
            return None, *failure
        self._token_rate.note_reply(billed.sampled_tokens)
        self._record_answer(record, body, answer, usage)
        return answer, 200, None

    def _record_answer(
        self, record: Record, body: Mapping[str, Any], answer: Any, usage: Spending
    ) -> None:
        if isinstance(answer, Mapping) and isinstance(answer.get("model"), str):
            record.answered_by = answer["model"][:200] or self._name
        record.read_tokens, record.cached_tokens = usage.prompt_tokens, usage.cached_tokens
        record.sampled_tokens = usage.sampled_tokens
        record.reasoning_tokens = usage.reasoning_tokens
        record.sent_tokens, record.cut_at = self._cuts.compare(body, usage.prompt_tokens)
        if record.cut_at:
            self._warn_once(
                "cut",
                f"the server cuts long prompts. It read {record.read_tokens:,} of about "
                f"{record.sent_tokens:,} tokens, so its context seems to have {record.cut_at:,}. "
                "Raise that at the server (Ollama: OLLAMA_CONTEXT_LENGTH), or add "
                f"?context={record.cut_at} to the model, so that pz drops the oldest turns",
            )

    def _keep(self, lessons: Sequence[tuple[Habits, str]], *, is_guess: bool) -> None:
        """Keep the last of ``lessons``, with which the server has taken a request.

        A guess is only reported: the server may just have recovered.
        """
        last = lessons[-1][0]
        with self._lock:
            # Another request may have learned in the meantime.
            if self._habits is lessons[0][0] and not is_guess:
                self._habits = last
        for (before, _), (after, difference) in itertools.pairwise(lessons):
            # A bound or another name has not helped a field that was left out in the end.
            if all(before.adaptation_of(n) == after.adaptation_of(n) for n in last.left_out):
                self._warn_once(difference, difference)

    def _warn_once(self, kind: str, text: str) -> None:
        with self._lock:
            if kind not in self._told:
                self._told.add(kind)
                _logger.warning("%s", f"{self._name} at {self._url}: {text}")

    def _describe_refusal(self, kind: Kind, status: int, refusal: Refusal) -> str:
        hint = f"See what it serves: curl {self._url}/models"
        if needs_no_reasoning(refusal):
            hint = "Add ?api=responses or ?reasoning_effort=none to the model"
        elif "v1/responses" in refusal.text:
            hint = "The option ?api=responses or ?api=chat of the model chooses the API"
        elif (kind, status) == ("passing", 429):
            hint = "This rate limit lasts longer than pz waits. Repeat the command later"
        elif kind == "withheld":
            hint = "A content filter seems to refuse this prompt"
        elif "/openai/deployments/" in self._url:
            hint = AZURE_ADVICE
        elif kind == "no_access" and status in (401, 403) and self._key_env is None:
            hint = "No key was sent. Name the variable that has this server's key: ?key_env=NAME"
        elif status == 401:
            hint = f"Check the key in {self._key_env}, or name another variable: ?key_env=NAME"
        elif status == 403 or (kind == "no_access" and status != 404):
            hint = f"Look at the account of the key in {self._key_env or '?key_env'}"
        return (
            f"{self._url} refused a request for `{self._name}` with status {status}: "
            f"{refusal.text[:300]}. {hint}"
        )

    def _describe_silence(self, error: Exception, timeout: float, tries: _Tries) -> str:
        url, count = self._url, tries.failures + 1
        if isinstance(error, self._openai.APITimeoutError | TimeoutError):
            return (
                f"{url} did not answer within {timeout:g} s, {count} times. Raise `timeout` "
                "in the spec, or ask for fewer tokens"
            )
        return (
            f"No connection to {url}, tried {count} times. Is the server up? Try: curl {url}/models"
        )


def _bill(meter: Meter, record: Record, spending: Spending) -> None:
    """Count a try in the meter and in the request's record."""
    meter.add(spending)
    if (usd := meter.usd(spending)) is not None:
        record.usd = round((record.usd or 0.0) + usd, 9)


def _bound_tokens(body: Mapping[str, Any]) -> Usage:
    """Return the most tokens of a request and of its replies. A token has at least one byte."""
    size = len(json.dumps(body, ensure_ascii=False).encode("utf-8", "replace"))
    choices = body["n"] if isinstance(body.get("n"), int) else 1
    return Usage(size, choices * (read_token_limit(body) or _LONGEST_REPLY))


def _write_broken_reply(route: str) -> dict[str, Any]:
    """Return an answer of ``route`` in which the model makes no valid move."""
    if route == "/responses":
        content = [{"type": "output_text", "text": _BROKEN_REPLY}]
        message = {"type": "message", "role": "assistant", "content": content}
        return {"status": "completed", "output": [message]}
    message = {"role": "assistant", "content": _BROKEN_REPLY}
    return {"choices": [{"index": 0, "message": message, "finish_reason": "stop"}]}


def _choose_timeout(limit: int | None) -> float:
    """Return the seconds in which a slow model writes ``limit`` tokens."""
    if limit is None:
        return _USUAL_TIMEOUT
    return min(max(limit * _SECONDS_PER_TOKEN, _LEAST_TIMEOUT), _LONGEST_TIMEOUT)


def _find_card(name: str, cards: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
    """Return the entry of that name, or the only one that ends with ``/name``, or the only one."""
    exact = [card for card in cards if card.get("id") == name][:1]
    own = exact or [card for card in cards if str(card.get("id")).endswith(f"/{name}")] or cards
    return own[0] if len(own) == 1 else {}


def _as_error(kind: Kind, problem: str, status: int, refusal: Refusal) -> ModelError:
    if kind == "no_access":
        return NoAccessError(problem)
    if kind == "too_long":
        too_long, context = TooLongError(problem, status, refusal.body), context_length(refusal)
        too_long.context = context or 0
        if context is None or is_over_quota(refusal):  # the limit of a gateway or an account
            too_long.failure = "no_reply"
        too_long.is_guess = is_over_quota(refusal)
        return too_long
    error_type = OutOfTokensError if kind == "out_of_tokens" else RefusedError
    error = error_type(problem, status, refusal.body)
    error.failure = "filtered" if kind == "withheld" else "no_reply"
    return error


def _failure_in(answer: Any, body: Mapping[str, Any]) -> tuple[int, Refusal] | None:
    """Return the status and the refusal that an answer with status 200 stands for, if any."""
    if not isinstance(answer, Mapping):
        return None
    choice, status = first_choice(answer), answer.get("status")
    if choice.get("error"):
        return read_refusal(choice["error"])
    if is_aborted(choice):
        reason = choice["finish_reason"]
        return 503, Refusal(None, f"the reply was given up (finish_reason `{reason}`)")
    if answer.get("error") and not choice:
        return read_refusal(answer["error"])
    if status in ("failed", "cancelled"):
        return 503, Refusal(None, f"the response was given up (status `{status}`)")
    if status in ("queued", "in_progress"):  # to ask again would start another one
        return 400, Refusal(None, f"the response is not finished (status `{status}`)")
    if is_blank(read_response(answer), has_stops=bool(body.get("stop"))):
        return 503, Refusal(None, "the reply was empty, and had no tokens")
    return None


@dataclass(slots=True)
class _Tries:
    """How often a request has failed, and how long it has waited for a limit of rate.

    timeouts: the failures in which the server has got the request, and may bill it.
    doubts: the refusals as too long that named no length.
    forbidden: the refusals with status 403.
    denied: the seconds waited for access since the connection's last answer.
    answers: the connection's answers by then.
    waits_since: the time since which ``waited`` counts.
    """

    retries: int
    failures: int = 0
    timeouts: int = 0
    doubts: int = 0
    limits: int = 0
    waited: float = 0.0
    forbidden: int = 0
    denied: float = 0.0
    answers: int = 0
    waits_since: float = field(default_factory=time.time)

    def wait_anew(self, answers: int) -> None:
        """Forget the pauses so far: the server has answered others, so the key has credit."""
        self.waited = self.denied = 0.0
        self.answers, self.waits_since = answers, time.time()

    def pause_for_access(self, status: int) -> float | None:
        """Return the pause after a refusal of the key."""
        patience = _QUOTA_SECONDS if status == 429 else _ACCESS_SECONDS
        if self.denied >= patience or self.waited >= _LONGEST_WAIT:
            return None
        pause = min(self.denied + _SHORTEST_PAUSE, _LONGEST_PAUSE)
        self.denied += pause
        self.waited += pause
        return pause

    def pause(self, kind: Kind, status: int, refusal: Refusal) -> float | None:
        """Return the seconds after which to ask again just so; None: it would not help."""
        if kind == "too_long" and not context_length(refusal):
            self.doubts += 1  # only a second refusal shows that the request is the cause
            return 0.0 if self.doubts == 1 else None
        limited = status == 429
        if kind != "passing" or (not limited and self.failures == self.retries):
            return None
        tries = self.limits if limited else self.failures
        asked = pause_of(refusal)
        pause = min(_SHORTEST_PAUSE * 2.0 ** min(tries, 16), _LONGEST_PAUSE)
        pause = pause if asked is None else max(asked, _SHORTEST_PAUSE)
        if self.waited + pause > _LONGEST_WAIT:
            return None
        self.waited += pause
        self.limits += limited
        self.failures += not limited
        return pause
