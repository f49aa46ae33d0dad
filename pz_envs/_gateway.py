"""A connection to a py4j gateway: its line protocol, with a time limit for every call.

py4j's own client repeats a call whose answer is missing, which would play a step twice, logs to the
root logger, and frees Java objects from the garbage collector; this one does none of that.
"""

import re
import socket
import time
from typing import Any

from pz_envs.errors import EnvError

_OBJECTS = frozenset("rtlhag")  # reference, array, list, set, map, iterator
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_LETTERS = {"n": "\n", "r": "\r"}


class Ref(str):
    """The id of a Java object."""

    __slots__ = ()


class Long(int):
    """An integer for a Java ``long`` parameter."""

    __slots__ = ()


class Overdue(TimeoutError):
    """No answer came in time. Any other ``TimeoutError`` is somebody else's, such as an alarm's."""


class Connection:
    """One authenticated socket to the gateway; for one thread at a time.

    Args:
        port: the gateway's port on the loopback interface.
        token: its secret.
        timeout_s: seconds that an answer may take.

    Raises:
        OSError: nobody listens, or the secret was refused (``ConnectionError``).
    """

    def __init__(self, port: int, token: str, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self._left = b""
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._exchange(f"A\n{_escape(token)}\n") != "!yv":
            self.close()
            raise ConnectionRefusedError("the gateway refused the secret")

    def close(self) -> None:
        """Close the socket; closing twice is fine."""
        self._socket.close()

    def call(self, target: str, method: str, *arguments: Any) -> Any:
        """Call a method and return its result; a Java object, as its ``Ref``, is freed by ``free``.

        Args:
            target: an object's ``Ref``, or ``z:`` and a class's full name.
            method: its name.
            *arguments: None, booleans, integers, strings, ``Ref`` and ``Long``.

        Raises:
            EnvError: Java raised an exception; the message is its text.
            Overdue: no answer within ``timeout_s``.
            ConnectionError: the other side is gone.
        """
        parts = "".join(map(_argument, arguments))
        return self._ask(f"c\n{target}\n{method}\n{parts}e\n", method)

    def make(self, class_name: str, *arguments: Any) -> Any:
        """Construct an object; takes arguments and raises as ``call`` does."""
        parts = "".join(map(_argument, arguments))
        return self._ask(f"i\n{class_name}\n{parts}e\n", class_name)

    def lines(self, strings: Ref) -> tuple[str, ...]:
        """Fetch a Java list of one-line strings in one piece, and free it."""
        text = self.call("z:java.lang.String", "join", "\n", strings)
        self.free(strings)
        return tuple(text.split("\n")) if text else ()

    def free(self, ref: Ref) -> None:
        """Let the other side forget an object."""
        self._exchange(f"m\nd\n{ref}\ne\n")

    def _ask(self, request: str, what: str) -> Any:
        answer = self._exchange(request)
        if answer.startswith("!y"):
            return _value(answer[2:])
        error = _value(answer[2:]) if answer.startswith("!x") and len(answer) > 2 else answer
        if isinstance(error, Ref):
            exception, error = error, self.call(error, "toString")
            self.free(exception)
        raise EnvError(f"the engine failed in `{what}`: {error}")

    def _exchange(self, request: str) -> str:
        """Send a request and return the line that answers it."""
        end = time.monotonic() + self.timeout_s
        parts = [self._left]
        try:
            self._socket.settimeout(self.timeout_s)
            self._socket.sendall(request.encode("utf-8"))
            while b"\n" not in parts[-1]:
                seconds = end - time.monotonic()
                if seconds <= 0:
                    raise TimeoutError
                self._socket.settimeout(seconds)
                part = self._socket.recv(1 << 18)
                if not part:
                    raise ConnectionResetError("the gateway closed the connection")
                parts.append(part)
        except TimeoutError as error:
            if time.monotonic() < end:
                raise
            raise Overdue(f"{self.timeout_s:g} s") from error
        line, _, self._left = b"".join(parts).partition(b"\n")
        return line.decode("utf-8", "replace")


def _argument(value: Any) -> str:
    if value is None:
        return "n\n"
    if isinstance(value, Ref):
        return f"r{value}\n"
    if isinstance(value, str):
        return f"s{_escape(value)}\n"
    if isinstance(value, bool):
        return f"b{value}\n"
    return f"L{int(value)}\n" if isinstance(value, Long) else f"i{value}\n"


def _value(text: str) -> Any:
    kind, rest = text[:1], text[1:]
    if kind == "s":
        return _ESCAPED.sub(lambda match: _LETTERS.get(match[1], match[1]), rest)
    if kind in _OBJECTS:
        return Ref(rest)
    if kind in ("i", "L"):
        return int(rest)
    if kind == "d":
        return float(rest)
    if kind == "b":
        return rest.lower() == "true"
    if kind in ("v", "n", ""):
        return None
    raise EnvError(f"the gateway answered with a value of unknown type: {text[:80]!r}")


def _escape(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\r", "\\r").replace("\n", "\\n")
