"""The dollars of a training run: every API model that it loads is metered, in any of its processes.

``spending.json`` holds what each model has billed since the run began, with the limit and the
prices. These are no settings: a run may go on with others. Open requests must fit the limit at
their worst, so a run exceeds it by one at most. Replies since the last checkpoint are logged
in ``.replies/``, and a resumed run gets them again without paying. ``models/ledger.py`` has the
rules, which hold for ``eval`` and for cells too.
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
from pz_agents.errors import LimitReachedError, UnrecordedError
from pz_agents.models.ledger import (
    LedgerMeter,
    add_accounts,
    close_meters,
    describe_exceptions,
    read_reused,
    read_unsettled,
)
from pz_agents.models.metering import (
    METER_VARIABLE,
    list_meters,
    pass_on_meter,
    read_bill_time,
    sum_spending,
)
from pz_agents.models.paid_replies import PaidReplies
from pz_agents.models.prices import (
    Price,
    Spending,
    find_given_price,
    override_prices,
    price_of,
    sum_usd,
    without_address,
)
from pz_agents.models.reply_log import TRANSPORT_OPTIONS, Replies, read_replies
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

    unsettled: int = pydantic.Field(default=0, exclude=True)
    """How many of those requests were cut off, and count at their highest cost."""

    reused: Mapping[str, Spending] = pydantic.Field(default={}, exclude=True)
    """What others have paid for replies that the run has taken. No limit counts it."""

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
        ) + describe_exceptions(self.unsettled, sum(s.requests for s in self.reused.values()))


def read_bill(folder: Path) -> Bill:
    """Return the bill of the run in ``folder``; raises a PzError if it is damaged."""
    unsettled, bill = read_unsettled(folder), _read_settled(folder)
    values = {
        "models": add_accounts(bill.models, unsettled),
        "unsettled": sum(spending.requests for spending in unsettled.values()),
        "reused": read_reused(folder),
    }
    return bill.model_copy(update=values)


def _read_settled(folder: Path) -> Bill:
    path = folder / SPENDING
    try:
        return parse_settings(Bill, read_json(path), str(path)) if path.is_file() else Bill()
    except PzError as error:
        error.add_note("Delete the file to count from 0, and give --max-usd and --price again.")
        raise


class RunMeter(LedgerMeter):
    """Meters the API model ``spec`` in one process of a run; ``run`` is from ``meter_run``.

    Raises:
        ConfigError: dollars are limited, and the model has no price.
    """

    def __init__(self, run: Mapping[str, Any], spec: str) -> None:
        self.run_folder = folder = Path(run["folder"])
        self._terms = Bill(**run["terms"])
        self.price = price_of(spec, self._terms.prices)
        if self._terms.max_usd is not None:
            check_priced(spec, self._terms.prices)
        address, _, query = spec.partition("?")
        options = sorted(pair for pair in parse_qsl(query) if pair[0] not in TRANSPORT_OPTIONS)
        name = hashlib.sha256(f"{address} {options}".encode()).hexdigest()[:12]
        # Each start has its own log: a model that is loaded twice must not replay its own replies.
        log = folder / REPLIES / f"{name}-{run['start']}.jsonl"
        # They are read at the first request: `resume="never"` may yet set the old run aside.
        earlier = functools.partial(_find_earlier_replies, log, name)
        super().__init__(folder, without_address(spec), log, earlier, PaidReplies(spec, folder))
        self._is_in_bill = False

    @contextlib.contextmanager
    def record_request(self, most: Spending) -> Iterator[None]:
        """Record a request. Before the first, the run's file gets the limit and the price."""
        if not self._is_in_bill and self._account not in _read_settled(self._folder).models:
            with self._refusing():
                self._store(Spending())
        self._is_in_bill = True
        with super().record_request(most):
            yield

    def _reserve(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        """Wait until the run's limit has room; raise ``LimitReachedError`` if it is spent."""
        if self._terms.max_usd is None or not worst().usd:
            return contextlib.nullcontext()
        return Reservations(self._folder / _OPEN, "run", {"run"}).hold(worst, self._find_left)

    def find_last_answer(self) -> float:
        """Return when any process of the run was last billed, if this model has answered it."""
        spending = _read_settled(self._folder).models.get(self._account, Spending())
        return read_bill_time(self._folder / SPENDING) if spending.requests else 0.0

    def _find_left(self) -> dict[str, float]:
        self._check_running()
        limit = self._terms.max_usd or 0.0
        costs = read_bill(self._folder).list_costs(self._terms.prices)
        usd = math.fsum(spending.usd(price) or 0.0 for spending, price in costs)
        if usd >= limit:
            spent = f"the run has spent ${usd:,.4f} of its limit of ${limit:g}"
            self._stop(f"{spent}. To go on: --max-usd MORE")
        return {"usd": limit - usd}

    def _stop(self, reason: str) -> NoReturn:
        self._store(Spending())  # a later call without a limit keeps this one
        (self._folder / _REFUSAL).write_text(reason, "utf-8")
        raise LimitReachedError(reason)

    def _store(self, spending: Spending) -> None:
        """Add to the file that all processes share. It is not synced: that takes too long."""
        self._folder.mkdir(parents=True, exist_ok=True)
        with self._lock, locked(self._folder / ".spending.lock"):
            bill = _read_settled(self._folder)
            prices = override_prices(bill.prices, self._terms.prices)
            if self.price and not find_given_price(self._account, prices):
                prices[self._account] = self.price  # a list price follows from the address
            models = add_accounts(bill.models, {self._account: spending})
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
    *,
    keeps_limit: bool = True,
) -> Iterator[None]:
    """Meter the API models of this process, and of the workers that it starts in the block.

    A price that is not given is the one that the run had; with ``keeps_limit``, so is the limit.
    Inside another such block for the same folder, that one holds.
    """
    place = str(folder.absolute())
    if _inherited().get("folder") == place:
        yield
        return
    before = read_bill(folder)
    limit = before.max_usd if max_usd is None and keeps_limit else max_usd
    given = {"max_usd": limit, "prices": override_prices(before.prices, prices)}
    terms = parse_settings(Bill, given, "train").model_dump()
    run = {"folder": place, "terms": terms, "start": time.time_ns()}
    with pass_on_meter(kind, run):
        try:
            yield
        except BaseException:
            close_meters(_list_run_meters())
            raise
        # A run that has ended in good order may be out of time.
        close_meters(_list_run_meters(), waits=(folder / _REFUSAL).is_file())


