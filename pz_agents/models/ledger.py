"""How every command accounts for its requests: each is recorded first, and settled by its answer.

A payer is a run, a cell or an evaluation, and has a folder. Before a request is sent, the most that
it may cost is added to a file ``unsettled-*.json`` there, whose lock its process holds. The answer
takes that out again, and goes into the payer's bill. A file that nobody holds counts as billed, so
a process loses no bill however it ends. Once a write has failed, no further request is sent.

A reply comes from the payer's own log, else from the replies that others have paid for
(``paid_replies.py``), else from the server. What others have paid is in ``reused.json``. No limit
counts that, but tables do: a row's cost must not depend on what ran before it.
"""

import contextlib
import hashlib
import json
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from pz_agents.errors import ModelError, UnrecordedError
from pz_agents.models.metering import Answered, Meter, sum_spending
from pz_agents.models.paid_replies import PaidReplies
from pz_agents.models.prices import Spending
from pz_agents.models.protocol import Completion, GenerateRequest
from pz_agents.models.reply_log import Replies, append_reply, hash_request
from pz_agents.models.reservations import FindWorst
from pz_envs.files import is_taken, locked

_UNSETTLED, _REUSED, _REUSED_LOCK = "unsettled-*.json", "reused.json", ".reused.lock"

LEDGER_FILES = (_UNSETTLED, _REUSED)
"""The patterns of the files that belong to a payer's bill, beside ``spending.json``."""

_COUNTS_WIDTH = 200
"""An unsettled file never grows, so that it can be rewritten on a full disk."""

_POLL_SECONDS = 0.05
_LOGGING_SECONDS = 1.0
_LAST_ANSWERS_SECONDS = 25.0
"""The longest wait for open requests. The runner of a matrix kills a stopped cell after 30 s."""


