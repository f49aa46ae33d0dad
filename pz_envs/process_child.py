"""The child's side of ``process``: its messages, and the program that every child begins with.

Users never import it. It needs the standard library alone, so that a child starts in little time.

Messages are frames of JSON, with ``bytes`` values carried beside it; nothing is ever unpickled. The
process ends with its parent, however the parent ends: a thread watches the connection and the
parent's process id, also while a call hangs in native code.
"""

import contextlib
import gc
import importlib.machinery
import importlib.util
import json
import os
import select
import shutil
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

JOURNAL_VARIABLE = "PZ_FILE_JOURNAL"
"""Set while a process records the files that it reads; its children then do so too."""

_FRAME = struct.Struct("<II")
_BLOB = "$bytes"
_MARK = b'{"$bytes":'
_REMOVALS = 100


def encode(message: Any) -> bytes:
    """Return the frame of a message of None, booleans, numbers, strings, bytes, lists and dicts.

    Tuples arrive as lists. A frame is two lengths (JSON, blobs), the JSON, and the blobs, each
    ``bytes`` value being an object ``{"$bytes": [offset, length]}`` in the JSON; that key is ours.
    """
    blobs: list[bytes] = []

    def outside(value: Any) -> Any:
        if getattr(value, "shape", None) == ():  # a number of NumPy's, which is not imported here
            return value.item()
        if not isinstance(value, bytes):
            raise TypeError(f"a message cannot carry a {type(value).__name__}")
        offset = sum(map(len, blobs))
        blobs.append(value)
        return {_BLOB: [offset, len(value)]}

    text = json.dumps(message, default=outside).encode("ascii")
    blob = b"".join(blobs)
    return _FRAME.pack(len(text), len(blob)) + text + blob


def receive(connection: socket.socket, until: float | None = None) -> Any:
    """Read one message until a moment of the monotonic clock; None: however long it takes.

    Raises:
        ConnectionError: the other side is gone.
        TimeoutError: the time is over.
    """
    text_length, blob_length = _FRAME.unpack(_read(connection, _FRAME.size, until))
    body = _read(connection, text_length + blob_length, until)
    text, blob = body[:text_length], body[text_length:]
    if _MARK not in text:
        return json.loads(text)

    def inside(value: dict[str, Any]) -> Any:
        if value.keys() != {_BLOB}:
            return value
        offset, length = value[_BLOB]
        return blob[offset : offset + length]

    return json.loads(text, object_hook=inside)


def _read(connection: socket.socket, size: int, until: float | None) -> bytes:
    parts: list[bytes] = []
    while size:
        if until is not None:
            left = until - time.monotonic()
            if left <= 0:
                raise TimeoutError
            connection.settimeout(left)
        part = connection.recv(min(size, 1 << 20))
        if not part:
            raise ConnectionResetError("the other side closed the connection")
        parts.append(part)
        size -= len(part)
    return parts[0] if len(parts) == 1 else b"".join(parts)


def describe_error(error: BaseException) -> list[Any]:
    """Return what ``process.result_of`` makes an error of again.

    That is the names of its classes, if it is one of pz's own (else none), and its message,
    followed by its notes.
    """
    names = [kind.__name__ for kind in type(error).__mro__]
    message = "\n".join([str(error), *map(str, getattr(error, "__notes__", ()))])
    if "PzError" in names:
        return [names, message]
    return [[], f"{type(error).__name__}: {message}"]


def outcome(function: Callable[..., Any], *arguments: Any) -> list[Any]:
    """Call a function; returns ``[True, result]`` or ``[False, error]``, for ``result_of``."""
    try:
        return [True, function(*arguments)]
    except Exception as error:  # the process boundary: every failure travels to the caller
        return [False, describe_error(error)]


def answer(function: Callable[..., Any], *arguments: Any) -> bytes:
    """Return the frame of the outcome of a call."""
    try:
        return encode(outcome(function, *arguments))
    except (TypeError, ValueError) as error:  # a result that no message can carry
        return encode([False, describe_error(error)])


def serve(connection: socket.socket) -> None:
    """Build the object of the first message, then answer calls of its methods until the end.

    Messages are ``["package.module:name", keyword arguments]``, then ``[method, arguments]``.
    """
    from pz_envs.imports import pause_gc  # not above: ``main`` first sets where modules are found

    target: Any = None

    def call(name: str, arguments: Any) -> Any:
        nonlocal target
        if target is not None:
            return getattr(target, name)(*arguments)
        with pause_gc():
            target = resolve_name(name)(**arguments)
            gc.freeze()  # it stays, so no later collection needs to look at it
        return None

    with contextlib.suppress(ConnectionError):
        while True:
            connection.sendall(answer(call, *receive(connection)))


def _leave_out_registration() -> None:
    """Put a ``pz_envs`` in place whose modules can be imported but whose ``__init__`` never ran.

    The real one registers every id with Gymnasium, which costs a quarter of a second.
    """
    spec = importlib.machinery.ModuleSpec("pz_envs", None, is_package=True)
    spec.submodule_search_locations = [str(Path(__file__).resolve().parent)]
    sys.modules["pz_envs"] = importlib.util.module_from_spec(spec)


def _is_orphan(connection: socket.socket, parent: int, wait_ms: int = 0) -> bool:
    """Return whether the parent has hung up or died."""
    poll = select.poll()
    poll.register(connection.fileno(), 0)
    return os.getppid() != parent or bool(poll.poll(wait_ms))


def _end_with_parent(connection: socket.socket, parent: int, scratch: str) -> None:
    """End this process, and what it started, when its parent has hung up or died."""
    while not _is_orphan(connection, parent, 1000):
        pass
    for _ in range(_REMOVALS):  # what is written meanwhile keeps a folder from going
        if not scratch or not os.path.isdir(scratch):
            break
        shutil.rmtree(scratch, ignore_errors=True)
    os.killpg(0, signal.SIGKILL)


def watch_parent(connection: socket.socket, parent: int, scratch: str = "") -> threading.Thread:
    """Start the thread that ends this process's group with the process ``parent``."""
    watched = (connection, parent, scratch)
    watcher = threading.Thread(target=_end_with_parent, args=watched, daemon=True)
    watcher.start()
    return watcher


def main(descriptor: str, parent: str, scratch: str, function: str) -> None:
    """Call a function as ``process.Child`` asks.

    ``descriptor`` is that of the inherited connection, ``parent`` the parent's process id.
    """
    connection = socket.socket(fileno=int(descriptor))
    connection.set_inheritable(False)
    watcher = watch_parent(connection, int(parent), scratch)
    try:
        start = receive(connection)
        sys.argv[:] = [function]
        sys.path[:] = start["path"]
        if start["light"]:
            _leave_out_registration()
        elif JOURNAL_VARIABLE in os.environ:
            resolve_name("pz_envs._file_journal:join_journal")()
        if start["memory_mb"]:
            from pz_envs.platforms import limit_memory

            limit_memory(start["memory_mb"])
        gc.disable()  # imports leave many objects and little garbage
        target = resolve_name(function)
        gc.enable()
        code = target(connection, **start["arguments"])
    finally:
        if scratch and _is_orphan(connection, int(parent)):
            watcher.join()  # it removes the folder first
    sys.exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
