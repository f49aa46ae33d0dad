"""A client of the server, and the record of each of its requests."""

import math
import secrets
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from pz_agents.models.protocol import Completion, GenerateRequest
from pz_agents.serving.conversations import Call, Memory, VendorFields
from pz_agents.serving.messages import Threads
from pz_agents.serving.responses import History


@dataclass(slots=True, eq=False)
class Exchange:
    """One request and what came of it. With neither ``calls`` nor ``error``, no reply was read.

    route: such as ``/responses``.
    name: the model that the client asked for.
    other_model: the spec of the model that answered, unless that is the server's own.
    body: the request in the form of Chat Completions; once answered, with the sampling it had.
    calls: the choices that the client was given.
    error: why the request was refused, or its reply withheld.
    began, ended: times of the monotonic clock.
    has_route: the server has such a route.
    record: what an API model has noted of a request that it passed on; see ``models/records.py``.
    """

    route: str
    name: str = ""
    other_model: str = ""
    body: Mapping[str, Any] = field(default_factory=dict)
    calls: Sequence[Call] = ()
    error: Exception | None = None
    began: float = field(default_factory=time.monotonic)
    ended: float = math.inf
    has_route: bool = True
    record: Mapping[str, Any] | None = None


class Session:
    """A client whose requests are kept apart from those of others.

    Attributes:
        memory: the token ids of its conversations.
        vendor_fields: what an API model has attached to its replies.
        history: its responses, for ``previous_response_id``.
        threads: its conversations in Messages, for ``thread``.
        waiting: how many of its requests are being answered.
        seed: of its present turn.
        fits_limits: a token limit beyond the model's context is lowered, and not refused.
    """

    fits_limits = False

    def __init__(self) -> None:
        self.memory = Memory()
        self.vendor_fields = VendorFields()
        self.history = History()
        self.threads = Threads()
        self.waiting = self.seed = 0

    def receive(self, exchange: Exchange) -> None:
        """Take the record of a request that has arrived, which the server goes on to fill."""

    def next_seed(self) -> int:
        """Return the seed of a request that has none."""
        return secrets.randbits(63)

    def adjust_body(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the JSON that is read in place of a request's; here the same."""
        return body

    def adjust_request(self, request: GenerateRequest) -> GenerateRequest:
        """Return what the model is asked in place of ``request``; here the same."""
        return request

    def hold(self, requests: Sequence[GenerateRequest]) -> Future[list[Completion]] | None:
        """Return the future of requests that somebody else has sampled; None: the server does."""
        return None

    def record(self, calls: Sequence[Call]) -> None:
        """Take the choices of a request that has ended; there are none if it failed."""
