"""The recording proxy, through which agents in other frameworks call their model.

It is a ``ModelServer`` that answers only those who have a session's key. A session keeps every
request with what came of it. The policy answers for one model's name, whichever it is. A second
name may be a judge's, so the user must say who answers. Only the policy's replies that a client has
read are trained on.

A model that samples whole batches is asked in rounds: once every program waits for it, in the order
of the episodes. Batches are then as large as they can be, and the same in every run.
"""

import logging
import os
import secrets
import shutil
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

from pz_agents.errors import AgentError, RequestFailedError, WrongAgentError
from pz_agents.models import load_model  # noqa: TID251  (an agent's arguments are checked)
from pz_agents.models.globs import best_glob
from pz_agents.models.protocol import Completion, GenerateRequest, LanguageModel
from pz_agents.rollout.request_log import POLICY
from pz_agents.sdk.exchanges import RequestLog, find_failure
from pz_agents.sdk.recording import Sampling
from pz_agents.serving.api import ApiError, Call
from pz_agents.serving.backend import Backend
from pz_agents.serving.server import ModelServer
from pz_agents.serving.sessions import Exchange, Session
from pz_agents.types import Action, Truncation
from pz_envs.errors import InfraError
from pz_envs.seeding import derive_seed

_PATIENCE_SECONDS = 5.0
"""A round begins without the other programs when none has sent a request for so long."""

_POLL_SECONDS = 0.25

_Held = tuple[Sequence[GenerateRequest], "Future[list[Completion]]"]

_logger = logging.getLogger(__name__)


class UnnamedModelError(WrongAgentError, InfraError):
    """A program asks for a second model that ``models`` lacks. No episode can be scored so."""


class RecordingProxy(ModelServer):
    """Serves ``model`` to the sessions that are open; it begins at once and ends with ``close``.

    Args:
        model: what answers.
        in_rounds: requests are answered only during ``wait``, unless the model batches them itself.
        models: for a name or a glob that clients ask for, the spec of its model, or ``policy``.

    Raises:
        WrongAgentError: ``models`` is no such mapping.

    Attributes:
        other_models: those of ``models``, by their specs.
        sampling: replaces the clients' settings in sessions that are opened from now on.
    """

    def __init__(
        self,
        model: LanguageModel,
        *,
        in_rounds: bool = False,
        models: Mapping[str, str] | None = None,
    ) -> None:
        self._specs = _check_models(models or {})
        self._policy_names: set[str] = set()
        self._warns_of_key = bool(os.environ.get("ANTHROPIC_API_KEY"))
        specs = dict.fromkeys(spec for spec in self._specs.values() if spec != POLICY)
        self.other_models = {spec: load_model(spec) for spec in specs}
        self._backends = {spec: Backend(other) for spec, other in self.other_models.items()}
        self.sampling = Sampling()
        self._recordings: dict[str, Session] = {}
        self._changed = threading.Condition()
        concurrent: int = getattr(model, "concurrent_requests", 0)
        self._in_rounds = in_rounds and not (concurrent or hasattr(model, "generate_async"))
        super().__init__(model, sessions=self._recordings)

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
        for backend in self._backends.values():
            backend.close()
        super().close()

    def _find_spec(self, name: str) -> str | None:
        glob = best_glob(name, self._specs)
        return None if glob is None else self._specs[glob]

    def _choose_backend(self, session: Session, exchange: Exchange) -> tuple[Backend, Session]:
        """Give another model its own session, in which the client's sampling holds."""
        spec = self._find_spec(exchange.name)
        if spec in (None, POLICY):
            self._add_policy_name(exchange.name or self._model.name)
        if spec is None and exchange.route == "/messages" and self._warns_of_key:
            self._warns_of_key = False
            _logger.warning(
                "%s answers the program's requests to Anthropic: pz has replaced your "
                "ANTHROPIC_API_KEY and the address. To say who answers, set the agent's option "
                'models={"%s": "MODEL"}; MODEL may be `policy`',
                *(self._model.name, exchange.name or "*"),
            )
        if spec is None or spec == POLICY or not isinstance(session, Recording):
            return self._backend, session
        exchange.other_model, other = spec, session.others[spec]
        other.seed, other.fits_limits = session.seed, True
        return self._backends[spec], other

    def _add_policy_name(self, name: str) -> None:
        """Note a name that the policy answers for; raise if it may then be its own judge."""
        self._policy_names.add(name)
        if len(names := sorted(self._policy_names)) == 1:
            return
        if unnamed := [n for n in names if n != self._model.name and self._find_spec(n) is None]:
            raise UnnamedModelError(
                f"the program asks for several models ({', '.join(names[:5])}), and the policy "
                "would answer for all, so it might grade itself. Give a judge or a simulated user "
                f'its own model with the agent\'s option models={{"{unnamed[0]}": "MODEL"}}. If '
                f'all names mean the policy, set models={{"*": "{POLICY}"}}'
            )

    def _await_round(self, recordings: Sequence[Recording], seconds: float) -> list[_Held]:
        """Return the requests of the next round; none when all sessions have an outcome."""
        with self._changed:
            while live := [recording for recording in recordings if recording.outcome is None]:
                now = time.monotonic()
                working = [recording for recording in live if not recording.held]
                is_quiet = now - max(recording.active for recording in live) > _PATIENCE_SECONDS
                # A finished session still gets requests where episodes share its client.
                if (not working or is_quiet) and any(recording.held for recording in recordings):
                    return [
                        request for recording in recordings for request in recording.take_held()
                    ]
                for recording in working:
                    # A slow model is not the program's fault.
                    if not recording.waiting and now - recording.active > seconds:
                        recording.finish(TimeoutError())
                self._changed.wait(_POLL_SECONDS)
        return []

    def _answer_round(self, held: Sequence[_Held]) -> None:
        held = [(requests, answer) for requests, answer in held if not answer.cancelled()]
        results = self._backend.batcher.generate_each([requests for requests, _ in held])
        for (_, answer), result in zip(held, results, strict=True):
            if not answer.set_running_or_notify_cancel():
                continue
            if isinstance(result, Exception):
                answer.set_exception(result)
            else:
                answer.set_result(result)

    def _check_name(self, name: Any) -> None:
        """Accept any name: a script asks for the model that it was written for."""


