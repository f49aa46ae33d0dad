"""A chat server on loopback that refuses what a test says it refuses."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple


class Refused(NamedTuple):
    """An answer that is no completion."""

    body: Any
    status: int = 400
    headers: Mapping[str, str] = {}


def error(message: str, param: str | None = None, code: str | None = None) -> dict[str, Any]:
    """Return an error in OpenAI's shape."""
    return {"error": {"message": message, "type": "bad", "param": param, "code": code}}


class StrictServer:
    """Answers every request that ``refuse`` has nothing against; use it in a ``with`` block.

    Args:
        refuse: what is wrong with a request's body; None: nothing.
        message: the reply's message.
        choice: other fields of the reply's choice.
        usage: what the reply says of tokens.
        card: what is told of the model ``m`` beside its name.
        cards: all models that are listed, in place of ``m``; three are on a page.
        seconds: that an answer takes.

    Attributes:
        seen: the bodies of all requests, refused ones too.
        headers: those of the last request.
        listing_status: with which the models are listed.
    """

    def __init__(
        self,
        refuse: Callable[[dict[str, Any]], Refused | None] = lambda body: None,
        *,
        message: Mapping[str, Any] | None = None,
        choice: Mapping[str, Any] | None = None,
        usage: Mapping[str, int] | None = None,
        card: Mapping[str, Any] | None = None,
        cards: Sequence[Mapping[str, Any]] | None = None,
        seconds: float = 0.0,
    ) -> None:
        server, listed = self, cards or [{"id": "m", **(card or {})}]
        self.listing_status = 200
        seen: list[dict[str, Any]] = []
        said = {"role": "assistant", "content": "look", **(message or {})}
        first = {"index": 0, "finish_reason": "stop", "message": said, **(choice or {})}
        reply = {"id": "1", "object": "chat.completion", "choices": [first], "usage": usage}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                after = self.path.partition("after_id=")[2]
                rest = listed[[entry["id"] for entry in listed].index(after) + 1 if after else 0 :]
                page = {"object": "list", "data": rest[:3], "has_more": len(rest) > 3}
                self.send(server.listing_status, page)

            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                seen.append(body)
                server.headers = self.headers
                time.sleep(seconds)
                refused = refuse(body)
                if refused is None:
                    self.send(200, reply)
                else:
                    self.send(refused.status, refused.body, refused.headers)

            def send(self, status: int, body: Any, headers: Mapping[str, str] = {}) -> None:
                data = body.encode() if isinstance(body, str) else json.dumps(body).encode()
                self.send_response(status)
                kind = "text/plain" if isinstance(body, str) else "application/json"
                self.send_header("Content-Type", kind)
                self.send_header("Content-Length", str(len(data)))
                for name, value in headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, format: str, *args: Any) -> None:
                pass

        self.seen: Sequence[dict[str, Any]] = seen
        self._http = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._http.socket.listen(256)  # the default backlog of 5 drops connections under load
        self._thread = threading.Thread(target=self._http.serve_forever, args=(0.02,))

    @property
    def spec(self) -> str:
        """What to give ``load_model``."""
        return f"openai:m@http://127.0.0.1:{self._http.server_port}/v1"

    def __enter__(self) -> StrictServer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._http.shutdown()
        self._thread.join()
        self._http.server_close()


class CrowdedServer(StrictServer):
    """Counts its open requests. It refuses those above ``refuses_above``, and ``serves`` at once.

    ``hold`` is called with the body of each request that is served.
    """

    def __init__(
        self,
        *,
        refuses_above: int = 10**6,
        serves: int = 10**6,
        seconds: float = 0.0,
        hold: Callable[[dict[str, Any]], object] = lambda body: None,
        **options: Any,
    ) -> None:
        self.open = self.most_open = self.refusals = 0
        self.on_refusal: Callable[[], object] = lambda: None
        lock, serving = threading.Lock(), threading.Semaphore(serves)

        def serve(body: dict[str, Any]) -> Refused | None:
            with lock:
                if self.open >= refuses_above:
                    self.refusals += 1
                    self.on_refusal()
                    return Refused(error("Too many concurrent requests"), 429)
                self.open += 1
                self.most_open = max(self.most_open, self.open)
            with serving:
                hold(body)
                time.sleep(seconds)
            with lock:
                self.open -= 1
            return None

        super().__init__(serve, **options)
