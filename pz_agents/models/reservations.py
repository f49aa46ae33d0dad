"""Holds a request back until its worst cost fits into a limit, beside all other open requests.

A reservation is an empty file in a folder that all processes of a payer share. Its name has its
amount, and its process holds its lock, so that a killed process reserves nothing. While much is
left, one reservation serves many requests, since each needs a lock that all processes wait for.
One request may always go while anything is left. So a limit is passed by at most that one.
"""

import contextlib
import math
import os
import threading
import uuid
from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from pz_envs.files import is_taken, locked

_POLL_SECONDS = 0.05
_SUFFIX = ".open"

_SHARED_BY = 32
"""The requests that share a reservation, if that takes at most ``_MOST_SHARED`` of what is free."""
_MOST_SHARED = 0.1

_newest: dict[tuple[Path, str], _Reservation] = {}
_counting = threading.Lock()
_next_in_line = threading.Lock()
_released = threading.Event()


class Amount(NamedTuple):
    """The most that a request may take, in each unit that can be limited."""

    usd: float
    tokens: float

    def times(self, count: int) -> Amount:
        """Return the amount of ``count`` such requests."""
        return Amount(self.usd * count, self.tokens * count)


FindWorst = Callable[[], Amount]
"""Returns a request's worst cost, which each answer of its server may change."""


@dataclass(slots=True)
class _Reservation:
    """A file that is held until the last of its ``requests`` ends; ``unused`` is left for more."""

    file: contextlib.ExitStack
    unused: Amount
    requests: int = 1

    def join(self, worst: Amount) -> bool:
        """Take in one more request, if it fits."""
        with _counting:
            unused = Amount(self.unused.usd - worst.usd, self.unused.tokens - worst.tokens)
            if not self.requests or min(unused) < 0:
                return False
            self.unused, self.requests = unused, self.requests + 1
            return True

    def leave(self) -> None:
        """End one request."""
        with _counting:
            self.requests -= 1
            is_last = not self.requests
        if is_last:
            self.file.close()
            _released.set()


class Reservations(NamedTuple):
    """The open requests in ``folder``. Ours are billed to ``account``; all ``accounts`` count.

    ``note_orphan`` is given the account of a killed process, whose bill has its requests now.
    """

    folder: Path
    account: str
    accounts: Container[str]
    note_orphan: Callable[[str], None] | None = None

    @contextlib.contextmanager
    def hold(
        self, find_worst: FindWorst, find_left: Callable[[], Mapping[str, float]]
    ) -> Iterator[None]:
        """Wait until the worst cost fits, and reserve it for the block, which bills the request.

        ``find_left`` returns what is not billed yet, by limited unit. It raises to end the wait.
        """
        with _next_in_line:
            reservation = _newest.get((self.folder, self.account))
            if reservation is None or not reservation.join(find_worst()):
                reservation = self._wait_for_room(find_worst, find_left)
                _newest[self.folder, self.account] = reservation
        try:
            yield
        finally:
            reservation.leave()

    def _wait_for_room(
        self, find_worst: FindWorst, find_left: Callable[[], Mapping[str, float]]
    ) -> _Reservation:
        while True:
            _released.clear()
            with self._exclude_others():
                if room := self._count_room(worst := find_worst(), find_left):
                    count = _SHARED_BY if room * _MOST_SHARED >= _SHARED_BY else 1
                    file = contextlib.ExitStack()
                    file.enter_context(self._reserve(worst.times(count)))
                    return _Reservation(file, unused=worst.times(count - 1))
            if not _released.wait(_POLL_SECONDS):
                self._delete_orphans()

    @contextlib.contextmanager
    def _reserve(self, worst: Amount) -> Iterator[None]:
        name = f"{self.account}_{worst.usd!r}_{worst.tokens!r}_{uuid.uuid4().hex}{_SUFFIX}"
        with locked(self.folder / name):
            try:
                yield
            finally:
                (self.folder / name).unlink(missing_ok=True)

    def _exclude_others(self) -> contextlib.AbstractContextManager[int]:
        self.folder.mkdir(parents=True, exist_ok=True)
        return locked(self.folder / "lock")

    def _count_room(self, worst: Amount, find_left: Callable[[], Mapping[str, float]]) -> float:
        """Return how many such requests fit; 0 if not even this one may go."""
        # A request is billed before it is released, so in this order none is missed.
        names = (name.split("_") for name in os.listdir(self.folder) if name.endswith(_SUFFIX))
        amounts = [
            Amount(float(usd), float(tokens))
            for account, usd, tokens, _ in names
            if account in self.accounts
        ]
        room = math.inf
        for unit, left in find_left().items():
            reserved = sum(getattr(amount, unit) for amount in amounts)
            needed = getattr(worst, unit)
            if left < 0 or (reserved and needed and reserved + needed > left):
                return 0
            if needed:
                room = min(room, max((left - reserved) / needed, 1))
        return room

    def _delete_orphans(self) -> None:
        with self._exclude_others():
            for file in self.folder.glob(f"*{_SUFFIX}"):
                if not is_taken(file):
                    if self.note_orphan is not None:
                        self.note_orphan(file.name.partition("_")[0])
                    file.unlink(missing_ok=True)
