"""The recording proxy, through which agents in other frameworks call their model.

It is an OpenAI-compatible server over any ``LanguageModel`` that answers only those who have a
session's key, as API key or as ``/s/KEY`` in the address, and tells each session's calls apart by
it. An agent needs ``OPENAI_BASE_URL`` and ``OPENAI_API_KEY`` and nothing of ours, and may ask for
any model's name. The prompt's and the sampled ids of each call are what the model read and drew,
so they can be trained on; a conversation that goes on from a reply is continued from its ids.

A model that samples whole batches is asked in rounds: once every program waits for it, in the order
of the episodes. Batches are then as large as they can be, and the same in every run.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

from pz_agents.errors import AgentError
from pz_agents.models.protocol import Completion, GenerateRequest, LanguageModel
from pz_agents.sdk.recording import Sampling
from pz_agents.sdk.recording import all_samples as all_samples
from pz_agents.sdk.recording import recorded_action as recorded_action
from pz_agents.serving.api import ApiError, Call
from pz_agents.serving.server import ModelServer, Session
from pz_envs.seeding import derive_seed
from pz_envs.web import LOOPBACK

_PATIENCE_SECONDS = 5.0
"""A round begins without the other programs when none has sent a request for so long."""

_POLL_SECONDS = 0.25

_Held = tuple[Sequence[GenerateRequest], "Future[list[Completion]]"]


class RecordingProxy(ModelServer):
    """Serves ``model`` to the sessions that are open; it begins at once and ends with ``close``.

    Args:
        model: what answers.
        host: where to listen.
        port: 0 takes a free one.
        in_rounds: requests are answered only during ``wait``, unless the model batches them itself.

    Attributes:
        sampling: replaces the clients' settings in sessions that are opened from now on.
    """

    def __init__(
        self, model: LanguageModel, *, host: str = LOOPBACK, port: int = 0, in_rounds: bool = False
    ) -> None:
        self.sampling = Sampling()
        self._recordings: dict[str, Session] = {}
        self._changed = threading.Condition()
        concurrent: int = getattr(model, "concurrent_requests", 0)
        self._in_rounds = in_rounds and not (concurrent or hasattr(model, "generate_async"))
        super().__init__(model, host=host, port=port, sessions=self._recordings)

    def open(self, max_calls: int | None = None) -> Recording:
        """Return a new session that is served at most ``max_calls`` requests a turn."""
        recording = Recording(
            self.root,
            self._changed,
            self._recordings.pop,
            sampling=self.sampling,
            holds=self._in_rounds,
            max_calls=max_calls,
        )
        self._recordings[recording.key] = recording
        return recording

    def wait(self, recordings: Sequence[Recording], seconds: float) -> None:
        """Serve the sessions until each has an ``outcome``.

        That is a ``TimeoutError`` where a program has worked for ``seconds`` without a request.
        """
        while held := self._await_round(recordings, seconds):
            began = time.monotonic()
            self._answer_round(held)
            now = time.monotonic()
            with self._changed:
                for recording in recordings:  # the model's time is no program's
                    recording.active = min(recording.active + now - began, now)

    def close(self) -> None:
        """Stop answering anybody."""
        self._recordings.clear()
        super().close()

    def _await_round(self, recordings: Sequence[Recording], seconds: float) -> list[_Held]:
        """Return the requests of the next round; none when all sessions have an outcome."""
        with self._changed:
            while live := [recording for recording in recordings if recording.outcome is None]:
                now = time.monotonic()
                working = [recording for recording in live if not recording.held]
                is_quiet = now - max(recording.active for recording in live) > _PATIENCE_SECONDS
                if not working or (is_quiet and len(working) < len(live)):
                    return [request for recording in live for request in recording.take_held()]
                for recording in working:
                    # A slow model is not the program's fault.
                    if not recording.waiting and now - recording.active > seconds:
                        recording.finish(TimeoutError())
                self._changed.wait(_POLL_SECONDS)
        return []

    def _answer_round(self, held: Sequence[_Held]) -> None:
        results = self._batcher.generate_each([requests for requests, _ in held])
        for (_, answer), result in zip(held, results, strict=True):
            if not answer.set_running_or_notify_cancel():
                continue
            if isinstance(result, Exception):
                answer.set_exception(result)
            else:
                answer.set_result(result)

    def _check_name(self, name: Any) -> None:
        """Accept any name: a script asks for the model that it was written for."""


class TooManyCallsError(AgentError):
    """The outcome of a turn in which a program called its model more often than it may."""


class Recording(Session):
    """One session of a proxy; ``RecordingProxy.open`` makes it.

    Attributes:
        key: the API key that belongs to it.
        url: what to set ``OPENAI_BASE_URL`` to; it names the session even without the key.
        outcome: how the program's turn has ended; None while it works.
        active: the clock's time when its program last sent a request or got an answer.
        held: its requests that wait for the next round.
    """

    def __init__(
        self,
        root: str,
        changed: threading.Condition,
        forget: Callable[[str, None], object],
        *,
        sampling: Sampling,
        holds: bool,
        max_calls: int | None,
    ) -> None:
        super().__init__()
        self.key = f"pz-{secrets.token_urlsafe(18)}"
        self.url = f"{root}/s/{self.key}/v1"
        self.held: list[_Held] = []
        self._changed, self._forget = changed, forget
        self._sampling, self._holds, self._max_calls = sampling, holds, max_calls
        self._calls: list[Call] = []
        self.begin(0)

    def variables(self, model: str) -> dict[str, str]:
        """Return the environment variables that lead OpenAI's clients to this session."""
        address = dict.fromkeys(("OPENAI_BASE_URL", "OPENAI_API_BASE"), self.url)
        return {**address, "OPENAI_API_KEY": self.key, "OPENAI_MODEL": model}

    def begin(self, seed: int) -> None:
        """Begin a turn: requests without a seed draw from streams of ``seed``."""
        with self._changed:
            self._seed, self._asked = seed, 0
            self.outcome: Any = None
            self.active = time.monotonic()

    def finish(self, outcome: object) -> None:
        """End the turn with ``outcome``, unless it has one already."""
        with self._changed:
            if self.outcome is None:
                self.outcome, self.active = outcome, time.monotonic()
                self._changed.notify_all()

    def take(self) -> list[Call]:
        """Return the calls since the last ``take``, in the order they were answered."""
        with self._changed:
            calls, self._calls = self._calls, []
        return calls

    def take_held(self) -> list[_Held]:
        """Return the requests that wait for a round, which has them from now on."""
        with self._changed:
            held, self.held = self.held, []
        return held

    def close(self) -> None:
        """Refuse further requests, and those that wait."""
        self._forget(self.key, None)
        for _, answer in self.take_held():
            if answer.set_running_or_notify_cancel():
                answer.set_exception(ApiError("This episode has ended", status=401))

    def next_seed(self) -> int:
        """Return the seed of a request that has none: the next of the turn.

        Raises:
            ApiError: the turn has had all the requests that it may.
        """
        with self._changed:
            if self._asked == self._max_calls:
                self.finish(TooManyCallsError())
                raise ApiError(f"This turn has had its {self._asked} calls (`max_calls`)")
            self._asked += 1
            return derive_seed(self._seed, "request", self._asked - 1)

    def adjust_body(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a request's JSON with the session's limit of tokens, before that is checked."""
        limit = self._sampling.max_new_tokens
        longer = {
            name: None
            for name in ("max_tokens", "max_completion_tokens")
            if limit is not None and isinstance(body.get(name), int) and body[name] > limit
        }
        return {**body, **longer, "max_tokens": limit} if longer else body

    def adjust_request(self, request: GenerateRequest) -> GenerateRequest:
        """Return a request as this session samples it; its conversation is likely to go on."""
        return replace(self._sampling.apply(request, self._seed), goes_on=True)

    def hold(self, requests: Sequence[GenerateRequest]) -> Future[list[Completion]] | None:
        """Keep requests for the next round, if the proxy answers in rounds."""
        with self._changed:
            self.active = time.monotonic()
            if not self._holds:
                return None
            self.held.append((requests, Future()))
            self._changed.notify_all()
            return self.held[-1][1]

    def record(self, calls: Sequence[Call]) -> None:
        """Keep the choices of a request for ``take``."""
        with self._changed:
            self._calls += calls
            self.active = time.monotonic()
