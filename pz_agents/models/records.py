"""The record of one request to a model, and its way to the turn that made the request.

An API model fills a ``Record`` where it sends the request, below every agent, judge and prior. As
JSON, the record is part of the completion or of the error. The model also hands it to whoever
collects: the episode loop, which keeps it in the step's notes. ``rollout/request_log.py`` reads it.
A local model changes nothing in a request, so its ``Sample`` says all of this.
"""

import contextlib
import contextvars
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, NamedTuple

from pz_envs._thoughts import drop_thoughts


@dataclass(slots=True)
class Record:
    """One request, with all its tries.

    answered_by: the model's name; once there is an answer, as its server gives it.
    route: such as ``/chat/completions``.
    fields: those of the last try as they were sent, without the prompt and the tools.
    changed: where they differ from what the agent asked for; None stands for a field left out.
    tries: how often it was sent.
    sent_tokens: pz's estimate of the prompt's length.
    read_tokens: the server's count of it. This and the other counts are 0 if it tells none.
    cut_at: the most tokens that the server reads, if it has dropped a part of this prompt.
    finish: why the reply ended: ``stop``, ``tool_calls``, ``length`` or ``filtered``.
    parts: characters of its ``thought``, ``commentary`` and ``answer``, and its tool ``calls``.
    usd: the price of all tries; None if the model has no price.
    refusal: why there is no reply, as ``classify`` names it; ``error`` has the words.
    """

    answered_by: str = ""
    route: str = ""
    fields: Mapping[str, Any] = field(default_factory=dict)
    changed: Mapping[str, Any] = field(default_factory=dict)
    tries: int = 0
    sent_tokens: int = 0
    read_tokens: int = 0
    cached_tokens: int = 0
    sampled_tokens: int = 0
    reasoning_tokens: int = 0
    cut_at: int = 0
    finish: str = ""
    parts: Mapping[str, int] = field(default_factory=dict)
    usd: float | None = None
    refusal: str = ""
    error: str = ""

    def add_reply(
        self, finish: str, text: str, thought: str = "", calls: int = 0, commentary: str = ""
    ) -> None:
        """Note how the reply ended, and its parts; ``commentary`` is a part of ``thought``."""
        answer = drop_thoughts(text).text
        sizes = {
            "thought": len(thought) - len(commentary) + len(text) - len(answer),
            "commentary": len(commentary),
            "answer": len(answer.strip()),
            "calls": calls,
        }
        self.finish = "tool_calls" if calls and finish == "stop" else finish
        self.parts = {name: size for name, size in sizes.items() if size > 0}

    def to_json(self) -> dict[str, Any]:
        """Return the fields that say something: none that is empty, and no single try."""
        values = {name: value for name in _NAMES if (value := getattr(self, name))}
        if self.tries == 1:
            del values["tries"]
        return values


_NAMES = tuple(item.name for item in fields(Record))


class Noted(NamedTuple):
    """A record as JSON, with the name of its ``model`` and the ``seed`` of its request."""

    model: str
    seed: int
    record: Mapping[str, Any]


_of_thread: contextvars.ContextVar[list[Noted] | None] = contextvars.ContextVar(
    "records", default=None
)
_of_process: dict[object, list[Noted]] = {}


@contextlib.contextmanager
def collect_records(*, from_threads: bool) -> Iterator[list[Noted]]:
    """Yield a list that gets the records of the requests that this thread makes in the block.

    With ``from_threads`` it also gets those of the threads that an agent has started.
    """
    noted: list[Noted] = []
    token, key = _of_thread.set(noted), object()
    if from_threads:
        _of_process[key] = noted
    try:
        yield noted
    finally:
        _of_thread.reset(token)
        _of_process.pop(key, None)


def note_record(model: str, seed: int, record: Mapping[str, Any] | None) -> None:
    """Hand a record to the turn that is being played, if there is one."""
    noted = _of_thread.get()
    if noted is None and not threading.current_thread().name.startswith("pz-"):
        noted = next(reversed(list(_of_process.values())), None)
    if noted is not None and record:
        noted.append(Noted(model, seed, record))
