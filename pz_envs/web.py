"""Serves a web application from a thread of this process: the shop's pages, a language model.

Applications are written with Starlette, and uvicorn speaks HTTP. They come with the extra
``pz-envs[web]``; only modules that serve something import this one. It also has the checks that
pz's servers share: the token, the origin, and the size and nesting of a JSON body.
"""

import asyncio
import base64
import ipaddress
import json
import secrets
import socket
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any, Self

import uvicorn
from starlette.requests import ClientDisconnect, Request
from starlette.types import ASGIApp

from pz_envs.errors import InfraError
from pz_envs.platforms import raise_open_file_limit

LOOPBACK = "127.0.0.1"
"""The address that only programs on this machine can reach."""

MAX_JSON_DEPTH = 64
"""How deeply the JSON of a request may be nested."""


class RequestError(Exception):
    """A wrong request; ``status`` is the HTTP status (4xx) to answer it with."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class WebServer:
    """Serves ``app`` until it is closed; requests may come as soon as it is made.

    Args:
        app: what answers, e.g. a ``starlette.applications.Starlette``.
        host: where to listen; whoever can reach it is answered.
        port: 0 takes a free one.
        max_websocket_bytes: the longest WebSocket message that is read; None refuses WebSockets.

    Attributes:
        root: the server's address, e.g. ``http://127.0.0.1:8000``.

    Raises:
        InfraError: the port is taken.
    """

    def __init__(
        self,
        app: ASGIApp,
        *,
        host: str = LOOPBACK,
        port: int = 0,
        max_websocket_bytes: int | None = None,
    ) -> None:
        raise_open_file_limit()
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            listener = socket.create_server((host, port), family=family)
        except OSError as error:
            raise InfraError(
                f"cannot listen on {host}:{port}: {error}. Take another --port; 0 is a free one"
            ) from error
        # Connections inherit it: with head and body apart, a client waits 40 ms for the second.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        name = f"[{host}]" if family == socket.AF_INET6 else host
        self.root = f"http://{name}:{listener.getsockname()[1]}"
        # "auto" is httptools, which takes half the time of h11, or h11 where there is no httptools.
        config = uvicorn.Config(
            app,
            http="auto",
            loop="asyncio",
            ws="none" if max_websocket_bytes is None else "websockets-sansio",
            ws_max_size=max_websocket_bytes or 0,
            ws_per_message_deflate=False,
            ws_ping_interval=None,  # a trainer may not answer pings during a long update
            lifespan="off",
            interface="asgi3",
            proxy_headers=False,
            log_config=None,
            access_log=False,
            timeout_keep_alive=600,
            timeout_graceful_shutdown=1,
        )
        self._server = uvicorn.Server(config)
        self._thread = threading.Thread(
            target=self._server.run, args=([listener],), daemon=True, name="web server"
        )
        self._thread.start()

    @property
    def connections(self) -> int:
        """How many connections clients have open."""
        return len(self._server.server_state.connections)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop listening; a request that takes over a second more is cancelled."""
        self._server.should_exit = True
        self._thread.join()


def choose_token(host: str, token: str | None) -> str | None:
    """Return the given token, or a new one if other machines can reach a server on ``host``."""
    try:
        is_loopback = ipaddress.ip_address(host).is_loopback
    except ValueError:
        is_loopback = host.lower() == "localhost"
    return token or (None if is_loopback else secrets.token_hex(16))


def token_matches(given: str, token: str | None) -> bool:
    """Return whether ``given`` is the token, in constant time; True if no token is demanded."""
    return token is None or secrets.compare_digest(
        given.encode("utf-8", "replace"), token.encode("utf-8", "replace")
    )


def check_token(headers: Mapping[str, str], token: str | None) -> None:
    """Demand ``Authorization: Bearer TOKEN``, or the token as the password of ``Basic``.

    Raises:
        RequestError: 401, the token is wrong or missing.
    """
    scheme, _, given = headers.get("authorization", "").partition(" ")
    if scheme.lower() == "basic":
        try:
            given = base64.b64decode(given).decode().partition(":")[2]
        except ValueError:
            given = ""
    if not token_matches(given.strip(), token):
        raise RequestError("wrong or no token; send the header `Authorization: Bearer TOKEN`", 401)


def check_origin(headers: Mapping[str, str]) -> None:
    """Refuse a request that a web page made; any page that a user opens could reach loopback.

    Raises:
        RequestError: 403, the request has an ``Origin`` header.
    """
    if "origin" in headers:
        raise RequestError("pages in a browser are not served", 403)


async def read_json(request: Request, max_bytes: int) -> Any:
    """Return the JSON of a request's body; an empty body is an empty object.

    Raises:
        RequestError: 413, the body is over ``max_bytes``; 400, see ``parse_json``.
    """
    too_long = RequestError(f"the body is over the limit of {max_bytes:,} bytes", 413)
    if int(request.headers.get("content-length", 0)) > max_bytes:
        raise too_long
    body = bytearray()
    try:
        async for part in request.stream():
            body += part
            if len(body) > max_bytes:
                raise too_long
    except ClientDisconnect:
        raise RequestError("the client left before the body was complete") from None
    return parse_json(body or "{}")


def parse_json(text: str | bytes | bytearray) -> Any:
    """Return the value of a client's JSON.

    Raises:
        RequestError: 400, it is not JSON or is nested more deeply than ``MAX_JSON_DEPTH``.
    """
    too_deep = f"the JSON is nested more deeply than the limit of {MAX_JSON_DEPTH} levels"
    try:
        value = json.loads(text)
    except RecursionError:
        raise RequestError(too_deep) from None
    except ValueError as error:
        raise RequestError(f"the body is not JSON: {error}") from None
    containers = [value] if isinstance(value, dict | list) else []
    for _ in range(MAX_JSON_DEPTH):
        containers = [
            child
            for parent in containers
            for child in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(child, dict | list)
        ]
        if not containers:
            return value
    raise RequestError(too_deep)


async def run_in_thread[T](function: Callable[..., T], *arguments: Any, **named: Any) -> T:
    """Return what ``function`` returns for the arguments, called in a thread of its own.

    The thread is a daemon: a call that takes minutes does not hold up the process's end, as the
    threads of an executor would.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function(*arguments, **named))
        except BaseException as error:  # raised where the result is awaited
            future.set_exception(error)

    threading.Thread(target=run, daemon=True, name="request").start()
    return await asyncio.wrap_future(future)
