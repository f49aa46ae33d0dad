"""A model behind a server as a prior: its requests go out together, and each is paid for once.

A reply that is kept answers every equal request of its run. A training keeps them in its folder, so
they serve it again after a resume. No other run gets them: pz cannot see a server's weights.
"""

import hashlib
import json
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Any, cast

import numpy as np

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models import model_identity
from pz_agents.models._scoring import ScoreRequest
from pz_agents.models.metering import Answered
from pz_agents.models.openai import OpenAIModel
from pz_agents.models.openai.connection import OutOfTokensError
from pz_agents.models.openai.spec import parse_spec
from pz_agents.models.protocol import Completion, GenerateRequest
from pz_agents.models.reply_log import TRANSPORT_OPTIONS, append_reply, read_replies
from pz_agents.types import Ids, LogProbs
from pz_envs.errors import InfraError

_TRANSPORT = {*TRANSPORT_OPTIONS, "tokenizer"}  # the tokenizer is part of the model's identity

_GREETING = [{"role": "user", "content": "Reply with the word OK."}]
_GREETING_TOKENS = 16


def is_served(spec: str) -> bool:
    """Return whether a model is behind an OpenAI-compatible server."""
    return spec.startswith("openai:")


def is_chat_only(spec: str) -> bool:
    """Return whether a model is served and exchanges no token ids, so that it cannot score."""
    return is_served(spec) and parse_spec(spec)[2].tokenizer is None


class ServedModel:
    """The ``LanguageModel`` that was loaded from ``spec``, with its replies kept if ``keeps``."""

    def __init__(self, model: OpenAIModel, spec: str, *, keeps: bool) -> None:
        self._model, self._keeps = model, keeps
        options = parse_spec(spec)[2].model_dump_json(exclude=_TRANSPORT, exclude_defaults=True)
        name = f".prior-replies-{_hash(model_identity(spec), options)}.jsonl"
        run = model.meter.run_folder
        self._file = run / name if run and keeps else None
        self._replies = read_replies([self._file] if self._file else [])
        self._lock = threading.Lock()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._model, name)

    def check(self, *, scores: bool) -> bool:
        """Return whether the server can score, which is tried only if ``scores``.

        Raises:
            WrongModelError: it can neither score nor write.
        """
        can_score = scores and self._try(self._score_greeting) is None
        if not can_score and (error := self._try(self._greet)):
            advice = (
                ". If it is a chat API, leave `?tokenizer=` out: the model then ranks the commands "
                "in its replies (language.kind=rank or generate)"
            )
            raise WrongModelError(
                f"{self._model.name} cannot be a prior: {error}{advice * self._model.tells_ids}"
            )
        return can_score

    def submit(self, requests: Sequence[GenerateRequest]) -> list[Future[Completion]]:
        """Return a finished future for each request; one that failed costs the others nothing."""
        keys = [
            _hash(r.prompt_ids.tolist(), r.seed, r.temperature, r.stops, r.max_new_tokens)
            for r in requests
        ]
        rows = zip(keys, requests, strict=True)
        return self._run(keys, [partial(self._complete, *row) for row in rows])

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs [N_k] of each candidate's tokens after ``prefix_ids``."""
        return self.score_batch([(prefix_ids, candidates)])[0]

    def score_batch(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        """Return ``score`` of each request; a server takes one candidate at a time."""
        pairs = [(prefix, ids) for prefix, candidates in requests for ids in candidates]
        keys = [_hash(prefix.tolist(), ids.tolist()) for prefix, ids in pairs]
        calls = [partial(self._score, key, *pair) for key, pair in zip(keys, pairs, strict=True)]
        futures = iter(self._run(keys, calls))
        return [[next(futures).result() for _ in candidates] for _, candidates in requests]

    def _greet(self) -> None:
        if self._model.tells_ids:
            request = GenerateRequest(self._model.render(_GREETING), _GREETING_TOKENS, seed=0)
            self._model.generate([request])
        else:  # `generate` would judge from this short prompt how the server counts tokens
            with suppress(OutOfTokensError):
                self._model.relay({"messages": _GREETING, "max_tokens": _GREETING_TOKENS})

    def _score_greeting(self) -> None:
        self._model.score(self._model.render(_GREETING), [self._model.encode("OK")])

    @staticmethod
    def _try(ask: Callable[[], None]) -> ModelError | None:
        """Return why a request failed. A missing key or a spent limit is raised."""
        try:
            ask()
        except InfraError:
            raise
        except ModelError as error:
            return error
        return None

    def _run[Result](
        self, keys: Sequence[str], calls: Sequence[Callable[[], Result]]
    ) -> list[Future[Result]]:
        """Make the calls side by side, and of those with the same key only one."""
        with ThreadPoolExecutor(self._model.concurrent_requests) as pool:
            distinct = dict(zip(keys, calls, strict=True))
            futures = {key: pool.submit(call) for key, call in distinct.items()}
        return [futures[key] for key in keys]

    def _complete(self, key: str, request: GenerateRequest) -> Completion:
        if kept := self._replies.get(key):
            return cast(Completion, kept[0])
        [reply] = self._model.generate([request])
        reply = replace(reply, log_probs=np.empty(0, np.float32), thought="", record=None)
        with self._lock:
            if self._keeps:
                self._replies[key] = [reply]
            if self._file:
                append_reply(self._file, key, asdict(reply))
        return reply

    def _score(self, key: str, prefix: Ids, candidate: Ids) -> LogProbs:
        def ask() -> Answered:
            return Answered({"log_probs": self._model.score(prefix, [candidate])[0].tolist()}, {})

        answer = self._model.meter.relay(key, ask).answer  # a run logs it, for a resume
        return np.array(answer["log_probs"], np.float32)


def _hash(*values: object) -> str:
    return hashlib.blake2b(json.dumps(values).encode(), digest_size=16).hexdigest()