def _list_run_meters() -> list[RunMeter]:
    return [meter for meter in list_meters() if isinstance(meter, RunMeter)]


def _inherited() -> Mapping[str, Any]:
    """Return the run whose meter this process gives to its API models; empty without one."""
    run = json.loads(os.environ.get(METER_VARIABLE) or "[null]")[-1]
    return run if isinstance(run, dict) else {}


def has_limit() -> bool:
    """Return whether the dollars of the run in this process are limited."""
    return _inherited().get("terms", {}).get("max_usd") is not None


def check_no_refusal(folder: Path) -> None:
    """Raise the error of a refused request, even if it was caught."""
    for meter in _list_run_meters():
        if meter.refusal is not None:
            raise meter.refusal
    if (folder / _REFUSAL).is_file():
        raise LimitReachedError((folder / _REFUSAL).read_text("utf-8"))


def forget_refusal(folder: Path) -> None:
    """Delete the note of a refused request. Only the holder of the run's lock may."""
    (folder / _REFUSAL).unlink(missing_ok=True)


@contextlib.contextmanager
def explain_limit(folder: Path) -> Iterator[None]:
    """Turn an error that follows a refused request into the refusal; settle after a signal."""
    try:
        yield
    except KeyboardInterrupt:
        close_meters(_list_run_meters())
        raise
    except Exception as error:  # users' code may have wrapped the refusal in any error
        if not isinstance(error, LimitReachedError | UnrecordedError):
            check_no_refusal(folder)
        raise


def forget_replies(folder: Path) -> None:
    """Delete the logged replies, once all that follows from them is saved or has failed."""
    shutil.rmtree(folder / REPLIES, ignore_errors=True)
