"""The dollars of a training run: every API model that it loads is metered, in any of its processes.

``spending.json`` holds what each model has billed since the run began, with the limit and the
prices. These are no settings: a run may go on with others. Open requests must fit the limit at
their worst, so a run exceeds it by one at most. Replies since the last checkpoint are logged
in ``.replies/``, and a resumed run gets them again without paying.
"""

import contextlib
import functools
import hashlib
import json
import math
import os
import shutil
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NoReturn
from urllib.parse import parse_qsl

import pydantic

from pz_agents.config import Settings, parse_settings
from pz_agents.errors import LimitReachedError
from pz_agents.models.metering import (
    METER_VARIABLE,
    list_meters,
    pass_on_meter,
    read_bill_time,
    sum_spending,
)
from pz_agents.models.prices import (
    Price,
    Spending,
    find_given_price,
    override_prices,
    price_of,
    sum_usd,
    without_address,
)
from pz_agents.models.reply_log import (
    TRANSPORT_OPTIONS,
    LoggingMeter,
    Replies,
    read_replies,
    wait_for_replies,
)
from pz_agents.models.reservations import FindWorst, Reservations
from pz_agents.training._run_files import read_json
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs.errors import ConfigError, PzError
from pz_envs.files import locked

SPENDING = "spending.json"
REPLIES = ".replies"  # it is deleted, so no folder of a user may have its name

_REFUSAL = ".limit-reached"
_OPEN = ".open-requests"
_READING = threading.Lock()


class Bill(Settings):
    """What a run's API models have billed, and what they may."""

    max_usd: float | None = pydantic.Field(default=None, ge=0, allow_inf_nan=False)
    """The limit of the whole run, in dollars; None: there is none."""

    prices: Mapping[str, Price] = {}
    """The price of each model, by a glob of its name: those given, and the list prices used."""

    models: Mapping[str, Spending] = {}
    """What each model has billed, by its spec without the address."""

    @property
    def total(self) -> Spending:
        """The sum over the models."""
        return sum_spending([Spending(), *self.models.values()])

    def usd(self, prices: Mapping[str, Price] = {}) -> float | None:
        """Return the dollars, at ``prices`` before its own; None if a model has no price."""
        return sum_usd(self.list_costs(prices))

    def list_costs(self, prices: Mapping[str, Price]) -> list[tuple[Spending, Price | None]]:
        """Return each model's spending with its price, from ``prices`` before its own."""
        return [
            (spending, find_given_price(model, prices) or find_given_price(model, self.prices))
            for model, spending in self.models.items()
        ]

    def metrics(self) -> dict[str, float]:
        """Return the totals as metrics of a step; none in a run without an API model."""
        total, usd = self.total, self.usd()
        tokens = total.prompt_tokens + total.sampled_tokens
        metrics = {"api_requests": total.requests, "api_tokens": tokens}
        return {**metrics, **({} if usd is None else {"usd": usd})} if self.models else {}

    def describe(self) -> str:
        """Return the totals as a line for people."""
        total, usd = self.total, self.usd()
        return (
            f"{'(no --price)' if usd is None else f'${usd:,.4f}'} for {total.requests:,} requests, "
            f"{total.prompt_tokens:,} prompt tokens, {total.sampled_tokens:,} sampled tokens"
        )


def read_bill(folder: Path) -> Bill:
    """Return the bill of the run in ``folder``; raises a PzError if it is damaged."""
    path = folder / SPENDING
    try:
        return parse_settings(Bill, read_json(path), str(path)) if path.is_file() else Bill()
    except PzError as error:
        error.add_note("Delete the file to count from 0, and give --max-usd and --price again.")
        raise


