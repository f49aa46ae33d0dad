"""Keeps the cells of a run within its limits of dollars and tokens, request by request.

A cell's processes store what each answer cost, and check their allowance (``allowance.py``) before
every request. Once a limit is passed they send no more, and the runner stops them.

A stopped cell waits for its open requests. It also logs each reply, so that its unfinished episodes
are replayed without new requests when it resumes.
"""

import contextlib
import signal
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents.errors import LimitReachedError, UnrecordedError
from pz_agents.models.ledger import LedgerMeter, close_meters
from pz_agents.models.metering import Meter, list_api_models, read_bill_time, sum_spending
from pz_agents.models.paid_replies import PaidReplies
from pz_agents.models.prices import Spending, price_of
from pz_agents.models.reply_log import read_replies
from pz_agents.models.reservations import FindWorst
from pz_agents.models.transport import drop_transport
from pz_agents.training.full_disk import FullDiskError
from pz_agents.training.spending import SPENDING, RunMeter, check_priced, meter_run, read_bill
from pz_bench.cell import CellSpec
from pz_bench.cell.contents import texts_in
from pz_bench.runner.allowance import api_models, other_api_models, read_allowance, revoke_allowance
from pz_bench.store import TRAIN, read_cell
from pz_bench.store.progress import mark_rate_limit
from pz_bench.store.sharing import Ledger
from pz_bench.store.spending import SPENDING_FILES, read_settled, write_spending
from pz_envs.errors import PzError

REPLIES = "replies.jsonl"

_STOP_SECONDS = 60.0


class CellMeter(LedgerMeter):
    """Stores the spending and the replies of the cell in ``folder``, and keeps its allowance.

    ``spec`` is the metered model, which ``is_other`` unless it is the cell's own.
    """

    def __init__(self, folder: Path, spec: str, *, is_other: bool = False) -> None:
        account = drop_transport(spec) if is_other else ""
        replies, paid = read_replies([folder / REPLIES]), PaidReplies(spec, folder)
        prefix = account and _find_first_spec(folder, account)
        super().__init__(folder, account, folder / REPLIES, lambda: replies, paid, prefix)
        self._spec, self._settled = spec, read_settled(folder, account) or Spending()
        self._ledger, self._allowance = Ledger(folder.parent), read_allowance(folder)
        self.price = price_of(spec, {} if self._allowance is None else self._allowance.prices)

    def find_last_answer(self) -> float:
        """Return when the model last answered any cell of the store."""
        return _find_last_answer(self._folder, self._spec)

    def note_rate_limit(self, seconds: float) -> None:
        """Show in the cell's progress that a request waits."""
        mark_rate_limit(self._folder, seconds)

    def _reserve(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        """Wait until the allowance has room. Once a limit is passed, the runner stops the cell."""
        if self._allowance is None or not self._allowance.left:
            return contextlib.nullcontext()
        return self._allowance.reserve(self._folder.name, worst, self._find_left)

    def _find_left(self) -> dict[str, float]:
        assert self._allowance is not None
        self._check_running()
        with self._lock:
            return self._allowance.find_left()

    def _store(self, spending: Spending) -> None:
        settled = sum_spending((self._settled, spending))
        write_spending(self._folder, settled, self._account)
        self._settled = settled

    def _announce(self) -> None:
        self._ledger.add(self._folder.name)


class TrainingMeter(RunMeter):
    """Meters a model in one process of a cell's training, and keeps the cell's allowance."""

    def __init__(self, run: Mapping[str, Any], spec: str) -> None:
        super().__init__(run, spec)
        self._cell, self._spec = self._folder.parent, spec
        self._paid = PaidReplies(spec, self._cell, TRAIN)  # `--fresh` marks the cell
        self._ledger, self._allowance = Ledger(self._cell.parent), read_allowance(self._cell)
        if self._allowance is not None and "usd" in self._allowance.limits:
            check_priced(spec, self._terms.prices)

    def find_last_answer(self) -> float:
        """Return when the model last answered this training, or a cell of the store."""
        return max(super().find_last_answer(), _find_last_answer(self._cell, self._spec))

    def note_rate_limit(self, seconds: float) -> None:
        """Show in the cell's progress that a request waits."""
        mark_rate_limit(self._cell, seconds)

    def _reserve(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        """Wait until the allowance has room; raise ``LimitReachedError`` if it is spent."""
        if self._allowance is None or not self._allowance.left:
            return contextlib.nullcontext()
        return self._allowance.reserve(self._cell.name, worst, self._find_left)

    def _find_left(self) -> dict[str, float]:
        assert self._allowance is not None
        self._check_running()
        with self._lock:
            left = self._allowance.find_left()
            if reason := self._allowance.find_stop():
                self._stop(reason)
        return left

    def _announce(self) -> None:
        self._ledger.add(self._cell.name)


def _find_first_spec(folder: Path, model: str) -> str:
    """Return the spec of ``model`` with which a cell began; its logged replies are under that."""
    texts = texts_in(read_cell(folder).identity["spec"])
    specs = (text.rpartition(" ")[0] for text in texts)  # the model's hash follows
    return next((spec for spec in specs if drop_transport(spec) == model), model)


def _find_last_answer(folder: Path, model: str) -> float:
    """Return when a cell with ``model`` was last billed, in the store of the cell in ``folder``."""
    latest = 0.0
    for cell_id in Ledger(folder.parent).read_latest():
        sibling = folder.parent / cell_id
        billed = max(map(read_bill_time, sibling.glob(SPENDING_FILES)), default=0.0)
        with contextlib.suppress(PzError):  # `--fresh` may have deleted it
            if (training := read_bill(sibling / TRAIN)).total.requests > training.unsettled:
                billed = max(billed, read_bill_time(sibling / TRAIN / SPENDING))
            models = api_models(read_cell(sibling).spec) if billed > latest else []
            if drop_transport(model) in drop_transport(models):
                latest = billed
    return latest


@contextlib.contextmanager
def meter_training(folder: Path) -> Iterator[None]:
    """Meter the API models that this process and its workers load in the block."""
    allowance = read_allowance(folder)
    prices = {} if allowance is None else allowance.prices
    try:
        with meter_run(folder / TRAIN, None, prices, TrainingMeter):
            yield
    except LimitReachedError:
        time.sleep(_STOP_SECONDS)  # the runner stops the cell, which then stays pending
        raise KeyboardInterrupt from None
    except UnrecordedError as error:
        raise FullDiskError(str(error)) from error


@contextlib.contextmanager
def meter_cell(folder: Path, spec: CellSpec, model: Any) -> Iterator[None]:
    """Meter the cell's ``model`` and its other models that are loaded, if they are APIs."""
    others = drop_transport(other_api_models(spec))
    names = {other: drop_transport(name) for name, other in list_api_models().items()}
    names = {other: name for other, name in names.items() if name in others}
    if spec.model and hasattr(model, "meter"):
        names[model] = ""
    by_name = {
        name: CellMeter(folder, name or str(spec.model), is_other=bool(name))
        for name in set(names.values())
    }
    for metered, name in names.items():
        if type(metered.meter) is Meter and metered.meter.total.requests:
            by_name[name].add(metered.meter.total)  # a prior greets its server while it is loaded
        metered.meter = by_name[name]
    meters = list(by_name.values())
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
        stack.callback(close_meters, meters)
        stack.callback(revoke_allowance, folder)
        try:
            yield
        except UnrecordedError as error:  # the cell stays pending
            raise FullDiskError(str(error)) from error
    (folder / REPLIES).unlink(missing_ok=True)
