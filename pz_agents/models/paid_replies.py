"""The replies that any command has paid for, kept for all later commands of this user.

Each request has a file, with a line for each reply that a payer has bought or taken. A payer is a
run, a cell or an evaluation. It takes each reply of other payers once, and keeps it in its own log.
So it gets as many different replies to equal requests as it would from the server.

Replies that cost nothing are not kept here: a user's own server may get other weights under the
same name. The folder holds no result, and can be deleted while no command runs.
"""

import contextlib
import functools
import hashlib
import json
import os
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.models import model_identity
from pz_agents.models.prices import Spending
from pz_agents.models.reply_log import append_reply, parse_reply
from pz_agents.models.transport import drop_transport
from pz_envs.datasets import download_root
from pz_envs.files import locked

REPLIES_VARIABLE = "PZ_REPLIES"

PAYER = ".payer"
"""The file with a payer's random name, which begins with ``_FRESH`` if it takes no reply."""

_FRESH = "fresh-"


class PaidReply(NamedTuple):
    """A ``reply`` with its ``values`` as they are logged, and what was billed for it."""

    reply: Any
    values: Any
    spending: Spending


def find_replies_folder() -> Path:
    """Return ``$PZ_REPLIES``, or ``replies`` in pz's cache; it need not exist."""
    named = os.environ.get(REPLIES_VARIABLE)
    return Path(named or download_root().with_name("replies")).expanduser().absolute()


def ask_anew(folder: Path) -> None:
    """Let the payer in ``folder`` take no kept reply. Those that it buys replace the kept ones."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / PAYER).write_text(_FRESH + uuid.uuid4().hex, "ascii")


class PaidReplies:
    """The kept replies of the API model ``spec``, for the payer in ``folder``.

    Each ``part`` of a payer, such as a cell's training, takes replies by itself. If the kept files
    cannot be read or written, a request is merely sent again.
    """

    def __init__(self, spec: str, folder: Path, part: str = "") -> None:
        self._spec, self._payer_folder, self._part = spec, folder, part

    @functools.cached_property
    def _folder(self) -> Path:
        options = drop_transport(self._spec).partition("?")[2]
        name = hashlib.sha256(f"{model_identity(self._spec)} {options}".encode()).hexdigest()
        return find_replies_folder() / name[:16]

    @contextlib.contextmanager
    def take(self, key: str) -> Iterator[PaidReply | None]:
        """Yield the next reply of another payer, if any. It is taken once the block has ended."""
        path, paid = self._locate(key), None
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(OSError):
                if path.is_file() and not (payer := self._name_payer()).startswith(_FRESH):
                    stack.enter_context(locked(path))
                    lines = _read_lines(path)
                    others = [reply for name, reply in lines if reply and name != payer]
                    taken = sum(name == payer and reply is None for name, reply in lines)
                    paid = others[taken] if taken < len(others) else None
            yield paid
            if paid is not None:
                with contextlib.suppress(OSError):
                    append_reply(path, payer, None)

    def add(self, key: str, values: object, spending: Spending) -> None:
        """Keep a reply that this payer has bought."""
        path = self._locate(key)
        with contextlib.suppress(OSError):
            payer = self._name_payer()
            path.parent.mkdir(parents=True, exist_ok=True)
            with locked(path):
                if payer.startswith(_FRESH) and payer not in dict(_read_lines(path)):
                    os.truncate(path, 0)
                append_reply(path, payer, [values, spending])

    def _locate(self, key: str) -> Path:
        return self._folder / key[:2] / f"{key[2:32]}.jsonl"

    def _name_payer(self) -> str:
        self._payer_folder.mkdir(parents=True, exist_ok=True)
        with locked(self._payer_folder / PAYER) as descriptor:
            if not (name := os.read(descriptor, 100)):
                os.write(descriptor, name := uuid.uuid4().hex.encode())
        return name.decode("ascii", "replace") + self._part


def _read_lines(path: Path) -> list[tuple[str, PaidReply | None]]:
    """Return each whole line's payer with the reply that it has bought; None if it took one."""
    lines: list[tuple[str, PaidReply | None]] = []
    for line in path.read_bytes().splitlines():
        with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
            payer, bought = json.loads(line)
            paid = bought and PaidReply(parse_reply(bought[0]), bought[0], Spending(*bought[1]))
            lines.append((payer, paid))
    return lines