class RunMeter(LoggingMeter):
    """Meters the API model ``spec`` in one process of a run; ``run`` is from ``meter_run``.

    Raises:
        ConfigError: dollars are limited, and the model has no price.
    """

    def __init__(self, run: Mapping[str, Any], spec: str) -> None:
        self._folder, self._model = Path(run["folder"]), without_address(spec)
        self.run_folder = self._folder
        self._terms = Bill(**run["terms"])
        self.price = price_of(spec, self._terms.prices)
        if self._terms.max_usd is not None:
            check_priced(spec, self._terms.prices)
        address, _, query = spec.partition("?")
        options = sorted(pair for pair in parse_qsl(query) if pair[0] not in TRANSPORT_OPTIONS)
        name = hashlib.sha256(f"{address} {options}".encode()).hexdigest()[:12]
        # Each start has its own log: a model that is loaded twice must not replay its own replies.
        log = self._folder / REPLIES / f"{name}-{run['start']}.jsonl"
        # They are read at the first request: `resume="never"` may yet set the old run aside.
        super().__init__(log, earlier=functools.partial(_find_earlier_replies, log, name))

    def admit(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        """Wait until the run's limit has room; raise ``LimitReachedError`` if it is spent."""
        if self._terms.max_usd is None or not worst().usd:
            return contextlib.nullcontext()
        return Reservations(self._folder / _OPEN, "run", {"run"}).hold(worst, self._find_left)

    def add(self, spending: Spending) -> None:
        """Count what a try has taken, in the run's file."""
        super().add(spending)
        self._write(spending)

    def find_last_answer(self) -> float:
        """Return when any process of the run was last billed, if this model has answered it."""
        spending = read_bill(self._folder).models.get(self._model, Spending())
        return read_bill_time(self._folder / SPENDING) if spending.requests else 0.0

    def _find_left(self) -> dict[str, float]:
        limit = self._terms.max_usd or 0.0
        costs = read_bill(self._folder).list_costs(self._terms.prices)
        usd = math.fsum(spending.usd(price) or 0.0 for spending, price in costs)
        if usd >= limit:
            spent = f"the run has spent ${usd:,.4f} of its limit of ${limit:g}"
            self._stop(f"{spent}. To go on: --max-usd MORE")
        return {"usd": limit - usd}

    def _stop(self, reason: str) -> NoReturn:
        self._write(Spending())  # a later call without a limit keeps this one
        (self._folder / _REFUSAL).write_text(reason, "utf-8")
        raise LimitReachedError(reason)

    def _write(self, spending: Spending) -> None:
        """Add to the file that all processes share. It is not synced: that takes too long."""
        self._folder.mkdir(parents=True, exist_ok=True)
        with self._lock, locked(self._folder / ".spending.lock"):
            bill = read_bill(self._folder)
            models, prices = dict(bill.models), override_prices(bill.prices, self._terms.prices)
            if self.price and not find_given_price(self._model, prices):
                prices[self._model] = self.price  # a list price follows from the address
            models[self._model] = sum_spending((models.get(self._model, Spending()), spending))
            terms = self._terms.model_copy(update={"prices": prices})
            values = {**terms.model_dump(), FORMAT_KEY: FORMAT_VERSION, "models": models}
            temporary = self._folder / f".{SPENDING}"
            temporary.write_text(json.dumps(values), "ascii")
            temporary.replace(self._folder / SPENDING)


def _find_earlier_replies(log: Path, name: str) -> Replies:
    """Return the replies of earlier starts. A process's meters share them, so each is used once."""
    with _READING:
        return _read_earlier_replies(log, name)


@functools.lru_cache(maxsize=16)
def _read_earlier_replies(log: Path, name: str) -> Replies:
    return read_replies(sorted(set(log.parent.glob(f"{name}-*")) - {log}))


def check_priced(model: str, prices: Mapping[str, Price]) -> None:
    """Raise ConfigError if an API model, whose dollars are to be limited, has no price."""
    if price_of(model, prices) is None:
        name = without_address(model).removeprefix("openai:")
        raise ConfigError(
            f"dollars are limited, and `{name}` has no price: say what a million tokens cost, "
            f"--price '{name}=READ,WRITE' (0,0 where they are free)"
        )


@contextlib.contextmanager
def meter_run(
    folder: Path,
    max_usd: float | None = None,
    prices: Mapping[str, Price] = {},
    kind: type[RunMeter] = RunMeter,
) -> Iterator[None]:
    """Meter the API models of this process, and of the workers that it starts in the block.

    A limit or a price that is not given is the one that the run had. Inside another such block for
    the same folder, that one holds.
    """
    place = str(folder.absolute())
    if _inherited().get("folder") == place:
        yield
        return
    before = read_bill(folder)
    limit = before.max_usd if max_usd is None else max_usd
    given = {"max_usd": limit, "prices": override_prices(before.prices, prices)}
    terms = parse_settings(Bill, given, "train").model_dump()
    run = {"folder": place, "terms": terms, "start": time.time_ns()}
    with pass_on_meter(kind, run):
        try:
            yield
        finally:
            if (folder / _REFUSAL).is_file():
                wait_for_replies(list_meters())


def _inherited() -> Mapping[str, Any]:
    """Return the run whose meter this process gives to its API models; empty without one."""
    run = json.loads(os.environ.get(METER_VARIABLE) or "[null]")[-1]
    return run if isinstance(run, dict) else {}


def has_limit() -> bool:
    """Return whether the dollars of the run in this process are limited."""
    return _inherited().get("terms", {}).get("max_usd") is not None


def check_no_refusal(folder: Path) -> None:
    """Raise ``LimitReachedError`` if a request was refused, even one whose error was caught."""
    if (folder / _REFUSAL).is_file():
        raise LimitReachedError((folder / _REFUSAL).read_text("utf-8"))


def forget_refusal(folder: Path) -> None:
    """Delete the note of a refused request. Only the holder of the run's lock may."""
    (folder / _REFUSAL).unlink(missing_ok=True)


@contextlib.contextmanager
def explain_limit(folder: Path) -> Iterator[None]:
    """Turn an error that follows a refused request into ``LimitReachedError``."""
    try:
        yield
    except Exception as error:  # users' code may have wrapped the refusal in any error
        if not isinstance(error, LimitReachedError):
            check_no_refusal(folder)
        raise


def forget_replies(folder: Path) -> None:
    """Delete the logged replies, once all that follows from them is saved or has failed."""
    shutil.rmtree(folder / REPLIES, ignore_errors=True)