def _check_models(models: object) -> dict[str, str]:
    if isinstance(models, Mapping) and all(isinstance(spec, str) for spec in models.values()):
        return {str(name): spec for name, spec in models.items()}
    raise WrongAgentError(
        f"models={models!r:.200} must map each name that the program asks for to a model, e.g. "
        """models={"judge": "openai:gpt-6-luna"}"""
    )


def client_variables(root: str, key: str, model: str) -> dict[str, str]:
    """Return the environment variables that lead OpenAI's and Anthropic's clients to ``root``."""
    tracing = "OPENAI_AGENTS_DISABLE_TRACING"  # that SDK uploads every conversation by default
    return {
        **dict.fromkeys(("OPENAI_BASE_URL", "OPENAI_API_BASE"), f"{root}/v1"),
        **dict.fromkeys(("ANTHROPIC_BASE_URL", "ANTHROPIC_API_BASE", "ANTHROPIC_API_URL"), root),
        **dict.fromkeys(("OPENAI_API_KEY", "ANTHROPIC_API_KEY"), key),
        "OPENAI_MODEL": model,
        tracing: os.environ.get(tracing, "1"),
    }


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
        exchanges: its requests since the last action.
        others: its conversations with other models than the policy, by their specs.
    """

    fits_limits = True  # a program was written for another model's context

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
        self.exchanges: list[Exchange] = []
        self.others: dict[str, Session] = defaultdict(Session)
        self._log = RequestLog()
        self._cache = os.path.join(tempfile.gettempdir(), f"pz-cache-{secrets.token_hex(12)}")
        self.begin(0)

    def variables(self, model: str) -> dict[str, str]:
        """Return the environment of this session's program.

        DSPy gets an empty cache: it would answer with the replies of other episodes and models.
        """
        clients = client_variables(self.url.removesuffix("/v1"), self.key, model)
        return {**clients, "DSPY_CACHEDIR": self._cache}

    def begin(self, seed: int) -> None:
        """Begin a turn: requests without a seed draw from streams of ``seed``."""
        with self._changed:
            self.seed, self._asked = seed, 0
            self.outcome: Any = None
            self.active = time.monotonic()

    def finish(self, outcome: object) -> None:
        """End the turn with ``outcome``, unless it has one already."""
        with self._changed:
            if self.outcome is None:
                self.outcome, self.active = outcome, time.monotonic()
                self._changed.notify_all()

    def take_action(
        self, text: str, reward: float | None = None, stopped: Truncation = ""
    ) -> Action:
        """Return the turn's action, with its samples and the record of its requests."""
        return self._log.make_action(text, self._take_exchanges(), reward, stopped)

    def attach_requests(self, error: AgentError) -> AgentError:
        """Return the error of a failed turn, with the record of that turn's requests."""
        if self.exchanges and error._turn_notes is None:
            error._turn_notes = dict(self.take_action("").notes)
        return error

    def find_failure(self) -> RequestFailedError | None:
        """Return why the turn has no score, if one of its requests failed outside the model.

        Raises:
            InfraError: no request can be answered any more, so the run must end.
        """
        for exchange in self.exchanges:
            if isinstance(exchange.error, InfraError):
                raise exchange.error
        was_stopped = isinstance(self.outcome, TooManyCallsError)
        return find_failure(list(self.exchanges), was_stopped=was_stopped)

    def _take_exchanges(self) -> list[Exchange]:
        with self._changed:
            exchanges, self.exchanges = self.exchanges, []
        return exchanges

    def take_held(self) -> list[_Held]:
        """Return the requests that wait for a round, which has them from now on."""
        with self._changed:
            held, self.held = self.held, []
        return held

    def close(self) -> None:
        """Refuse further requests, and those that wait."""
        self._forget(self.key, None)
        shutil.rmtree(self._cache, ignore_errors=True)
        for _, answer in self.take_held():
            if answer.set_running_or_notify_cancel():
                answer.set_exception(ApiError("This episode has ended", status=401))

    def receive(self, exchange: Exchange) -> None:
        """Keep the record of a request, unless the request is one too many."""
        with self._changed:
            if self._asked != self._max_calls:
                self.exchanges.append(exchange)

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
            return derive_seed(self.seed, "request", self._asked - 1)

    def adjust_body(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a request's JSON with the session's sampling."""
        return self._sampling.apply_to_body(body)

    def adjust_request(self, request: GenerateRequest) -> GenerateRequest:
        """Return a request as this session samples it; its conversation is likely to go on."""
        return replace(self._sampling.apply(request, self.seed), goes_on=True)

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
        """Note that the program works again."""
        with self._changed:
            self.active = time.monotonic()
