"""Notices an agent that changes while it is scored, and so learns from the test tasks.

The calls of the first episodes are recorded. If the agent's state differs after the evaluation,
they are repeated: it has changed if it now acts otherwise, or asks its model something else. A
cache changes the state and not the behaviour. A repetition gets its replies from the record and
can send nothing, so it is free, and an API's varying replies do not matter. Each is a dry run
(``sdk/dry_run.py``), so it changes neither the agent nor its files.

Only a difference that every repetition shows counts. Where the calls cannot be repeated, all that
is said is that the state has changed. Programs are not judged.
"""

import contextlib
import random
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, NoReturn
from unittest.mock import patch

import numpy as np

from pz_agents._user_code import is_pz_module
from pz_agents.protocols import EndsEpisodes, PlaysEpisodes, StartsEpisodes
from pz_agents.rollout.overlap import allows_concurrent_calls, declares_interleaving
from pz_agents.sdk import calling
from pz_agents.sdk.agent_state import (
    State,
    find_code,
    inspect_state,
    list_global_generators,
    remember_generator,
)
from pz_agents.sdk.dry_run import Finish, dry_run, give_up, is_event_loops
from pz_agents.sdk.frozen import FrozenAgent
from pz_agents.sdk.sharing import SHARED, SharingWatch
from pz_agents.types import Episode, Trajectory, Turn

CHANGED = (
    "the agent changed while it was scored: it learned from the test tasks, so its score depends "
    "on their order. Give it the methods learn, save and load, and train it: pz-agents train "
    "--algorithm learn --agent AGENT --env ID"
)
STATE_CHANGED = (
    "the agent's state differs after its evaluation. pz could not check whether that affects its "
    "actions; a log or a cache does no harm"
)

_MOST_CALLS, _MOST_SECONDS = 32, 2.0
"""The record ends with the first episode, after so many calls, or after so much CPU time."""
_REPETITIONS = 12
_CHECK_SECONDS = 30.0
"""The time limit of all repetitions together."""
_SAME = "same"
_HTTP_LIBRARIES = ("httpx", "httpx2")
"""The clients of OpenAI and Anthropic send through these."""
_WAYS_OUT = (
    *((socket.socket, name) for name in ("connect", "connect_ex", "send", "sendall")),
    *((ssl.SSLSocket, name) for name in ("send", "sendall", "write")),
    (subprocess.Popen, "_execute_child"),
)


class _NoEnv:
    """Stands for an environment that has gone on to other episodes."""

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):  # an agent that has kept its turns is copied with them
            raise AttributeError(name)
        give_up()


class _Call(NamedTuple):
    """A call of ``start`` with episodes, or of ``act`` with turns, their actions and requests."""

    items: Sequence[Any]
    actions: Sequence[object] | None = None
    has_asked: bool = False


