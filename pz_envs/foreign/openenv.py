"""Environments behind an OpenEnv server, by its address: ``openenv:http://localhost:8000``.

The protocol is JSON over a WebSocket; the ``openenv`` package is not needed. The server's schema
says what an action has: one field takes the command as it is, several fields take a JSON object.
Fields with a fixed choice are admissible commands. A session is opened at the first reset; a server
that has no room for another one raises ``FullError``, and a rollout then plays fewer at once.
"""

import contextlib
import itertools
import json
import math
import os
import threading
import time
import urllib.error
import urllib.request
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from pz_envs.errors import ConfigError, EnvError, did_you_mean, require
from pz_envs.foreign import _TOKEN_CHALLENGE, _TOKEN_VARIABLE, FullError
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv

_REFUSED = ("VALIDATION_ERROR", "INVALID_JSON")
_LONGEST_WAIT_S = 540.0
_ASK_AGAIN_S = 0.5
_MOST_LISTED = 256


class OpenEnv(TextEnv):
    """An environment of an OpenEnv server; the score is the sum of its rewards.

    Args:
        name: address of the server, e.g. ``"http://localhost:8000"``.
        field: the action field that takes the command, if there are several.
        max_score: the highest score; ending with it is success. None means that it is unknown.
        reset_options: extra data sent with every reset.
        timeout_s: seconds allowed for an answer.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.
        token: bearer token; prefer ``$PZ_ENVS_TOKEN``, because a benchmark stores its arguments. It
            is sent as ``Authorization: Bearer TOKEN``. The variable is sent only if the server asks
            for it as ``pz-envs serve`` does.

    Raises:
        ConfigError: the action has no such field, or the package ``websockets`` is missing.
        EnvError: there is no OpenEnv server.
    """

    family: ClassVar[str] = "openenv"
    can_copy = False
    _reset_options = None  # the server checks them

    _sessions: ClassVar[defaultdict[str, set[Any]]] = defaultdict(set)
    _lock: ClassVar[threading.Lock] = threading.Lock()

    def __init__(
        self,
        name: str,
        *,
        field: str | None = None,
        max_score: float | None = None,
        reset_options: Mapping[str, Any] | None = None,
        timeout_s: float = 60.0,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
        token: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        require("websockets", "pz-envs[web]")
        self._url = name.rstrip("/")
        self._token = token
        self._timeout_s = timeout_s
        self._given_max = max_score or 0.0
        self._sent_options = dict(reset_options or {})
        self._fields = _fields(self._schema())
        if field is not None:
            if field not in self._fields:
                raise ConfigError(
                    f"field={field!r}: an action of {name} has {', '.join(self._fields)}."
                    f"{did_you_mean(field, self._fields)}"
                )
            self._fields = {field: self._fields[field]}
        choices = {name: _choices(schema) for name, schema in self._fields.items()}
        self._choices = {name: values for name, values in choices.items() if values}
        self._bounded = len(self._choices) == len(choices) > 0
        self._commands = _commands(self._choices) if self._bounded else None
        self._socket: Any = None
        self._total = 0.0

    def close(self) -> None:
        """End the session."""
        if self._socket is not None:
            self._socket.close()
            with self._lock:
                self._sessions[self._url].discard(self._socket)
            self._socket = None
        super().close()

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random action, where the schema limits every field."""
        if not self._bounded:
            return None
        drawn = {
            name: values[int(rng.integers(len(values)))] for name, values in self._choices.items()
        }
        return _write(drawn)

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        given = {key: value for key, value in options.items() if key != "expert"}
        message = {"seed": seed % 2**31, **self._sent_options, **given}
        if self._socket is None:
            answer = self._open_session(message)
        else:
            answer = self._ask("reset", message)
        self._total = 0.0
        self._max_score = self._given_max
        self._task_id = f"openenv/{seed}"
        self._instruction = _describe(self._fields)
        return self._outcome_of(_expect(answer))

    def _advance(self, command: str) -> Outcome:
        action = _read(command, self._fields)
        assert self._outcome is not None
        if action is None:
            return self._unreadable(self._outcome, f"That is no action. {self._instruction}")
        answer = self._ask("step", action)
        if answer["type"] == "error" and answer["data"].get("code") in _REFUSED:
            return self._unreadable(self._outcome, f"The action was refused. {self._instruction}")
        return self._outcome_of(_expect(answer))

    def _outcome_of(self, data: Mapping[str, Any]) -> Outcome:
        reward, over = float(data.get("reward") or 0.0), bool(data.get("done"))
        self._total += reward
        return Outcome(
            _show(data.get("observation") or {}),
            score=self._total,
            reward=reward,
            terminated=over,
            success=over and 0 < self._max_score <= self._total,
            admissible_commands=None if over else self._commands,
        )

    def _schema(self) -> Mapping[str, Any]:
        request = urllib.request.Request(f"{self._url}/schema")
        for name, value in self._headers().items():
            request.add_unredirected_header(name, value)
        try:
            with urllib.request.urlopen(request, timeout=self._timeout_s) as answer:
                schema: Mapping[str, Any] = json.load(answer)["action"]
        except (OSError, ValueError, KeyError, TypeError) as error:
            if isinstance(error, urllib.error.HTTPError) and error.code == 401:
                return self._schema_with_token(error.headers.get("WWW-Authenticate"))
            raise EnvError(
                f"No OpenEnv server at {self._url} ({error}). Start it, or give its address: "
                "openenv:http://HOST:PORT"
            ) from error
        return schema

    def _schema_with_token(self, challenge: str | None) -> Mapping[str, Any]:
        """Ask again with the token from the environment variable, after the server refused."""
        if self._token is not None:
            raise EnvError(f"{self._url} refused the token. Give the one that it was started with")
        if challenge != _TOKEN_CHALLENGE:
            raise EnvError(f"{self._url} demands a token. Give it as the argument `token`")
        self._token = os.environ.get(_TOKEN_VARIABLE) or None
        if self._token is None:
            raise EnvError(f"{self._url} demands a token. Set it: export {_TOKEN_VARIABLE}=TOKEN")
        return self._schema()

    def _headers(self) -> dict[str, str]:
        return {} if self._token is None else {"Authorization": f"Bearer {self._token}"}

    def _open_session(self, message: Mapping[str, Any]) -> Mapping[str, Any]:
        """Open a session and reset it; wait while other programs have all that the server allows.

        Raises:
            FullError: sessions of this process are among them.
        """
        from websockets.sync.client import connect

        address = f"ws{self._url.removeprefix('http')}/ws"
        for waited in itertools.count():
            self._socket = connect(
                address,
                additional_headers=self._headers(),
                open_timeout=self._timeout_s,
                max_size=None,
            )
            answer = self._ask("reset", message)
            with self._lock:
                if answer["data"].get("code") != "CAPACITY_REACHED":
                    self._sessions[self._url].add(self._socket)
                    return answer
                ours = len(self._sessions[self._url])
            self._socket.close()
            self._socket = None
            most = answer["data"].get("max_sessions")
            if ours or waited * _ASK_AGAIN_S > _LONGEST_WAIT_S:
                raise FullError(f"{self._url} allows no more sessions at once than {most}")
            time.sleep(_ASK_AGAIN_S)
        raise AssertionError

    def _ask(self, kind: str, data: Mapping[str, Any]) -> dict[str, Any]:
        from websockets.exceptions import ConnectionClosed

        try:
            # The refusal of a full server comes unasked, and the connection is closed behind it.
            with contextlib.suppress(ConnectionClosed):
                self._socket.send(json.dumps({"type": kind, "data": data}))
            answer: dict[str, Any] = json.loads(self._socket.recv(timeout=self._timeout_s))
        except (ConnectionClosed, OSError) as error:
            self.close()  # else a late answer would be taken for that of the next request
            raise EnvError(f"{self._url} did not answer `{kind}`: {error!r}") from error
        return answer


def _expect(answer: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an observation's data.

    Raises:
        EnvError: the answer is an error.
    """
    data: Mapping[str, Any] = answer["data"]
    if answer["type"] == "error":
        raise EnvError(f"the OpenEnv server failed: {data.get('message')} ({data.get('code')})")
    return data


def _fields(schema: Mapping[str, Any]) -> dict[str, Mapping[str, Any]]:
    """Return the JSON schema of each field that an action needs; of all where none is needed."""
    fields = {
        name: _resolve(part, schema)
        for name, part in schema.get("properties", {}).items()
        if name != "metadata"
    }
    needed = {name: fields[name] for name in schema.get("required", ()) if name in fields}
    return needed or fields


def _resolve(part: Mapping[str, Any], schema: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the definition that a part refers to, or the part itself."""
    name = str(part.get("$ref", "")).rpartition("/")[2]
    found: Mapping[str, Any] = schema.get("$defs", {}).get(name, part)
    return found


def _choices(schema: Mapping[str, Any]) -> Sequence[Any] | None:
    """Return the values that a field can have, None where they are not limited."""
    if schema.get("type") == "boolean":
        return (True, False)
    if schema.get("type") == "integer" and schema.keys() >= {"minimum", "maximum"}:
        return range(int(schema["minimum"]), int(schema["maximum"]) + 1)
    return schema.get("enum")


def _commands(choices: Mapping[str, Sequence[Any]]) -> tuple[str, ...] | None:
    """Return every action, None where they are too many to be listed."""
    if math.prod(map(len, choices.values())) > _MOST_LISTED:
        return None
    every = itertools.product(*choices.values())
    return tuple(_write(dict(zip(choices, values, strict=True))) for values in every)


def _write(values: Mapping[str, Any]) -> str:
    """Return an action as a command: its only value as text, or a JSON object."""
    (first, *more) = values.values()
    if more or not isinstance(first, str):
        return json.dumps(first if not more else dict(values))
    return first


def _read(command: str, fields: Mapping[str, Mapping[str, Any]]) -> dict[str, Any] | None:
    """Return the action that a command says, None where it is none."""
    if len(fields) == 1:
        ((name, schema),) = fields.items()
        if schema.get("type", "string") == "string":
            return {name: command}
    try:
        value = json.loads(command)
    except ValueError:
        return None
    if len(fields) != 1:
        return value if isinstance(value, dict) else None
    return {name: value}


def _describe(fields: Mapping[str, Mapping[str, Any]]) -> str:
    """Say what an action looks like."""
    parts = [
        f"{name} ({schema.get('description') or schema.get('type', 'text')})"
        for name, schema in fields.items()
    ]
    if len(parts) == 1:
        return f"Answer with {parts[0]}."
    return f"Answer with a JSON object that has {', '.join(parts)}."


def _show(observation: Mapping[str, Any]) -> str:
    """Return an observation as text: an only field alone, else a line a field."""
    observation = {name: value for name, value in observation.items() if name != "metadata"}
    if len(observation) == 1:
        (value,) = observation.values()
        return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return "\n".join(
        f"{name}: {value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)}"
        for name, value in observation.items()
    )
