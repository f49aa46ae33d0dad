"""A model that says what it is told to: for tests, demonstrations and dry runs.

Replies come from a list, chosen by the request's seed, or from a function. Tokens are bytes, so
that nothing is ever out of vocabulary; every token has the same log-prob, in ``generate`` and in
``score``. All else is the whole contract: terminators, lengths, context, versions, errors.
"""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.models.chat.byte_tokenizer import END, SIZE, ByteTokenizer
from pz_agents.models.protocol import (
    Chatting,
    Completion,
    GenerateRequest,
    check_request,
)
from pz_agents.models.stop_texts import StopRule
from pz_agents.types import Ids, LogProbs

Script = Callable[[str, int], str]
"""``(text of the prompt, seed) -> reply``."""


class ScriptedModel(ByteTokenizer, Chatting):
    """Says its replies in order of nothing but the seed; see ``LanguageModel``.

    Args:
        replies: one or more replies, of which ``seed % len(replies)`` is given (the first, when
            the temperature is 0); or a function.
        name: what a table shows.
        max_context: in bytes.
        template: name of the prompt template.

    Raises:
        ModelError: there is no reply.
    """

    def __init__(
        self,
        replies: Sequence[str] | Script,
        *,
        name: str = "scripted",
        max_context: int = 65_536,
        template: str = "compact",
    ) -> None:
        self.name = name
        self.version = 0
        self.max_context = max_context
        self.template = template
        self._replies = replies if callable(replies) else _checked(replies, "replies")

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Return one reply a request, in order; see ``LanguageModel``."""
        return [self._complete(request) for request in requests]

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return the log-prob that every token has, for each token of each candidate."""
        if len(prefix_ids) == 0:
            raise ModelError("score() needs a prefix of at least 1 token; got none")
        return [_log_probs(len(candidate)) for candidate in candidates]

    def load_weights(self, source: Path) -> int:
        """Take new replies from ``replies.json``, a list of texts, in the folder ``source``."""
        path = Path(source) / "replies.json"
        try:
            replies = json.loads(path.read_text("utf-8"))
        except (OSError, ValueError) as error:
            raise ModelError(
                f"{path} cannot be read ({error}). Write a JSON list of replies there"
            ) from error
        self._replies = _checked(replies, str(path))
        self.version += 1
        return self.version

    def _complete(self, request: GenerateRequest) -> Completion:
        check_request(self, request)
        new = request.max_new_tokens
        ids = np.append(self.encode(self._reply(request)), END).astype(np.int32)
        stops = np.flatnonzero(np.isin(ids, [END, *request.stop_ids]))
        ids = ids[: int(stops[0]) + 1]
        told = StopRule(request.stops, request.stops_anywhere, self.decode).count_tokens(ids)
        ids = ids[:told]
        stopped = len(ids) <= new
        ids = ids[:new]
        return Completion(
            token_ids=ids,
            log_probs=_log_probs(len(ids)),
            text=self.decode(ids[:-1] if stopped and told is None else ids),
            finish="stop" if stopped else "length",
            version=self.version,
        )

    def _reply(self, request: GenerateRequest) -> str:
        if callable(self._replies):
            return self._replies(self.decode(request.prompt_ids), request.seed)
        index = 0 if request.temperature == 0 else request.seed % len(self._replies)
        return self._replies[index]


def _checked(replies: object, source: str) -> tuple[str, ...]:
    if isinstance(replies, Sequence) and not isinstance(replies, str):
        texts = tuple(reply for reply in replies if isinstance(reply, str))
        if texts and len(texts) == len(replies):
            return texts
    raise ModelError(f"{source} must be one or more texts; got {replies!r}")


def _log_probs(count: int) -> LogProbs:
    return np.full(count, -np.log(SIZE), np.float32)


def scripted_model(spec: str, *, device: str | None = None) -> ScriptedModel:
    """Return the model that says what stands behind ``scripted:``; it needs no ``device``."""
    return ScriptedModel(tuple(spec.partition(":")[2].split("|")), name=spec)