class ChangeWatch:
    """Plays as ``agent`` does, whose language model is ``model``, and records its first calls.

    Of an agent whose calls may overlap, only the episodes of its first call are recorded.
    """

    _interleaves, _wraps = True, "watched"

    def __init__(self, agent: Any, model: Any) -> None:
        self.watched, self._model = agent, model
        self._may_overlap = allows_concurrent_calls(agent)
        self._first_keys: dict[str, set[str]] = {}
        self._calls: list[_Call] = []
        self._replies: dict[object, list[Any]] = {}
        self._seconds, self._is_recording = 0.0, True
        self._libraries = [sys.modules[name] for name in _HTTP_LIBRARIES if name in sys.modules]
        self._state = inspect_state(agent, model)
        generators = (*self._state.generators, *list_global_generators())
        self._rewinds = {id(item): remember_generator(item) for item in generators}

    def __getattr__(self, name: str) -> Any:
        return getattr(self.watched, name)

    def start(self, episodes: Sequence[Episode]) -> None:
        """Tell the agent, if it wants to know."""
        if not isinstance(self.watched, StartsEpisodes):
            return
        if self._is_followed("start", episodes):
            self._record(self.watched.start, episodes, acts=False)
        else:
            self.watched.start(episodes)

    def act(self, turns: Sequence[Turn]) -> Any:
        """Return the agent's actions."""
        if self._is_followed("act", [turn.episode for turn in turns]):
            return self._record(self.watched.act, turns, acts=True)
        return self.watched.act(turns)

    def end(self, trajectory: Trajectory) -> None:
        """Tell the agent, if it wants to know."""
        self._is_recording = False
        if isinstance(self.watched, EndsEpisodes):
            self.watched.end(trajectory)

    def describe_change(self) -> str:
        """Return ``CHANGED``, ``STATE_CHANGED``, or nothing if the agent behaves as at first."""
        state = inspect_state(self.watched, self._model)
        undecided = STATE_CHANGED if state.digest != self._state.digest else ""
        if state.outlets or not (undecided or state.large):
            return undecided
        differences, deadline = set(), time.monotonic() + _CHECK_SECONDS
        for number in range(_REPETITIONS):
            repeat = partial(self._find_difference, number, state)
            differences.add(dry_run(repeat, deadline - time.monotonic()))
            if None in differences:
                return undecided
            if _SAME in differences or len(differences) > 1:
                return ""
        return CHANGED

    def _is_followed(self, method: str, episodes: Sequence[Episode]) -> bool:
        keys = {episode.key for episode in episodes}
        return not self._may_overlap or keys <= self._first_keys.setdefault(method, keys)

    def _record(self, method: Callable[..., Any], items: Sequence[Any], *, acts: bool) -> Any:
        if not self._is_recording:
            return method(items)
        asked: list[object] = []

        def note(keys: Sequence[object]) -> None:
            asked.extend(keys)
            for key in keys:
                self._replies.setdefault(key, [])

        self._is_recording, began = False, time.thread_time()  # an error ends the record
        with self._intercept(note, lambda way: asked.append(None)):
            result = list(method(items)) if acts else method(items)
        self._calls.append(_Call(items, _read_texts(result) if acts else None, bool(asked)))
        self._seconds += time.thread_time() - began
        self._is_recording = len(self._calls) < _MOST_CALLS and self._seconds < _MOST_SECONDS
        return result

    def _keep(self, keys: Sequence[object], replies: list[Any]) -> list[Any]:
        """Record the replies to some requests, and return them."""
        for key, reply in zip(keys, replies, strict=True):
            if getattr(reply, "is_closed", True):  # a stream can be read only once
                self._replies[key].append(reply)
        return replies

    @contextlib.contextmanager
    def _intercept(
        self,
        look_up: Callable[[Sequence[object]], list[Any] | None],
        on_send: Callable[[Any], None],
    ) -> Iterator[None]:
        """Let ``look_up`` answer the requests to the model, and those of an own HTTP client.

        Those that it does not answer are sent and recorded. ``on_send`` gets the socket or the new
        program before anything leaves the process by it.
        """

        def wrap_way_out(method: Any) -> Any:
            def wrapped(way: Any, *arguments: Any, **options: Any) -> Any:
                on_send(way)
                return method(way, *arguments, **options)

            return wrapped

        def wrap_send(send: Any) -> Any:
            def wrapped(client: Any, request: Any, **options: Any) -> Any:
                keys = [(str(request.url), request.read())]
                return (look_up(keys) or self._keep(keys, [send(client, request, **options)]))[0]

            return wrapped

        def wrap_async_send(send: Any) -> Any:
            async def wrapped(client: Any, request: Any, **options: Any) -> Any:
                keys = [(str(request.url), await request.aread())]
                if replies := look_up(keys):
                    return replies[0]
                return self._keep(keys, [await send(client, request, **options)])[0]

            return wrapped

        with contextlib.ExitStack() as stack:
            for owner, name in _WAYS_OUT:
                stack.enter_context(patch.object(owner, name, wrap_way_out(getattr(owner, name))))
            for http in self._libraries:
                for client, wrap in ((http.Client, wrap_send), (http.AsyncClient, wrap_async_send)):
                    stack.enter_context(patch.object(client, "send", wrap(client.send)))
            # An agent's own `model` may be any object, with any `generate`.
            is_ours = any(is_pz_module(kind.__module__) for kind in type(self._model).__mro__)
            if is_ours and (generate := getattr(self._model, "generate", None)):

                def wrapped(requests: Sequence[Any]) -> Any:
                    keys = [np.asarray(request.prompt_ids).tobytes() for request in requests]
                    return look_up(keys) or self._keep(keys, generate(requests))

                stack.enter_context(patch.object(self._model, "generate", wrapped))
            yield

    def _find_difference(self, number: int, state: State, finish: Finish) -> object:
        """Repeat the calls in a dry run; return the first new request or action, or ``_SAME``."""
        for rewind in self._rewinds.values():
            rewind()
        # A generator that was made later must not look like memory, so its draws vary.
        for item in state.generators:
            if id(item) not in self._rewinds:
                item.seed(number) if isinstance(item, random.Random) else item.random_raw(number)
        left = self._replies

        def answer(keys: Sequence[object]) -> list[Any]:
            for key in keys:
                if not left.get(key):  # one that failed at first is no new request
                    finish(None if key in left else key)
            return [left[key].pop(0) if left[key][1:] else left[key][0] for key in keys]

        def refuse(way: Any) -> None:
            if not is_event_loops(way):
                give_up()

        # A loaded agent that is called with an old info cannot find its episode.
        with self._intercept(answer, refuse), patch.object(calling, "get_episodes", give_up):
            return self._repeat(self.watched, f"again{number}/")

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
                return _SAME if is_cached else (number, actions)
        return _SAME


def watch_changes(agent: Any, model: Any) -> Any:
    """Return a user's agent in a ``ChangeWatch``, and any other as it is."""
    if isinstance(agent, FrozenAgent):
        SharingWatch(agent)
    if is_pz_module(find_code(agent).__module__ or "") or isinstance(agent, PlaysEpisodes):
        return agent
    if declares_interleaving(agent):  # it runs no code of the user's
        return agent
    try:
        return ChangeWatch(agent, model)
    except Exception:  # foreign objects: an agent that cannot be inspected still plays
        return agent


def describe_change(watched: Any) -> str:
    """Return a warning if the result of ``watch_changes`` has changed since; else nothing."""
    try:
        if isinstance(watched, FrozenAgent):
            return SHARED if watched.watch and watched.watch.finds_sharing() else ""
        return watched.describe_change() if isinstance(watched, ChangeWatch) else ""
    except Exception:  # foreign objects: the evaluation counts all the same
        return ""


def _read_texts(actions: Sequence[Any]) -> tuple[str, ...]:
    return tuple(str(getattr(action, "text", action)) for action in actions)
