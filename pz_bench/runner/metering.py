"""Keeps the cells of a run within its limits of dollars and tokens, request by request.

The processes of all cells append what each answer cost to one ledger, and read it before every
request. Once a limit is passed they send no more, and the runner stops them. So a run passes its
limit only by the requests that were open at that moment.

A stopped cell waits for its open requests. It also logs each reply, so that its unfinished episodes
are replayed without new requests when it resumes.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
import signal
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.models.chat.message import ToolCall
from pz_agents.models.metering import METER_VARIABLE, Answered, Meter, Spending
from pz_agents.models.protocol import Completion, GenerateRequest, Usage
from pz_bench.cell import CellSpec
from pz_bench.prices import Price, price_of
from pz_bench.store.spending import read_spending, write_spending
from pz_envs.files import locked, write_atomic

UNITS = ("usd", "tokens")
"""The limits that are checked before every request."""
REPLIES = "replies.jsonl"

_ALLOWANCE = "allowance.json"
_FREE = Price(read=0, write=0)
_POLL_SECONDS = 0.05
_LAST_ANSWERS_SECONDS = 25.0
"""How long a stopped cell waits for open requests. The runner kills it after 30 s."""

_logger = logging.getLogger(__name__)

T = TypeVar("T")


def other_api_models(spec: CellSpec) -> list[str]:
    """Return the API models that a cell's program asks beside the policy, such as a judge."""
    options = (spec.agent_kwargs, spec.train.get("agent_kwargs", {}))
    named = (kwargs.get("models") for kwargs in options)
    specs = (str(m) for models in named if isinstance(models, Mapping) for m in models.values())
    return [model for model in dict.fromkeys(specs) if model.startswith("openai:")]


def api_models(spec: CellSpec) -> list[str]:
    """Return all API models of a cell."""
    own = [spec.model] if spec.model and spec.model.startswith("openai:") else []
    return [*own, *other_api_models(spec)]


def bill_others(
    folder: Path, spec: CellSpec, prices: Mapping[str, Price]
) -> list[tuple[Spending, Price | None]]:
    """Return what each of ``other_api_models`` has billed for a cell, with its price."""
    billed = {model: read_spending(folder, model) for model in other_api_models(spec)}
    return [(spending, price_of(model, prices)) for model, spending in billed.items() if spending]


def describe_stop(unit: str, limit: float) -> str:
    """Return why running cells were stopped."""
    return f"the study has reached its limit of {limit:,.4g} {unit}; raise the limit to go on"


class Ledger:
    """A file with a line for each answer in a run; ``left`` is what the run may spend, by unit."""

    def __init__(self, path: Path, left: Mapping[str, float]) -> None:
        self.path, self.left = path, dict(left)
        self._sums = dict.fromkeys(UNITS, 0.0)
        self._offset = 0

    def add(self, usd: float, tokens: int) -> None:
        """Append one answer's cost."""
        with open(self.path, "ab", buffering=0) as file:
            file.write(f"{usd!r} {tokens}\n".encode())

    def find_exceeded(self) -> str | None:
        """Return the unit of which all processes together have spent more than is left."""
        with open(self.path, "rb") as file:
            file.seek(self._offset)
            *lines, _ = file.read().split(b"\n")
        for line in lines:
            self._offset += len(line) + 1
            with contextlib.suppress(ValueError):  # appends of two machines can mix on NFS
                for unit, amount in zip(UNITS, line.split(), strict=True):
                    self._sums[unit] += float(amount)
        return next((unit for unit, most in self.left.items() if self._sums[unit] > most), None)


