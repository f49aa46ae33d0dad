"""Serves an environment to trainers that speak OpenEnv, and to anything that speaks HTTP.

``pz-envs serve`` runs it. All forms are JSON, ask the same and are answered the same:

- OpenEnv (the package ``openenv``, which is not needed here): each connection to the WebSocket
  ``/ws`` is a session and sends ``{"type": "reset" | "step" | "state", "data": {...}}``.
- Plain: ``POST /sessions`` returns an ``id``; ``POST /sessions/ID/reset`` and ``/step`` take the
  data alone; ``DELETE /sessions/ID`` ends the session.
- OpenEnv's plain routes ``POST /reset``, ``POST /step`` and ``GET /state`` use one session, which
  all their clients share.

Any number of sessions play at once, each in an environment of its own, and a seed gives the episode
that it gives in any other process.
"""

import asyncio
import contextlib
import functools
import json
import logging
import secrets
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any, Literal

import orjson
from starlette.applications import Starlette
from starlette.requests import HTTPConnection, Request
from starlette.responses import Response
from starlette.routing import Route, WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

from pz_envs.bridges._sessions import Answer, Environments, MessageError, Session
from pz_envs.catalog import find, make_env
from pz_envs.errors import ConfigError, InfraError, PzError
from pz_envs.foreign import _TOKEN_CHALLENGE
from pz_envs.textenv import plain
from pz_envs.web import (
    LOOPBACK,
    RequestError,
    WebServer,
    check_origin,
    check_token,
    choose_token,
    parse_json,
    read_json,
)

_MOST_SESSIONS = 1024
_LONGEST_MESSAGE = 1 << 20
_MOST_UNREAD_BYTES = 16 << 20
"""How much of its answers a WebSocket client may leave unread before its session is ended."""

_CLOSE_NORMAL, _CLOSE_POLICY = 1000, 1008  # RFC 6455, 7.4.1

_TEXT = {"type": "string"}
_SCHEMA = {
    "action": {"type": "object", "properties": {"text": _TEXT}, "required": ["text"]},
    "observation": {"type": "object", "properties": {"text": _TEXT, "info": {"type": "object"}}},
    "state": {
        "type": "object",
        "properties": {"episode_id": _TEXT, "step_count": {"type": "integer"}},
    },
}

_logger = logging.getLogger(__name__)


