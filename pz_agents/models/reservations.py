"""Holds a request back until its worst cost fits into a limit, beside all other open requests.

An open request is an empty file in a folder that all processes of a payer share. Its name says
what it may cost, and its process holds its lock, so that a killed process reserves nothing.
One request may always go while anything is left. So a limit is passed by at most that one.
"""

from __future__ import annotations

import contextlib
import os
import threading
import uuid
from collections.abc import Callable, Container, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from pz_envs.files import is_taken, locked

_POLL_SECONDS = 0.05
_SUFFIX = ".open"

_next_in_line = threading.Lock()
_released = threading.Event()


class Amount(NamedTuple):
    """The most that a request may take, in each unit that can be limited."""

    usd: float
    tokens: float


FindWorst = Callable[[], Amount]
"""Returns a request's worst cost, which each answer of its server may change."""


class Reservations(NamedTuple):
    """The open requests in ``folder``. Ours are billed to ``account``; all ``accounts`` count."""

    folder: Path
    account: str
    accounts: Container[str]

    @contextlib.contextmanager
    def hold(
        self, find_worst: FindWorst, find_left: Callable[[], Mapping[str, float]]
    ) -> Iterator[None]:
        """Wait until the worst cost fits, and reserve it for the block, which bills the request.

        ``find_left`` returns what is not billed yet, by limited unit. It raises to end the wait.
        """
        with contextlib.ExitStack() as stack:
            stack.callback(_released.set)
            with _next_in_line:
                while True:
                    _released.clear()
                    with self._exclude_others():
                        if self._has_room(worst := find_worst(), find_left):
                            stack.enter_context(self._reserve(worst))
                            break
                    if not _released.wait(_POLL_SECONDS):
                        self._delete_orphans()
            yield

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

    def _has_room(self, worst: Amount, find_left: Callable[[], Mapping[str, float]]) -> bool:
        # A request is billed before it is released, so in this order none is missed.
        names = (name.split("_") for name in os.listdir(self.folder) if name.endswith(_SUFFIX))
        amounts = [
            Amount(float(usd), float(tokens))
            for account, usd, tokens, _ in names
            if account in self.accounts
        ]
        for unit, left in find_left().items():
            reserved = sum(getattr(amount, unit) for amount in amounts)
            needed = getattr(worst, unit)
            if left < 0 or (reserved and needed and reserved + needed > left):
                return False
        return True

    def _delete_orphans(self) -> None:
        with self._exclude_others():
            for file in self.folder.glob(f"*{_SUFFIX}"):
                if not is_taken(file):
                    file.unlink(missing_ok=True)
