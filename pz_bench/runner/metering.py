"""Keeps the cells of a run within its limits of dollars and tokens, request by request.

The processes of all cells append what each answer cost to one ledger, and read it before every
request. Once a limit is passed they send no more, and the runner stops them. So a run passes its
limit only by the requests that were open at that moment.

A stopped cell waits for its open requests. It also logs each reply, so that its unfinished episodes
are replayed without new requests when it resumes.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import signal
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.errors import LimitReachedError, ModelError
from pz_agents.models.metering import Spending
from pz_agents.models.prices import Price, price_of
from pz_agents.models.protocol import Completion
from pz_agents.models.reply_log import LoggingMeter, ignore_replies_before
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.training.spending import RunMeter, check_priced, meter_run
from pz_bench.cell import CellSpec
from pz_bench.store import TRAIN
from pz_bench.store.spending import read_spending, write_spending
from pz_envs.files import write_atomic

UNITS = ("usd", "tokens")
"""The limits that are checked before every request."""
REPLIES = "replies.jsonl"

_ALLOWANCE = "allowance.json"
_FRESH = "fresh.json"
_FREE = Price(read=0, write=0)
_POLL_SECONDS = 0.05
_STOP_SECONDS = 60.0
_LAST_ANSWERS_SECONDS = 25.0
"""How long a stopped cell waits for open requests. The runner kills it after 30 s."""

_logger = logging.getLogger(__name__)


def other_api_models(spec: CellSpec) -> list[str]:
    """Return a cell's API models beside ``spec.model``: a judge, a prior, a learning agent's."""
    options = (spec.agent_kwargs, spec.train.get("agent_kwargs", {}))
    named = (kwargs.get("models") for kwargs in options)
    specs = (str(m) for models in named if isinstance(models, Mapping) for m in models.values())
    run = (read_run_settings(spec.algorithm) or {}) if spec.run_method else spec.train
    language = run.get("language")
    trained_with = language.get("model") if isinstance(language, Mapping) else None
    models = dict.fromkeys((*specs, str(trained_with or run.get("model"))))
    return [model for model in models if model.startswith("openai:")]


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

    def add(self, price: Price, spending: Spending) -> None:
        """Append one answer's cost."""
        usd, tokens = price.usd(spending), spending.prompt_tokens + spending.sampled_tokens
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
        values["all_prices"] = {glob: price.model_dump() for glob, price in self.prices.items()}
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


class CellMeter(LoggingMeter):
    """Stores the spending and the replies of the cell in ``folder``, and keeps its allowance.

    ``other_model`` is the spec of the metered model, unless that is the cell's own.
    """

    def __init__(self, folder: Path, other_model: str = "") -> None:
        super().__init__(folder / REPLIES, read_spending(folder, other_model), other_model)
        self.is_stopped = False
        self._folder, self._other_model = folder, other_model
        self.has_completions = not other_model and any(
            isinstance(reply, Completion) for same in self._logged.values() for reply in same
        )
        self._ledger = _find_ledger(folder)
        granted = _read_allowance(folder)
        self._price = Price(**granted["prices"][other_model]) if granted else _FREE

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

    def usd(self, spending: Spending) -> float | None:
        """Return what ``spending`` costs at the matrix's price; None without one."""
        return None if self._price == _FREE else self._price.usd(spending)

    def add(self, spending: Spending) -> None:
        """Count what a try has taken, in the cell's file and in the ledger."""
        with self._lock:
            super().add(spending)
            write_spending(self._folder, self.total, self._other_model)
            if self._ledger is not None:
                self._ledger.add(self._price, spending)

    def close(self) -> None:
        """Refuse further requests, and wait for the open ones."""
        self.is_stopped = True
        until = time.monotonic() + _LAST_ANSWERS_SECONDS
        while self._open and time.monotonic() < until:
            time.sleep(_POLL_SECONDS)
        if self._open:
            _logger.warning("%d requests had no answer yet, and are not counted", self._open)


class TrainingMeter(RunMeter):
    """Meters a model in one process of a cell's training, and keeps the cell's allowance."""

    def __init__(self, run: Mapping[str, Any], spec: str) -> None:
        super().__init__(run, spec)
        self._ledger = _find_ledger(self._folder.parent)
        if self._ledger is not None and "usd" in self._ledger.left:
            check_priced(spec, self._terms.prices)

    def add(self, spending: Spending) -> None:
        """Count what a try has taken, in the run's file and in the ledger."""
        super().add(spending)
        if self._ledger is not None:
            self._ledger.add(self._price or _FREE, spending)

    def _find_stop(self) -> str | None:
        with self._lock:
            unit = self._ledger and self._ledger.find_exceeded()
        return f"the study has reached its limit of {unit}" if unit else None


@contextlib.contextmanager
def meter_training(folder: Path) -> Iterator[None]:
    """Meter the API models that this process and its workers load in the block."""
    granted = _read_allowance(folder).get("all_prices", {})
    prices = {glob: Price(**price) for glob, price in granted.items()}
    try:
        with meter_run(folder / TRAIN, None, prices, TrainingMeter):
            yield
    except LimitReachedError:
        time.sleep(_STOP_SECONDS)  # the runner stops the cell, which then stays pending
        raise KeyboardInterrupt from None


def mark_fresh(folder: Path, timestamp: float) -> None:
    """Note that a cell takes no cached reply from before ``timestamp``, also when it resumes."""
    write_atomic(folder / _FRESH, json.dumps({"since": timestamp}))


def renew_replies(folder: Path) -> contextlib.AbstractContextManager[None]:
    """Return a context in which a cell that ``mark_fresh`` has marked asks its prior again."""
    if not (folder / _FRESH).is_file():
        return contextlib.nullcontext()
    return ignore_replies_before(json.loads((folder / _FRESH).read_bytes())["since"])


def _read_allowance(folder: Path) -> Mapping[str, Any]:
    path = folder / _ALLOWANCE
    granted: dict[str, Any] = json.loads(path.read_bytes()) if path.is_file() else {}
    return granted


def _find_ledger(folder: Path) -> Ledger | None:
    granted = _read_allowance(folder)
    return Ledger(folder.parent / granted["ledger"], granted["left"]) if granted else None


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