class EnvServer(WebServer):
    """Serves an environment until it is closed; sessions may come as soon as it is made.

    Args:
        env: a name that ``pz_envs.find`` knows.
        purpose: the tasks that are played: ``"train"``, or ``"eval"`` for those held out.
        host: where to listen; without a token, whoever can reach it can play.
        port: 0 takes a free one.
        token: what clients must send as ``Authorization: Bearer TOKEN``; ``/health`` needs none.
        **kwargs: for each environment, as for ``make_env``.

    Raises:
        ConfigError: no such environment, an argument that it does not take, or an unusable token.
        DataError: a data file that the environment needs is not here.
        InfraError: the port is taken.
    """

    def __init__(
        self,
        env: str,
        *,
        purpose: Literal["train", "eval"] = "train",
        host: str = LOOPBACK,
        port: int = 0,
        token: str | None = None,
        **kwargs: Any,
    ) -> None:
        if token is not None and not (token and all("!" <= sign <= "~" for sign in token)):
            raise ConfigError("a token needs at least one character, all ASCII and none a space")
        self.token = choose_token(host, token)
        self._envs = Environments(functools.partial(make_env, env, purpose=purpose, **kwargs))
        self._sessions: OrderedDict[str, Session] = OrderedDict()
        self._shared = Session(self._envs)
        name = find(env).name
        self._pages = {
            "metadata": {"name": name, "description": f"{name}, an environment of pz-envs"},
            "schema": _SCHEMA,
        }
        routes = [
            Route("/health", _health),
            Route("/reset", self._guard(self._reset_shared), methods=["POST"]),
            Route("/step", self._guard(self._step_shared), methods=["POST"]),
            Route("/state", self._guard(self._state_shared)),
            Route("/sessions", self._guard(self._begin), methods=["POST"]),
            Route("/sessions/{id}", self._guard(self._end), methods=["DELETE"]),
            Route("/sessions/{id}/{kind}", self._guard(self._answer), methods=["POST"]),
            Route("/{page}", self._guard(self._describe)),
            WebSocketRoute("/{page:path}", self._converse),
        ]
        app = Starlette(routes=routes)
        try:
            super().__init__(app, host=host, port=port, max_websocket_bytes=_LONGEST_MESSAGE)
        except InfraError:
            self._envs.close()
            raise

    def close(self) -> None:
        """Stop listening and close the environments."""
        super().close()
        for session in (self._shared, *self._sessions.values()):
            session.release()
        self._envs.close()

    def _admit(self, client: HTTPConnection) -> None:
        check_origin(client.headers)
        check_token(client.headers, self.token)

    def _guard(
        self, handler: Callable[[Request], Awaitable[Response]]
    ) -> Callable[[Request], Awaitable[Response]]:
        """Return ``handler`` with the client checked first and errors turned into answers."""

        async def guarded(request: Request) -> Response:
            try:
                self._admit(request)
                return await handler(request)
            except Exception as error:  # the boundary of a request: the session lives on
                return _refusal(error)

        return guarded

    async def _reset_shared(self, request: Request) -> Response:
        return _json(await self._shared.answer("reset", await _read_body(request)))

    async def _step_shared(self, request: Request) -> Response:
        data = await _read_body(request)
        if isinstance(data, dict):
            data = data.get("action", data)  # OpenEnv's form is {"action": {"text": ...}}
        return _json(await self._shared.answer("step", data))

    async def _state_shared(self, request: Request) -> Response:
        return _json(await self._shared.answer("state", {}))

    async def _begin(self, request: Request) -> Response:
        name = secrets.token_hex(8)
        self._sessions[name] = Session(self._envs)
        while len(self._sessions) > _MOST_SESSIONS:  # nobody ended them
            await self._sessions.popitem(last=False)[1].end()
        return _json({"id": name}, 201)

    async def _answer(self, request: Request) -> Response:
        data = await _read_body(request)
        name = request.path_params["id"]
        if name not in self._sessions:
            raise RequestError(f"no session `{name}`; POST /sessions begins one", 404)
        self._sessions.move_to_end(name)
        return _json(await self._sessions[name].answer(request.path_params["kind"], data))

    async def _end(self, request: Request) -> Response:
        session = self._sessions.pop(request.path_params["id"], None)
        if session is not None:
            await session.end()
        return Response(status_code=204)

    async def _describe(self, request: Request) -> Response:
        """Say what OpenEnv's tools ask of every server."""
        page = self._pages.get(request.path_params["page"])
        if page is None:
            raise RequestError(
                "there are /ws, POST /sessions, POST /reset, POST /step, /state, /health, "
                f"/{', /'.join(self._pages)}",
                404,
            )
        return _json(page)

    async def _converse(self, socket: WebSocket) -> None:
        try:
            self._admit(socket)
            if socket.scope["path"] != "/ws":
                raise RequestError("the WebSocket is at /ws", 404)
        except RequestError as error:
            await socket.send_denial_response(_refusal(error))
            return
        await socket.accept()
        await _Conversation(socket, Session(self._envs)).run()


