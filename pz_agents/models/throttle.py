"""Decides how many requests to one server are open at once.

A limit that the user gives is fixed. Otherwise ``AdaptiveLimit`` finds one in rounds, much as TCP's
congestion control does. A round measures the median latency of some requests, and their load: how
many were open when they were sent. If the latency rises in proportion to the load, the server
queues (Little's law), and the limit is halved. A refusal lowers it to what the server still holds.
Otherwise it grows, as long as it is used.
"""

import contextlib
import math
import os
import statistics
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from pz_envs.errors import ConfigError

FIRST_LIMIT, MAX_LIMIT = 16, 512
OVERLOADED = frozenset({408, 429, 502, 503, 504, 529})
"""The HTTP statuses with which a server says that it has too much to do."""

CONCURRENCY_VARIABLE = "PZ_CONCURRENCY"
"""Hands ``--concurrency`` to the API models of a command and of its processes."""

_QUEUE_EXPONENT = 0.8
"""A server queues if its latency grows faster than this power of the load. Twice the requests then
bring less than 15 % more answers."""
_LEAST_LOAD_RATIO = 1.3
"""Rounds whose loads differ by less say nothing about a queue."""
_TIMEOUT_MARGIN = 6
"""The timeout is kept so many times the median latency, which a doubling may quadruple."""
_MOST_IDLE_ROUNDS = 8


@dataclass(slots=True, eq=False)
class Ticket:
    """A request that was ``sent`` at this time, when ``load`` were open, itself included.

    timeout: the seconds after which its client gives up.
    latency: the seconds until its answer; None without one.
    is_overloaded: the server refused it as one too many, or did not answer in time.
    """

    sent: float
    load: int
    timeout: float = math.inf
    latency: float | None = None
    is_overloaded: bool = False


class _Round(NamedTuple):
    load: float
    latency: float


class AdaptiveLimit:
    """The rule for ``value``, the limit of open requests. It has no clock and no threads."""

    def __init__(self) -> None:
        self.value = FIRST_LIMIT
        self._step = FIRST_LIMIT
        self._floor = FIRST_LIMIT // 2
        self._tickets: list[Ticket] = []
        self._reference: _Round | None = None
        self._before_halving = 0  # the limit of the last round, if that showed a queue
        self._idle_rounds = 0
        self._backoff_rounds = 1

    def note_sent(self, ticket: Ticket) -> None:
        """Take a request into the round, if that has room."""
        if len(self._tickets) < self._round_size:
            self._tickets.append(ticket)

    def note_end(self, ticket: Ticket, now: float, others: int) -> None:
        """Learn from a request that has ended, while ``others`` are still open."""
        if ticket.is_overloaded:
            # A limit per minute refuses everything for a while, so only an answer lowers the floor.
            self.value = min(self.value, max(others, self._floor))
            self._step = max(self.value // 8, 1)
            self._tickets, self._before_halving = [], 0
        elif ticket.latency is None:
            self._tickets = [other for other in self._tickets if other is not ticket]
        else:
            if (latency := self._find_median(now)) is not None:
                self._end_round(latency, ticket.timeout)
            self._floor = max(self.value // 2, 1)

    @property
    def _round_size(self) -> int:
        return max(min(4 * self.value, FIRST_LIMIT), self.value // 2)

    def _find_median(self, now: float) -> float | None:
        """Return the round's median latency; None while its open requests may still change it."""
        if len(self._tickets) < self._round_size:
            return None
        latencies = sorted(item.latency for item in self._tickets if item.latency is not None)
        middle = len(self._tickets) // 2
        ages = (now - item.sent for item in self._tickets if item.latency is None)
        if len(latencies) <= middle or min(ages, default=math.inf) < latencies[middle]:
            return None
        return max(latencies[middle], 1e-6)

    def _end_round(self, latency: float, timeout: float) -> None:
        loads = [ticket.load for ticket in self._tickets]
        is_queueing = self._compare(_Round(statistics.median(loads), latency))
        is_near_timeout = latency * _TIMEOUT_MARGIN > timeout
        before_halving = self._before_halving
        self._tickets, self._before_halving = [], 0
        if is_near_timeout and self.value > FIRST_LIMIT:
            self.value = max(self.value // 2, FIRST_LIMIT)
        elif self._idle_rounds:
            self._idle_rounds -= 1
        elif is_queueing:
            self._before_halving = min(self.value, max(loads))
            self.value = max(self._before_halving // 2, 1)
        elif before_halving:
            # The server's capacity is near that limit. A short queue keeps it from idling.
            self.value = self._step = min(2 * before_halving, MAX_LIMIT)
            self._idle_rounds = self._backoff_rounds
            self._backoff_rounds = min(2 * self._backoff_rounds, _MOST_IDLE_ROUNDS)
        elif 2 * max(loads) > self.value:
            ceiling = FIRST_LIMIT if is_near_timeout else MAX_LIMIT
            self.value = min(self.value + min(self._step, self.value), ceiling)
            self._step = min(2 * self._step, MAX_LIMIT)

    def _compare(self, latest: _Round) -> bool:
        """Return whether the latency has followed the load since the last round of another load."""
        earlier = self._reference or latest
        load_change = math.log(latest.load / earlier.load)
        if abs(load_change) < math.log(_LEAST_LOAD_RATIO):
            self._reference = earlier
            return False
        self._reference = latest
        return math.log(latest.latency / earlier.latency) / load_change > _QUEUE_EXPONENT


class Throttle:
    """Holds requests back while too many are open; for several threads.

    Args:
        given: the most open requests; None adapts it to the server.
    """

    def __init__(self, given: int | None = None) -> None:
        self.given = given
        self._adaptive = AdaptiveLimit()
        self._open = 0
        self._changed = threading.Condition()

    @property
    def limit(self) -> int:
        """The most open requests now."""
        return self.given or self._adaptive.value

    @contextlib.contextmanager
    def request(self) -> Iterator[Ticket]:
        """Wait for room, and yield a ticket on which the caller notes how the request ended."""
        with self._changed:
            self._changed.wait_for(lambda: self._open < self.limit)
            self._open += 1
            ticket = Ticket(time.monotonic(), self._open)
            self._adaptive.note_sent(ticket)
        try:
            yield ticket
        finally:
            with self._changed:
                self._open -= 1
                self._adaptive.note_end(ticket, time.monotonic(), self._open)
                self._changed.notify(max(self.limit - self._open, 0))


@contextlib.contextmanager
def limit_concurrency(limit: int | None) -> Iterator[None]:
    """Give ``limit`` to the API models that the block loads, also in processes that it starts."""
    if limit is not None and not (isinstance(limit, int) and limit >= 1):
        raise ConfigError(f"concurrency must be at least 1; got {limit!r}")
    before = os.environ.get(CONCURRENCY_VARIABLE)
    if limit is not None:
        os.environ[CONCURRENCY_VARIABLE] = str(limit)
    try:
        yield
    finally:
        os.environ.pop(CONCURRENCY_VARIABLE, None)
        if before is not None:
            os.environ[CONCURRENCY_VARIABLE] = before


def read_concurrency() -> int | None:
    """Return the limit of ``limit_concurrency``; None without one."""
    text = os.environ.get(CONCURRENCY_VARIABLE, "")
    if text and not (text.isdecimal() and int(text)):
        raise ConfigError(f"{CONCURRENCY_VARIABLE}={text}: allowed are 1 and above")
    return int(text) if text else None