@dataclass(frozen=True, slots=True)
class Allowance:
    """The runner's side of a ledger, with the matrix's limits and prices."""

    ledger: Ledger
    limits: Mapping[str, float]
    prices: Mapping[str, Price]

    def grant(self, folder: Path, spec: CellSpec) -> None:
        """Tell the process of the cell in ``folder`` the ledger, and its models' prices."""
        models = {"": spec.model} | {model: model for model in other_api_models(spec)}
        prices = {
            key: (price_of(model, self.prices) or _FREE).model_dump()
            for key, model in models.items()
        }
        values = {"ledger": self.ledger.path.name, "left": self.ledger.left, "prices": prices}
        write_atomic(folder / _ALLOWANCE, json.dumps(values))

    def find_stop(self) -> str | None:
        """Return why no more requests are sent; None while they are."""
        unit = self.ledger.find_exceeded()
        return None if unit is None else describe_stop(unit, self.limits[unit])


@contextlib.contextmanager
def open_allowance(
    runs: Path, limits: Mapping[str, float], left: Mapping[str, float], prices: Mapping[str, Price]
) -> Iterator[Allowance]:
    """Yield the allowance of a run in the store ``runs``; its ledger is deleted afterwards."""
    runs.mkdir(parents=True, exist_ok=True)
    handle, name = tempfile.mkstemp(prefix=".ledger-", dir=runs)
    os.close(handle)
    try:
        yield Allowance(Ledger(Path(name), left), limits, prices)
    finally:
        os.unlink(name)


def revoke_allowance(folder: Path) -> None:
    """Delete what a run has granted to the cell in ``folder``."""
    (folder / _ALLOWANCE).unlink(missing_ok=True)


class CellMeter(Meter):
    """Stores the spending and the replies of the cell in ``folder``, and keeps its allowance.

    ``other_model`` is the spec of the metered model, unless that is the cell's own.
    """

    def __init__(self, folder: Path, other_model: str = "") -> None:
        super().__init__(read_spending(folder, other_model))
        self.is_stopped = False
        self._folder, self._other_model = folder, other_model
        self._open = 0
        self._logged = _read_replies(folder / REPLIES)
        self.has_completions = not other_model and any(
            isinstance(reply, Completion) for same in self._logged.values() for reply in same
        )
        self._ledger: Ledger | None = None
        self._price = _FREE
        if (path := folder / _ALLOWANCE).is_file():
            granted = json.loads(path.read_bytes())
            self._ledger = Ledger(folder.parent / granted["ledger"], granted["left"])
            self._price = Price(**granted["prices"][other_model])

    def complete(self, request: GenerateRequest, ask: Callable[[], Completion]) -> Completion:
        """Return the reply that an earlier process got for this request, else a new one."""
        return self._replay(_key_of(request), ask, asdict)

    def recall(self, request: GenerateRequest, limits: Iterable[int]) -> Completion | None:
        """Return the reply that an earlier process got for ``request`` with one of these limits."""
        for key in filter(self._logged.get, _keys_of(request, limits)):
            with self._lock:
                replies: list[Completion] = self._logged[key]
                return replies.pop(0) if replies else None
        return None

    def relay(self, key: object, ask: Callable[[], Answered]) -> Answered:
        """Return the answer that an earlier process got for a program's request, else a new one."""
        text = json.dumps([self._other_model, key], sort_keys=True)
        return self._replay(hashlib.sha256(text.encode()).hexdigest(), ask, Answered._asdict)

    def _replay(self, key: str, ask: Callable[[], T], as_json: Callable[[T], object]) -> T:
        with self._lock:
            if self._logged.get(key):
                logged: T = self._logged[key].pop(0)
                return logged
            self._open += 1
        try:
            reply = ask()
            line = json.dumps([key, as_json(reply)], default=np.ndarray.tolist)
            with self._lock, open(self._folder / REPLIES, "a", encoding="ascii") as file:
                file.write(f"\n{line}")  # so it does not join a line that a crash has torn
            return reply
        finally:
            with self._lock:
                self._open -= 1

    def admit(self) -> None:
        """Wait while a limit is passed: the runner then stops the cell.

        Raises:
            ModelError: the cell is stopped.
        """
        while not self.is_stopped:
            with self._lock:
                if self._ledger is None or self._ledger.find_exceeded() is None:
                    return
            time.sleep(_POLL_SECONDS)
        raise ModelError("the cell is stopped, so it sends no more requests")

    def add(self, spending: Spending) -> None:
        """Count what a try has taken, in the cell's file and in the ledger."""
        with self._lock:
            super().add(spending)
            write_spending(self._folder, self.total, self._other_model)
            if self._ledger is not None:
                tokens = spending.prompt_tokens + spending.sampled_tokens
                self._ledger.add(self._price.usd(spending), tokens)

    def close(self) -> None:
        """Refuse further requests, and wait for the open ones."""
        self.is_stopped = True
        until = time.monotonic() + _LAST_ANSWERS_SECONDS
        while self._open and time.monotonic() < until:
            time.sleep(_POLL_SECONDS)
        if self._open:
            _logger.warning("%d requests had no answer yet, and are not counted", self._open)