class LedgerMeter(Meter):
    """Accounts for one API model of the payer in ``folder``. A subclass has the bill and the limit.

    Args:
        folder: of the payer.
        account: the model's name in the payer's files.
        log: the file that gets each reply.
        find_logged: returns the replies of earlier starts; each answers one equal request.
        paid: the replies of other payers.
        prefix: tells apart the relayed requests of models that share a log.

    Attributes:
        is_stopped: no further request is sent.
        refusal: why a request was not sent, if a file could not be written.
    """

    def __init__(
        self,
        folder: Path,
        account: str,
        log: Path,
        find_logged: Callable[[], Replies],
        paid: PaidReplies,
        prefix: str = "",
    ) -> None:
        super().__init__()
        self.is_stopped = self._is_closed = False
        self.refusal: UnrecordedError | None = None
        self._folder, self._account, self._log = folder, account, log
        self._find_logged, self._paid, self._prefix = find_logged, paid, prefix
        self._unsettled = _Unsettled(folder, account)
        self._write_error: OSError | None = None
        self._asking = self._sent = 0
        self._of_thread = threading.local()  # has the `bills` of the reply that it asks for

    def complete(self, request: GenerateRequest, ask: Callable[[], Completion]) -> Completion:
        """Return a reply that was kept for this request, else a new one."""
        key = hash_request(request)
        return self._answer(key, _hash(key, request.stops_anywhere), ask, asdict)

    def relay(self, key: object, ask: Callable[[], Answered]) -> Answered:
        """Return an answer that was kept for a program's request, else a new one."""
        return self._answer(_hash(self._prefix, key), _hash(key), ask, Answered._asdict)

    def _answer[T](
        self, key: str, paid_key: str, ask: Callable[[], T], as_json: Callable[[T], object]
    ) -> T:
        reply: T
        with contextlib.suppress(IndexError):
            reply = self._find_logged().get(key, []).pop(0)
            return reply
        with self._paid.take(paid_key) as paid:
            if paid is not None:
                with self._lock, self._refusing():
                    self._store(Spending())  # the bill names the model and its price
                    append_reply(self._log, key, paid.values)
                    _add_reused(self._folder, self._account, paid.spending)
                reply = paid.reply
                return reply
        self._of_thread.bills = bills = [Spending()]
        with self._lock:
            self._asking += 1
        try:
            reply = ask()
            values, spending = as_json(reply), sum_spending(bills)
            with self._lock, self._noting_error():
                append_reply(self._log, key, values)
            if self.usd(spending):
                self._paid.add(paid_key, values, spending)
            return reply
        finally:
            del self._of_thread.bills
            with self._lock:
                self._asking -= 1

    @contextlib.contextmanager
    def admit(self, worst: FindWorst) -> Iterator[None]:
        """Wait until the payer's limit has room.

        Raises:
            ModelError: the payer is stopped, its limit is spent, or its files cannot be written.
        """
        with contextlib.ExitStack() as stack:
            with self._refusing():
                self._check_running()
                stack.enter_context(self._reserve(worst))
            yield

    @contextlib.contextmanager
    def record_request(self, most: Spending) -> Iterator[None]:
        """Write down that a try may cost ``most``, until the block has billed it."""
        with self._lock, self._refusing():
            self._check_running()
            self._announce()  # where that fails, other processes could not learn of its bill
            self._unsettled.add(most)
            self._sent += 1
        try:
            yield
        except KeyboardInterrupt:
            self.add(most)
            raise
        finally:
            with self._lock:
                self._sent -= 1
                self._unsettled.remove(most)

    def add(self, spending: Spending) -> None:
        """Put a try into the bill. If that cannot be written, the try stays unsettled."""
        with self._lock:
            super().add(spending)
            getattr(self._of_thread, "bills", []).append(spending)
            try:
                self._store(spending)
            except OSError as error:
                self._write_error = error
                self._unsettled.keep(spending)
            with self._noting_error():
                self._announce()

    def _give_up(self) -> None:
        """Let the open requests count as billed, until they are answered."""
        with self._lock, self._noting_error():
            if self._sent:
                self._unsettled.release()
                self._announce()

    def _reserve(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        """Return the context of ``admit`` for the payer's limit."""
        raise NotImplementedError

    def _store(self, spending: Spending) -> None:
        """Add ``spending`` to the payer's bill, wholly or not at all."""
        raise NotImplementedError

    def _announce(self) -> None:
        """Tell the other payers under the same limit to read this one's files again."""

    def _check_running(self) -> None:
        if self._write_error is not None:
            raise self._write_error
        if self.is_stopped:
            raise ModelError("the command is stopped, so it sends no more requests")

    @contextlib.contextmanager
    def _noting_error(self) -> Iterator[None]:
        """Let a write fail without losing an answer. The next request is refused."""
        try:
            yield
        except OSError as error:
            self._write_error = error

    @contextlib.contextmanager
    def _refusing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._write_error = error
            self.refusal = UnrecordedError(
                f"no more requests are sent, since their bill cannot be written to {self._folder} "
                f"({error.strerror}). Once it can, the same command goes on"
            )
            raise self.refusal from error


def close_meters(meters: Iterable[Meter], *, waits: bool = True) -> None:
    """Refuse further requests, and wait a while for the open ones. The rest count as billed."""
    ledgers = [meter for meter in meters if isinstance(meter, LedgerMeter) and not meter._is_closed]
    for meter in ledgers:
        meter.is_stopped = meter._is_closed = True
    began = last_open = time.monotonic()
    try:
        while waits and any(meter._sent or meter._asking for meter in ledgers):
            now = time.monotonic()
            last_open = now if any(meter._sent for meter in ledgers) else last_open
            if now > min(began + _LAST_ANSWERS_SECONDS, last_open + _LOGGING_SECONDS):
                break
            time.sleep(_POLL_SECONDS)
    finally:
        for meter in ledgers:
            meter._give_up()


class _Unsettled:
    """The sum of one meter's unsettled requests, in a file that exists while there are any."""

    def __init__(self, folder: Path, account: str) -> None:
        self._folder, self._account = folder, account
        self._sum = Spending()
        self._path: Path | None = None
        self._lock = contextlib.ExitStack()

    def add(self, spending: Spending) -> None:
        """Add a request; after an ``OSError`` it is not added."""
        self._sum = sum_spending((self._sum, spending))
        try:
            if self._path is None:
                self._folder.mkdir(parents=True, exist_ok=True)
                self._path = self._folder / _UNSETTLED.replace("*", uuid.uuid4().hex)
                self._lock.enter_context(locked(self._path))
            self._write(self._path)
        except OSError:
            self.remove(spending)
            raise

    def remove(self, spending: Spending) -> None:
        """Take out a request that was added. If that fails, the file keeps the higher sum."""
        self._sum = Spending(*(a - b for a, b in zip(self._sum, spending, strict=True)))
        if (path := self._path) is None:
            return
        with contextlib.suppress(OSError):
            if any(self._sum):
                self._write(path)
            else:
                self._path = None
                with self._lock:
                    path.unlink()

    def keep(self, spending: Spending) -> None:
        """Add what the bill could not take, as billed."""
        self._sum = sum_spending((self._sum, spending))
        self.release()

    def release(self) -> None:
        """Give up the lock, so that the sum counts as billed."""
        self._lock.close()

    def _write(self, path: Path) -> None:
        counts = json.dumps(self._sum).ljust(_COUNTS_WIDTH)
        with open(path, "r+b") as file:
            file.write(f"{{{json.dumps(self._account)}: {counts}}}".encode())


def read_unsettled(folder: Path) -> dict[str, Spending]:
    """Return, by account, the requests that a payer's processes have left unsettled."""
    sums: dict[str, Spending] = {}
    for path in folder.glob(_UNSETTLED):
        with contextlib.suppress(FileNotFoundError):
            # A file is locked before it is written, so in this order no open request is counted.
            if path.stat().st_size and not is_taken(path):
                sums = add_accounts(sums, _read_accounts(path))
    return sums


def read_reused(folder: Path) -> dict[str, Spending]:
    """Return, by account, what others have paid for the replies that a payer has taken."""
    return _read_accounts(folder / _REUSED)


def describe_exceptions(unsettled: int, reused: int) -> str:
    """Return the end of a bill's line: its unsettled requests, and the replies that it lacks."""
    texts = (
        f". {unsettled:,} of the requests were cut off, and count at their highest cost",
        f". {reused:,} replies that were paid for earlier are reused",
    )
    return "".join(text for text, count in zip(texts, (unsettled, reused), strict=True) if count)


def add_accounts(*parts: Mapping[str, Spending]) -> dict[str, Spending]:
    """Return the sum of each account."""
    names = dict.fromkeys(name for part in parts for name in part)
    return {name: sum_spending(part[name] for part in parts if name in part) for name in names}


def parse_counts(counts: Any) -> Spending | None:
    """Return the spending that a JSON list holds; None if it is broken."""
    if not isinstance(counts, list) or not all(type(n) is int and 0 <= n < 2**63 for n in counts):
        return None
    return Spending(*counts[: len(Spending._fields)])


def _read_accounts(path: Path) -> dict[str, Spending]:
    try:
        accounts = dict(json.loads(path.read_bytes()))
    except OSError, ValueError, TypeError, RecursionError:
        return {}
    return {name: parsed for name, counts in accounts.items() if (parsed := parse_counts(counts))}


def _add_reused(folder: Path, account: str, spending: Spending) -> None:
    with locked(folder / _REUSED_LOCK):
        temporary = folder / f".{_REUSED}"
        sums = add_accounts(read_reused(folder), {account: spending})
        temporary.write_text(json.dumps(sums), "ascii")
        temporary.replace(folder / _REUSED)


def _hash(*values: object) -> str:
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()
