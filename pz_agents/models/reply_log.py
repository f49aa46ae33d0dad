"""Logs the replies of an API model, so that work that was cut short is not paid for twice."""

import contextlib
import hashlib
import json
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.models.chat.message import ToolCall
from pz_agents.models.metering import Answered, Meter
from pz_agents.models.prices import Spending
from pz_agents.models.protocol import Completion, GenerateRequest, Usage
from pz_agents.models.transport import NEUTRAL_OPTIONS

Replies = dict[str, list[Any]]

TRANSPORT_OPTIONS = {*NEUTRAL_OPTIONS, "context"}
"""Options of an API model that need not name a file of its replies."""

_POLL_SECONDS = 0.05
_LAST_ANSWERS_SECONDS = 25.0
"""The longest wait for open requests. The runner of a matrix kills a stopped cell after 30 s."""

_logger = logging.getLogger(__name__)


class LoggingMeter(Meter):
    """Appends each reply to the file ``log``; one that was there before answers one equal request.

    ``prefix`` tells apart the relayed requests of models that share a file. If ``earlier`` is
    given, it returns the replies to take instead. Several meters may share them.
    """

    def __init__(
        self,
        log: Path,
        total: Spending | None = None,
        prefix: str = "",
        *,
        earlier: Callable[[], Replies] | None = None,
    ) -> None:
        super().__init__(total)
        self._log, self._prefix = log, prefix
        replies = {} if earlier else read_replies([log])
        self._find_logged = earlier or (lambda: replies)
        self._open = 0

    @property
    def _logged(self) -> Replies:
        return self._find_logged()

    def complete(self, request: GenerateRequest, ask: Callable[[], Completion]) -> Completion:
        """Return the reply that an earlier process got for this request, else a new one."""
        return self._replay(_key_of(request), ask, asdict)

    def relay(self, key: object, ask: Callable[[], Answered]) -> Answered:
        """Return the answer that an earlier process got for a program's request, else a new one."""
        text = json.dumps([self._prefix, key], sort_keys=True)
        return self._replay(hashlib.sha256(text.encode()).hexdigest(), ask, Answered._asdict)

    def _replay[T](self, key: str, ask: Callable[[], T], as_json: Callable[[T], object]) -> T:
        with contextlib.suppress(IndexError):
            logged: T = self._logged.get(key, []).pop(0)
            return logged
        with self._lock:
            self._open += 1
        try:
            reply = ask()
            with self._lock:
                append_reply(self._log, key, as_json(reply))
            return reply
        finally:
            with self._lock:
                self._open -= 1


def append_reply(log: Path, key: str, values: object) -> None:
    """Add a line that ``read_replies`` reads."""
    line = json.dumps([key, values], default=np.ndarray.tolist)
    with contextlib.suppress(FileNotFoundError):  # a run may delete the folder
        log.parent.mkdir(parents=True, exist_ok=True)
        with open(log, "ab", buffering=0) as file:
            file.write(f"\n{line}".encode())  # it must not join a line that a crash tore


def wait_for_replies(meters: Iterable[Meter]) -> None:
    """Wait for the open requests of these meters, since the server bills them."""
    logging_meters = [meter for meter in meters if isinstance(meter, LoggingMeter)]
    until = time.monotonic() + _LAST_ANSWERS_SECONDS
    while (count := sum(meter._open for meter in logging_meters)) and time.monotonic() < until:
        time.sleep(_POLL_SECONDS)
    if count:
        _logger.warning("%d requests had no answer yet, and are not counted", count)


def _key_of(request: GenerateRequest) -> str:
    """Return the hash of a request's fields as a JSON list."""
    later = ("grammar", "stops_anywhere")  # the logs of earlier releases have keys without them
    values = [getattr(request, item.name) for item in fields(request) if item.name not in later]
    return hashlib.sha256(json.dumps(values, default=lambda v: v.tolist()).encode()).hexdigest()


def read_replies(paths: Iterable[Path]) -> Replies:
    """Return the logged replies by the key of their request. A broken line is asked for again."""
    replies: Replies = defaultdict(list)
    for line in b"\n".join(path.read_bytes() for path in paths if path.is_file()).splitlines():
        with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
            key, values = json.loads(line)
            if "answer" in values:
                replies[key].append(Answered(**values))
                continue
            values["token_ids"] = np.asarray(values["token_ids"], np.int32)
            values["log_probs"] = np.asarray(values["log_probs"], np.float32)
            values["usage"] = Usage(*values["usage"])
            values["tool_calls"] = tuple(ToolCall(*call) for call in values["tool_calls"])
            replies[key].append(Completion(**values))
    return replies
