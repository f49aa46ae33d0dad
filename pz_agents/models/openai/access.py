"""Chooses a server's key, and tests a refusal that reads as if key, model or credit were missing.

Vendors use the same statuses and words for a rate limit and for a content filter. So it is what the
server does next that decides whether a run ends.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from typing import Any

from pz_agents.config.keys import find_default_variable
from pz_agents.errors import ModelError
from pz_agents.models.openai.responses import TOKEN_LIMITS

_PROBE, _PROBE_TOKENS = "Say OK.", 16
_TOOL_FIELDS = ("tools", "tool_choice", "parallel_tool_calls")
_OPEN_REQUESTS_SECONDS = 60.0


def choose_key_variable(url: str, named: str | None) -> str | None:
    """Return the variable whose key ``url`` may get: the ``named`` one, or OpenAI's, or none.

    Raises:
        ModelError: the named variable is not set.
    """
    if named is not None:
        if not os.environ.get(named):
            raise ModelError(f"key_env={named}: that environment variable is not set")
        return named
    return find_default_variable(url)


class Access:
    """Whether a server answers one key; for several threads.

    Attributes:
        answers: the number of answered requests.
        is_lost: a refusal has outlasted its test, and nothing was answered since.
    """

    def __init__(self) -> None:
        self.answers, self.is_lost = 0, False
        self._open, self._answered_at = 0, 0.0
        self._changed = threading.Condition()

    @contextlib.contextmanager
    def count_open(self) -> Iterator[None]:
        """Count a request as open while the block lasts."""
        with self._changed:
            self._open += 1
        try:
            yield
        finally:
            with self._changed:
                self._open -= 1
                self._changed.notify_all()

    def add_answer(self) -> None:
        """Count an answered request."""
        with self._changed:
            self.answers, self.is_lost = self.answers + 1, False
            self._answered_at = time.monotonic()

    def wait_in_queue[Result](self, send: Callable[[], Result], timeout: float) -> Result:
        """Return what ``send`` returns. A request in a queue is not late while others are answered.

        Raises:
            TimeoutError: the server has answered neither it nor any other for ``timeout`` seconds.
        """
        result: Future[Result] = Future()

        def run() -> None:
            try:
                result.set_result(send())
            except Exception as error:  # the waiting thread raises it
                result.set_exception(error)

        sent = time.monotonic()
        threading.Thread(target=run, name="pz-request", daemon=True).start()
        while not result.done():
            left = max(sent, self._answered_at) + timeout - time.monotonic()
            if left <= 0:
                raise TimeoutError
            wait([result], left)
        return result.result()

    def wait_for_answer(self) -> bool:
        """Return whether any request is answered. Open ones count: a refusal comes sooner."""
        with self._changed:
            self._changed.wait_for(lambda: self.answers or not self._open, _OPEN_REQUESTS_SECONDS)
            return self.answers > 0


def write_probe(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``body`` with a prompt that no filter refuses."""
    chat = [{"role": "user", "content": _PROBE}]
    prompts = {"messages": chat, "input": chat, "prompt": _PROBE, "instructions": _PROBE}
    return {name: prompts.get(name, value) for name, value in body.items()}


def shrink_probe(probe: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``probe`` without tools and for a few tokens, which any valid key may ask for."""
    limits = dict.fromkeys(TOKEN_LIMITS, _PROBE_TOKENS)
    return {name: limits.get(name, probe[name]) for name in probe if name not in _TOOL_FIELDS}
