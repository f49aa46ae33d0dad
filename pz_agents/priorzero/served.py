"""A model behind a server as a prior: its requests go out together, and each is paid for once.

Replies are kept by their request in ``replies/`` of pz's cache, in one file for each model. They
serve a resumed run, other seeds and later evaluations. pz cannot see a server's weights, so a model
is known only by its name, its URL and its options. A reply from which nothing can be read serves
only the run that got it, unless it ran into its token limit.
"""

from __future__ import annotations

import hashlib
import json
import logging
import sqlite3
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from typing import Any, TypeVar

import numpy as np

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models import model_identity
from pz_agents.models._scoring import ScoreRequest
from pz_agents.models.metering import Answered
from pz_agents.models.openai import OpenAIModel, parse_spec
from pz_agents.models.openai.connection import OutOfTokensError
from pz_agents.models.protocol import Completion, GenerateRequest, Usage
from pz_agents.models.reply_log import TRANSPORT_OPTIONS, read_fresh_since
from pz_agents.types import Ids, LogProbs
from pz_envs.datasets import cache_dir
from pz_envs.errors import InfraError

_TRANSPORT = {*TRANSPORT_OPTIONS, "tokenizer"}  # the tokenizer is part of the model's identity

_GREETING = [{"role": "user", "content": "Reply with the word OK."}]
_GREETING_TOKENS = 16

_SELECT = "SELECT reply FROM replies WHERE key = ?"

IsReadable = Callable[[str], bool]
"""Says whether the text of a reply is of use."""

_Result = TypeVar("_Result")

_logger = logging.getLogger(__name__)


def is_served(spec: str) -> bool:
    """Return whether a model is behind an OpenAI-compatible server."""
    return spec.startswith("openai:")


def is_chat_only(spec: str) -> bool:
    """Return whether a model is served and exchanges no token ids, so that it cannot score."""
    return is_served(spec) and parse_spec(spec)[2].tokenizer is None


class ServedModel:
    """The ``LanguageModel`` that was loaded from ``spec``, with its replies kept if ``keeps``."""

    def __init__(self, model: OpenAIModel, spec: str, *, keeps: bool) -> None:
        self._model, self._keeps, self._has_reused = model, keeps, False
        self._new_keys: set[str] = set()
        options = parse_spec(spec)[2].model_dump_json(exclude=_TRANSPORT, exclude_defaults=True)
        self._file = f"replies/{_hash(model_identity(spec), options)}.db"
        self._lock = threading.Lock()
        self._fresh_since = read_fresh_since()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._model, name)

    def check(self, *, scores: bool) -> bool:
        """Return whether the server can score, which is tried only if ``scores``.

        A server that has passed before is not asked again, as long as it lists its models.

        Raises:
            WrongModelError: it can neither score nor write.
        """
        key = f"check {scores}"
        if self._execute(_SELECT, key) and self._model._connection.card:
            return scores
        can_score = scores and self._try(self._score_greeting) is None
        if not can_score and (error := self._try(self._greet)):
            advice = (
                ". If it is a chat API, leave `?tokenizer=` out: the model then ranks the commands "
                "in its replies (language.kind=rank or generate)"
            )
            raise WrongModelError(
                f"{self._model.name} cannot be a prior: {error}{advice * self._model.tells_ids}"
            )
        if can_score == scores:
            self._keep(key, {})
        return can_score

    def submit(
        self, requests: Sequence[GenerateRequest], checks: Sequence[IsReadable] = ()
    ) -> list[Future[Completion]]:
        """Return a finished future for each request; one that failed costs the others nothing.

        An earlier run's reply is taken only if it has text, and passes its request's check.
        """
        keys = [_hash(r.prompt_ids.tolist(), r.seed, r.temperature, r.stops) for r in requests]
        rows = zip(keys, requests, checks or [bool] * len(requests), strict=True)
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

    def _run(
        self, keys: Sequence[str], calls: Sequence[Callable[[], _Result]]
    ) -> list[Future[_Result]]:
        """Make the calls side by side, and of those with the same key only one."""
        with ThreadPoolExecutor(self._model.concurrent_requests) as pool:
            distinct = dict(zip(keys, calls, strict=True))
            futures = {key: pool.submit(call) for key, call in distinct.items()}
        return [futures[key] for key in keys]

    def _complete(self, key: str, request: GenerateRequest, check: IsReadable) -> Completion:
        """Return a request's reply. A whole one fits any limit, and another only its own."""

        def is_useful(kept: Mapping[str, Any]) -> bool:
            return kept["finish"] == "length" or bool(kept["text"].strip() and check(kept["text"]))

        limited = f"{key} {request.max_new_tokens}"
        if (kept := self._recall(key, is_useful) or self._recall(limited, is_useful)) is None:
            [reply] = self._model.generate([request])
            kept = {"ids": reply.token_ids.tolist(), "text": reply.text, "finish": reply.finish}
            kept["usage"] = reply.usage
            self._keep(key if reply.text and reply.finish != "length" else limited, kept)
        ids, log_probs = np.array(kept["ids"], np.int32), np.empty(0, np.float32)
        usage = Usage(*kept["usage"]) if kept.get("usage") else None
        return Completion(ids, log_probs, kept["text"], kept["finish"], self._model.version, usage)

    def _score(self, key: str, prefix: Ids, candidate: Ids) -> LogProbs:
        def ask() -> Answered:
            return Answered({"log_probs": self._model.score(prefix, [candidate])[0].tolist()}, {})

        if (kept := self._recall(key)) is None:
            kept = self._model.meter.relay(key, ask).answer  # a run logs it, for a resume
            self._keep(key, kept)
        return np.array(kept["log_probs"], np.float32)

    def _recall(self, key: str, is_useful: Callable[[Any], bool] = bool) -> Any:
        with self._lock:
            rows = self._execute(_SELECT, key)
            kept = json.loads(rows[0][0]) if rows else None
            if kept is None or key in self._new_keys:
                return kept
            if kept.get("time", 0.0) < self._fresh_since or not is_useful(kept):
                return None
            if not self._has_reused:
                self._has_reused = True
                _logger.warning(
                    "earlier replies of %s are reused from %s, at no cost. Only if that name now "
                    "has other weights, delete the file or set language.keep_replies=false",
                    *(self._model.name, cache_dir() / self._file),
                )
        return kept

    def _keep(self, key: str, reply: Mapping[str, Any]) -> None:
        with self._lock:
            self._new_keys.add(key)
            row = json.dumps({**reply, "time": time.time()})
            self._execute("INSERT OR REPLACE INTO replies VALUES (?, ?)", key, row)

    def _execute(self, statement: str, *values: str) -> list[Any]:
        """Return the rows of a statement on the file. Once that has failed, it is left alone."""
        if not self._keeps:
            return []
        try:
            (path := cache_dir() / self._file).parent.mkdir(exist_ok=True)
            with closing(sqlite3.connect(path, timeout=60)) as database, database:
                database.execute("CREATE TABLE IF NOT EXISTS replies (key PRIMARY KEY, reply)")
                return database.execute(statement, values).fetchall()
        except (sqlite3.Error, OSError, InfraError) as error:
            self._keeps = False
            _logger.warning("going on without %s of pz's cache: %s", self._file, error)
            return []


def _hash(*values: object) -> str:
    return hashlib.blake2b(json.dumps(values).encode(), digest_size=16).hexdigest()