class _Conversation:
    """A connection to ``/ws``, which is a session of OpenEnv's.

    Messages are answered in order. Answers wait in a queue, so that a client may send ahead.
    """

    def __init__(self, socket: WebSocket, session: Session) -> None:
        self._socket = socket
        self._session = session
        self._outbox: asyncio.Queue[str | int] = asyncio.Queue()  # a number is a close code
        self._unread_bytes = 0

    async def run(self) -> None:
        """Answer messages until the client leaves."""
        writer = asyncio.create_task(self._write())
        try:
            try:
                is_connected = await self._read()
            finally:
                await self._session.end()
            # Keep reading: a client that is stuck in sending would never see the last answers.
            while is_connected:
                is_connected = await self._receive() is not None
        finally:
            writer.cancel()

    async def _receive(self) -> str | bytes | None:
        """Return the next message; None when the connection has ended."""
        event = await self._socket.receive()
        if event["type"] == "websocket.disconnect":
            return None
        return event.get("text") or event.get("bytes") or ""

    async def _read(self) -> bool:
        """Answer messages until the session ends; returns whether the client is still there."""
        while (message := await self._receive()) is not None:
            if self._unread_bytes > _MOST_UNREAD_BYTES:
                problem = (
                    f"more than {_MOST_UNREAD_BYTES:,} bytes of answers are unread, so the "
                    "session is ended. Read the answers while you send"
                )
                self._post(_error_message(MessageError("SESSION_ERROR", problem)))
                self._outbox.put_nowait(_CLOSE_POLICY)
                return True
            reply = await self._reply(message)
            if reply is None:
                self._outbox.put_nowait(_CLOSE_NORMAL)
                return True
            self._post(reply)
            await asyncio.sleep(0)  # the writer and other clients get their turn
        return False

    def _post(self, reply: bytes) -> None:
        text = reply.decode()  # a copy: orjson's bytes hold a buffer several times their length
        self._unread_bytes += len(text)
        self._outbox.put_nowait(text)

    async def _write(self) -> None:
        with contextlib.suppress(WebSocketDisconnect, RuntimeError):  # the connection has ended
            while isinstance(reply := await self._outbox.get(), str):
                await self._socket.send_text(reply)
                self._unread_bytes -= len(reply)
            await self._socket.close(reply)

    async def _reply(self, message: str | bytes) -> bytes | None:
        """Return the answer to a message; None to that which ends the session."""
        try:
            request = parse_json(message)
        except RequestError as error:
            return _error_message(MessageError("INVALID_JSON", str(error)))
        try:
            if not isinstance(request, dict) or "type" not in request:
                problem = f'a message needs {{"type": ..., "data": ...}}; got {request!r:.80}'
                raise MessageError("EXECUTION_ERROR", problem)
            kind = request["type"]
            if kind == "close":
                return None
            data = await self._session.answer(kind, request.get("data") or {})
            return _encode({"type": "state" if kind == "state" else "observation", "data": data})
        except Exception as error:  # the boundary of a request: the session lives on
            return _error_message(error)


async def _health(request: Request) -> Response:
    return _json({"status": "healthy"})


async def _read_body(request: Request) -> Any:
    try:
        return await read_json(request, _LONGEST_MESSAGE)
    except RequestError as error:
        raise error if error.status != 400 else MessageError("INVALID_JSON", str(error)) from None


def _refusal(error: Exception) -> Response:
    """Return the HTTP answer to a request that failed."""
    if isinstance(error, RequestError):
        status = error.status
    elif isinstance(error, InfraError):
        status = 503
    else:
        status = 400 if isinstance(error, PzError | ValueError) else 500
    response = _json(_describe_error(error), status)
    if status == 401:
        response.headers["WWW-Authenticate"] = _TOKEN_CHALLENGE
    return response


def _error_message(error: Exception) -> bytes:
    return _encode({"type": "error", "data": _describe_error(error)})


def _describe_error(error: Exception) -> Answer:
    if isinstance(error, MessageError):
        return {"message": str(error), "code": error.code}
    if isinstance(error, RequestError):
        return {"message": str(error), "code": "VALIDATION_ERROR"}
    message = str(error)
    if not isinstance(error, PzError):
        _logger.error("a request failed", exc_info=error)
        message = f"{type(error).__name__}: {error}"
    return {"message": message, "code": "EXECUTION_ERROR"}


def _encode(content: Any) -> bytes:
    try:
        return orjson.dumps(content, default=plain)
    except TypeError:  # ten times slower, but it takes numbers as keys and of any size
        return json.dumps(content, default=plain).encode()


def _json(content: Any, status: int = 200) -> Response:
    return Response(_encode(content), status, media_type="application/json")
