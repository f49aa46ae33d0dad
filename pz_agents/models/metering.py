"""Counts what the requests to an API model take, and lets their payer decide on each one."""

import contextlib
import json
import logging
import os
import pkgutil
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from pz_agents.models.prices import Price, Spending
from pz_agents.models.protocol import Completion, GenerateRequest
from pz_agents.models.reservations import FindWorst
from pz_envs.errors import ConfigError

METER_VARIABLE = "PZ_METER"
"""Tells a run's processes who meters their API models, as JSON: ``[module:factory, argument]``."""

_alive: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
"""The spec of each API model that ``load_model`` has made."""

_logger = logging.getLogger(__name__)


class Answered(NamedTuple):
    """A server's whole ``answer``, and the fields that were ``sent`` for it."""

    answer: Any
    sent: Mapping[str, Any]


def sum_spending(parts: Iterable[Spending]) -> Spending:
    """Return the sum of each count."""
    return Spending(*map(sum, zip(*parts, strict=True)))


class Meter:
    """Adds up spending. A subclass may hold back requests, or answer them from a log.

    Its methods are called from several threads. ``price`` is the model's, and ``run_folder``
    that of the run which pays, if there is one.
    """

    price: Price | None = None
    run_folder: Path | None = None

    def __init__(self, total: Spending | None = None) -> None:
        self.total = total or Spending()
        self._lock = threading.RLock()

    def complete(self, request: GenerateRequest, ask: Callable[[], Completion]) -> Completion:
        """Return the completion of ``request``; ``ask`` gets it from the server."""
        return ask()

    def relay(self, key: object, ask: Callable[[], Answered]) -> Answered:
        """Return the answer to a client's own request, which the JSON value ``key`` identifies."""
        return ask()

    def admit(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        """Return a context for one try, which is entered once its ``worst`` cost fits."""
        return contextlib.nullcontext()

    def record_request(self, most: Spending) -> contextlib.AbstractContextManager[None]:
        """Return a context in which a try is sent and billed; else it has cost ``most``."""
        return contextlib.nullcontext()

    def find_last_answer(self) -> float:
        """Return when the model last answered the same payer, in any process; 0 if not known."""
        return 0.0

    def note_rate_limit(self, seconds: float) -> None:
        """Take note that a request waits so long for a rate limit."""

    def usd(self, spending: Spending) -> float | None:
        """Return what ``spending`` costs in dollars; None if the model has no price."""
        return spending.usd(self.price)

    def add(self, spending: Spending) -> None:
        """Count what a try has taken."""
        with self._lock:
            self.total = sum_spending((self.total, spending))


def read_bill_time(bill: Path) -> float:
    """Return when the file ``bill`` was last written; 0 if there is none."""
    try:
        return bill.stat().st_mtime
    except FileNotFoundError:
        return 0.0


def attach_inherited_meter(model: Any, spec: str) -> None:
    """Give an API model the meter that ``METER_VARIABLE`` names, if that is set."""
    if not hasattr(model, "meter"):
        return
    _alive[model] = spec
    if named := os.environ.get(METER_VARIABLE):
        factory, argument = json.loads(named)
        total, model.meter = model.meter.total, pkgutil.resolve_name(factory)(argument, spec)
        model.meter.total = total


def list_api_models() -> dict[str, Any]:
    """Return the API models that this process has loaded and still holds, the newest by spec."""
    return {spec: model for model, spec in list(_alive.items())}


def list_meters() -> list[Meter]:
    """Return the meters of all API models that this process still holds."""
    return [model.meter for model in list(_alive)]


@contextlib.contextmanager
def pass_on_meter(kind: type[Meter], argument: object) -> Iterator[None]:
    """Meter every API model with ``kind(argument, spec)``, here and in new processes.

    That includes those that were loaded before, such as a judge that a module holds.
    """
    os.environ[METER_VARIABLE] = json.dumps([f"{kind.__module__}:{kind.__name__}", argument])
    try:
        for model, spec in list(_alive.items()):
            try:
                if type(model.meter) is Meter:
                    attach_inherited_meter(model, spec)
            except ConfigError as error:  # it may have nothing to do with the block
                _logger.warning("a model that was loaded earlier is not counted: %s", error)
        yield
    finally:
        os.environ.pop(METER_VARIABLE, None)
        for model in list(_alive):
            if type(model.meter) is kind:
                model.meter = Meter(model.meter.total)
