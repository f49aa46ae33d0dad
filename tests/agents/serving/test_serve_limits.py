"""The model server under wrong and oversized requests: 4xx, little work, others are served."""

import http.client
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from pz_agents.models.scripted import ScriptedModel
from pz_agents.serving import ModelServer, api

CHAT = "/v1/chat/completions"


class Watched(ScriptedModel):
    """Counts the characters that it tokenizes, and can be held while it does."""

    def __init__(self):
        super().__init__(["north"])
        self.characters = 0
        self.encoding, self.go = threading.Event(), threading.Event()
        self.go.set()

    def encode(self, text, *, marks=False):
        self.characters += len(text)
        self.encoding.set()
        assert self.go.wait(60)
        return super().encode(text, marks=marks)


def send(server, path, body=None, **headers):
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    with closing(http.client.HTTPConnection(server.root.removeprefix("http://"))) as connection:
        connection.request("GET" if body is None else "POST", path, data, headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def chat(content):
    return {"messages": [{"role": "user", "content": content}], "max_tokens": 1}


@pytest.mark.parametrize("path", [CHAT, "/v1/completions"])
def test_a_long_prompt_is_refused_without_tokenizing_it_or_holding_up_others(path):
    model, text = Watched(), "a b " * 2_000_000
    model.go.clear()
    with ModelServer(model) as server, ThreadPoolExecutor(1) as pool:
        long = pool.submit(send, server, path, chat(text) if path == CHAT else {"prompt": text})
        assert model.encoding.wait(60)
        assert send(server, "/health")[0] == 200
        model.go.set()
        status, answer = long.result()
    assert (status, answer["error"]["code"]) == (400, "context_length_exceeded")
    assert model.characters < 2 * model.max_context + 20_000


@pytest.mark.parametrize(
    ("path", "body", "words"),
    [
        (CHAT, b"[" * 100_000 + b"]" * 100_000, "nested"),
        (CHAT, b"\xff\xfe\x00", "not JSON"),
        (CHAT, {"messages": [{"role": ["user"], "content": "?"}]}, "role"),
        (CHAT, chat("\ud800"), "surrogate"),
        (CHAT, {"messages": chat("?")["messages"] * (api.MAX_MESSAGES + 1)}, "10,000 messages"),
        (CHAT, {**chat("?"), "stop": ["x"] * (api.MAX_STOPS + 1)}, "`stop`"),
        (CHAT, {**chat("?"), "x" * 100_000: 1}, "no field"),
        ("/v1/completions", {"prompt": ["?"] * 100, "n": 128}, "4,096 choices"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_wrong_request_gets_400_and_a_short_reason(path, body, words):
    with ModelServer(ScriptedModel(["north"])) as server:
        status, answer = send(server, path, body)
    assert status == 400
    assert words in answer["error"]["message"]
    assert len(json.dumps(answer)) < 600


def test_a_page_in_a_browser_is_served_only_with_a_key():
    page = {"Origin": "http://page.invalid", "Content-Type": "text/plain"}
    with ModelServer(ScriptedModel(["north"])) as server:
        assert send(server, CHAT, chat("?"), **page)[0] == 403
    with ModelServer(ScriptedModel(["north"]), key="secret") as server:
        assert send(server, CHAT, chat("?"), **page)[0] == 401
        assert send(server, CHAT, chat("?"), **page, Authorization="Bearer secret")[0] == 200


def test_a_gateways_key_does_not_hide_the_bearer_token():
    keys = {"Authorization": "Bearer secret", "x-api-key": "of a gateway"}
    with ModelServer(ScriptedModel(["north"]), key="secret") as server:
        assert send(server, CHAT, chat("?"), **keys)[0] == 200


@pytest.mark.parametrize("key", [None, "secret"])
def test_beyond_loopback_a_server_demands_a_key(key, monkeypatch):
    from pz_envs.web import WebServer

    # The test itself listens on loopback alone.
    monkeypatch.setattr("pz_agents.serving.server.WebServer", lambda app, **_: WebServer(app))
    with ModelServer(ScriptedModel(["north"]), host="0.0.0.0", key=key) as server:
        assert key in (None, server.key)
        assert send(server, CHAT, chat("?"))[0] == 401
        assert send(server, CHAT, chat("?"), Authorization=f"Bearer {server.key}")[0] == 200


@pytest.mark.parametrize(("name", "status"), [("runs/mine", 200), ("policy", 200), ("other", 404)])
def test_a_model_also_answers_to_the_name_it_was_started_with(name, status):
    with ModelServer(ScriptedModel(["north"]), aliases=["runs/mine"]) as server:
        assert send(server, CHAT, {**chat("?"), "model": name})[0] == status
