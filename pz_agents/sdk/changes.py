"""Notices an agent that changes while it is scored, and so learns from the test tasks.

The calls of the first episodes are recorded. If the agent's state differs after the evaluation,
they are repeated: it has changed if it now acts otherwise, or asks its model something else. A
cache changes the state and not the behaviour. A repetition gets its replies from the record and
can send nothing, so it is free, and an API's varying replies do not matter.

Only a difference that every repetition shows counts. Programs, and agents that look into the live
environment, are not judged.
"""

from __future__ import annotations

import contextlib
import copy
import gc
import inspect
import random
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, NoReturn
from unittest.mock import patch

import numpy as np

from pz_agents._user_code import is_pz_module
from pz_agents.protocols import EndsEpisodes, PlaysEpisodes, StartsEpisodes
from pz_agents.sdk.live_modules import is_users
from pz_agents.sdk.loading import _FunctionAgent
from pz_agents.types import Episode, Trajectory, Turn
from pz_envs.textenv import TextEnv

CHANGED = (
    "the agent changed while it was scored: it learned from the test tasks, so its score depends "
    "on the concurrency. Give it the methods learn, save and load, and train it: pz-agents train "
    "--algorithm learn --agent AGENT --env ID"
)

_MOST_CALLS, _MOST_SECONDS = 32, 2.0
"""The record ends with the first episode, after so many calls, or after so much CPU time."""
_REPETITIONS = 12
_MOST_OBJECTS = 1_000_000
_HTTP_LIBRARIES = ("httpx", "httpx2")
"""The clients of OpenAI and Anthropic send through these."""
_WAYS_OUT = (
    *((socket.socket, name) for name in ("connect", "connect_ex", "send", "sendall")),
    *((ssl.SSLSocket, name) for name in ("send", "sendall", "write")),
    (subprocess.Popen, "_execute_child"),
)


class _Stop(BaseException):
    """Ends a repetition, with the new request that it made, if any. No agent catches it."""


class _NoEnv:
    """Stands for an environment that has gone on to other episodes."""

    def __getattr__(self, name: str) -> NoReturn:
        raise _Stop(None)


class _Call(NamedTuple):
    """A call of ``start`` with episodes, or of ``act`` with turns, their actions and requests."""

    items: Sequence[Any]
    actions: Sequence[object] | None = None
    has_asked: bool = False


class ChangeWatch:
    """Plays as ``agent`` does, whose language model is ``model``, and records its first calls."""

    def __init__(self, agent: Any, model: Any) -> None:
        self._agent, self._model = agent, model
        self._calls: list[_Call] = []
        self._replies: dict[object, list[Any]] = {}
        self._seconds, self._is_recording = 0.0, True
        self._clients = [sys.modules[n].Client for n in _HTTP_LIBRARIES if n in sys.modules]
        self._state, generators = _inspect_state(agent, model)
        self._rewinds = {id(item): _remember(item) for item in (*generators, *_global_generators())}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._agent, name)

    def start(self, episodes: Sequence[Episode]) -> None:
        """Tell the agent, if it wants to know."""
        if isinstance(self._agent, StartsEpisodes):
            self._record(self._agent.start, episodes, acts=False)

    def act(self, turns: Sequence[Turn]) -> Any:
        """Return the agent's actions."""
        return self._record(self._agent.act, turns, acts=True)

    def end(self, trajectory: Trajectory) -> None:
        """Tell the agent, if it wants to know."""
        self._is_recording = False
        if isinstance(self._agent, EndsEpisodes):
            self._agent.end(trajectory)

    def has_changed(self) -> bool:
        """Return whether the agent behaves otherwise than at first. It must not play afterwards."""
        state, generators = _inspect_state(self._agent, self._model)
        if not self._calls or (state is not None and state == self._state):
            return False
        differences = set()
        for number in range(_REPETITIONS):
            for rewind in self._rewinds.values():
                rewind()
            for item in generators:  # one that was made later must not look like memory
                if id(item) not in self._rewinds:
                    item.random() if isinstance(item, random.Random) else item.random_raw()
            differences.add(self._find_difference(f"again{number}/"))
            if None in differences or len(differences) > 1:
                return False
        return True

    def _record(self, method: Callable[..., Any], items: Sequence[Any], *, acts: bool) -> Any:
        if not self._is_recording:
            return method(items)
        asked: list[object] = []

        def answer(keys: Sequence[object], ask: Callable[[], list[Any]]) -> list[Any]:
            replies = ask()
            asked.extend(keys)
            for key, reply in zip(keys, replies, strict=True):
                self._replies.setdefault(key, []).append(reply)
            return replies

        self._is_recording, began = False, time.thread_time()  # an error ends the record
        with self._intercept(answer, lambda: asked.append(None)):
            result = list(method(items)) if acts else method(items)
        self._calls.append(_Call(items, _read_texts(result) if acts else None, bool(asked)))
        self._seconds += time.thread_time() - began
        self._is_recording = len(self._calls) < _MOST_CALLS and self._seconds < _MOST_SECONDS
        return result

    @contextlib.contextmanager
    def _intercept(self, answer: Callable[..., Any], on_send: Callable[[], None]) -> Iterator[None]:
        """Let ``answer`` have the requests to the model, and those of an own HTTP client.

        ``on_send`` is called before anything leaves the process, by a socket or to a new program.
        """

        def wrap_way_out(method: Any) -> Any:
            def wrapped(*arguments: Any, **options: Any) -> Any:
                on_send()
                return method(*arguments, **options)

            return wrapped

        def wrap_send(send: Any) -> Any:
            def wrapped(client: Any, request: Any, **options: Any) -> Any:
                key = (str(request.url), request.read())
                return answer([key], lambda: [send(client, request, **options)])[0]

            return wrapped

        with contextlib.ExitStack() as stack:
            for owner, name in _WAYS_OUT:
                stack.enter_context(patch.object(owner, name, wrap_way_out(getattr(owner, name))))
            for client in self._clients:
                stack.enter_context(patch.object(client, "send", wrap_send(client.send)))
            if generate := getattr(self._model, "generate", None):

                def wrapped(requests: Sequence[Any]) -> Any:
                    keys = [np.asarray(request.prompt_ids).tobytes() for request in requests]
                    return answer(keys, lambda: generate(requests))

                stack.enter_context(patch.object(self._model, "generate", wrapped))
            yield

    def _find_difference(self, prefix: str) -> object:
        """Repeat the calls under new keys; return the first difference, None if none is known."""
        try:
            agent = copy.deepcopy(self._agent, {id(self._model): self._model})
        except Exception:  # foreign code: it may hold a lock or a file
            agent = self._agent
        left = {key: list(replies) for key, replies in self._replies.items()}
        blocked, thread = [], threading.current_thread()

        def answer(keys: Sequence[object], ask: object) -> list[Any]:
            for key in keys:
                if key not in left:
                    raise _Stop(key)
            return [left[key].pop(0) if left[key][1:] else left[key][0] for key in keys]

        def block() -> NoReturn:
            blocked.append(True)
            raise _Stop(None) if threading.current_thread() is thread else ConnectionError()

        with self._intercept(answer, block):
            try:
                difference = self._repeat(agent, prefix)
            except _Stop as stop:
                difference = stop.args[0]
            except Exception:  # foreign code: it need not expect an episode a second time
                difference = None
        return None if blocked else difference

    def _repeat(self, agent: Any, prefix: str) -> object:
        no_env: Any = _NoEnv()

        def rename(episode: Episode) -> Episode:
            return replace(episode, key=prefix + episode.key, env=episode.env and no_env)

        for number, call in enumerate(self._calls):
            if call.actions is None:
                agent.start(list(map(rename, call.items)))
                continue
            turns = [replace(turn, episode=rename(turn.episode)) for turn in call.items]
            if (actions := _read_texts(agent.act(turns))) != call.actions:
                # Of several replies to one observation, a cache keeps only one.
                seen = [turn.observation for turn in turns]
                pairs = set(zip(seen, call.actions, strict=True))
                is_cached = call.has_asked and pairs.issuperset(zip(seen, actions, strict=True))
                return None if is_cached else (number, actions)
        return None