class TrainingMeter(CellMeter):
    """Meters a second model in one of a training's processes, which share the cell's file."""

    def __init__(self, folder: str, other_model: str) -> None:
        super().__init__(Path(folder), other_model)

    def add(self, spending: Spending) -> None:
        """Add to what all processes have counted."""
        with self._lock, locked(self._folder / ".spending.lock"):
            self.total = read_spending(self._folder, self._other_model) or Spending()
            super().add(spending)

    def _replay(self, key: str, ask: Callable[[], T], as_json: Callable[[T], object]) -> T:
        """Log nothing: a training resumes from its checkpoint."""
        return ask()


@contextlib.contextmanager
def meter_training(folder: Path) -> Iterator[None]:
    """Meter the second models that this process and its workers load in the block."""
    factory = f"{__name__}:{TrainingMeter.__name__}"
    os.environ[METER_VARIABLE] = json.dumps([factory, str(folder.absolute())])
    try:
        yield
    finally:
        del os.environ[METER_VARIABLE]


@contextlib.contextmanager
def meter_cell(folder: Path, model: Any, others: Mapping[str, Any]) -> Iterator[None]:
    """Meter the cell's model and its program's ``others``, by their specs, if they are APIs."""
    meters = []
    for spec, metered in {"": model, **others}.items():
        if hasattr(metered, "meter"):
            metered.meter = CellMeter(folder, spec)
            meters.append(metered.meter)
    if not meters:
        yield
        return

    def stop(*_: object) -> None:
        # Held requests must end before the main thread unwinds, because it may wait for them.
        # A second signal must not cut short the wait for open ones.
        if not any(meter.is_stopped for meter in meters):
            for meter in meters:
                meter.is_stopped = True
            raise KeyboardInterrupt

    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGINT, signal.SIGTERM):
                stack.callback(signal.signal, number, signal.signal(number, stop))
        for meter in meters:
            stack.callback(meter.close)
        stack.callback(revoke_allowance, folder)
        yield
    (folder / REPLIES).unlink(missing_ok=True)


def _key_of(request: GenerateRequest) -> str:
    return next(_keys_of(request, [request.max_new_tokens]))


def _keys_of(request: GenerateRequest, limits: Iterable[int]) -> Iterator[str]:
    """Yield the hash of a request's fields as a JSON list, with each limit in place of its own."""
    later = ("grammar", "stops_anywhere")  # the logs of earlier releases have keys without them
    values = (getattr(request, item.name) for item in fields(request) if item.name not in later)
    prompt, _, *others = (json.dumps(value, default=lambda v: v.tolist()) for value in values)
    start, end = hashlib.sha256(f"[{prompt}, ".encode()), ", ".join(others)
    for limit in limits:
        digest = start.copy()
        digest.update(f"{limit}, {end}]".encode())
        yield digest.hexdigest()


def _read_replies(path: Path) -> dict[str, list[Any]]:
    """Return the logged replies by the key of their request. A broken line is asked for again."""
    replies: dict[str, list[Any]] = defaultdict(list)
    for line in path.read_bytes().splitlines() if path.is_file() else ():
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