def watch_changes(agent: Any, model: Any) -> Any:
    """Return a user's agent in a ``ChangeWatch``, and any other as it is."""
    is_own = is_pz_module(_find_code(agent).__module__ or "") or isinstance(agent, PlaysEpisodes)
    return agent if is_own else ChangeWatch(agent, model)


def has_changed(watched: Any) -> bool:
    """Return whether what ``watch_changes`` returned is known to have changed since."""
    return isinstance(watched, ChangeWatch) and watched.has_changed()


def _find_code(agent: Any) -> Any:
    """Return an agent's class or function."""
    code = agent._function if isinstance(agent, _FunctionAgent) else agent
    code = getattr(code, "func", code)  # of a partial
    return code if inspect.isroutine(code) else type(code)


def _read_texts(actions: Sequence[Any]) -> tuple[str, ...]:
    return tuple(str(getattr(action, "text", action)) for action in actions)


def _inspect_state(agent: Any, model: Any) -> tuple[int | None, list[Any]]:
    """Return a hash of all that the agent holds, None if it is too much, and its random generators.

    That includes the variables of the user's classes, functions and modules.
    """
    package = (_find_code(agent).__module__ or "").partition(".")[0]
    seen, pending = {id(model): model, id(vars(sys.modules["builtins"])): None}, [agent]
    digest = 0
    generators: list[Any] = []
    for _ in range(_MOST_OBJECTS):
        if not pending:
            return digest, generators
        item = pending.pop()
        kind = type(item)  # `isinstance` would run the code of proxies
        if issubclass(kind, str | bytes | int | float | np.generic):
            digest = hash((digest, repr(item)))
        elif id(item) not in seen and not _is_foreign(item, package):
            seen[id(item)] = item
            if issubclass(kind, random.Random | np.random.BitGenerator):
                generators += [] if kind is random.SystemRandom else [item]
            elif issubclass(kind, np.ndarray):
                digest = hash((digest, item.tobytes()))
            elif kind.__module__.startswith("torch") and hasattr(item, "_version"):
                digest = hash((digest, id(item), item._version))
            else:
                held = gc.get_referents(item)
                digest = hash((digest, len(held)))
                pending += held
    return None, generators


def _is_foreign(item: Any, package: str) -> bool:
    """Return whether ``item`` is an environment, or code that is not the user's."""
    kind = type(item)
    if issubclass(kind, type(sys)):
        name = item.__name__
    elif issubclass(kind, type | type(_is_foreign)):
        name = str(item.__module__)
    else:
        return issubclass(kind, TextEnv)
    return name.partition(".")[0] != package and not is_users(sys.modules.get(name))


def _global_generators() -> list[Any]:
    torch = sys.modules.get("torch")
    generators = [random, np.random.get_bit_generator()]  # type: ignore[attr-defined]
    return [*generators, torch.default_generator] if torch else generators


def _remember(generator: Any) -> Callable[[], object]:
    """Return a function that puts a random generator back into its present state."""
    if isinstance(generator, np.random.BitGenerator):
        state = generator.state
        return lambda: setattr(generator, "state", state)
    if hasattr(generator, "get_state"):
        state = generator.get_state()
        return lambda: generator.set_state(state)
    state = generator.getstate()
    return lambda: generator.setstate(state)
