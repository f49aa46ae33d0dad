"""What runs in each process of a ``pool``: several environments, each on a thread of its own.

It is apart from ``pool`` so that these processes do not import what only their parent needs.
"""

import contextlib
import logging
import os
import pickle
import socket
import sys
import threading
import time
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, cast

import gymnasium
import numpy as np

from pz_envs.catalog import make_wrapped
from pz_envs.errors import InfraError
from pz_envs.process_child import answer, describe_error, encode, outcome, receive
from pz_envs.textenv import Info, TextEnv

_CLOSE_ENVS_S = 8.0


def to_wire(info: Info) -> Info:
    """Return ``info`` with the arrays under ``extra`` as what a frame can carry."""
    arrays = {
        key: {"$array": [value.dtype.str, list(value.shape), value.tobytes()]}
        for key, value in info["extra"].items()
        if isinstance(value, np.ndarray)
    }
    return {**info, "extra": {**info["extra"], **arrays}} if arrays else info


def from_wire(info: Info) -> Info:
    """Undo ``to_wire`` and what JSON does to the tuple of admissible commands."""
    commands = info["admissible_commands"]
    info["admissible_commands"] = None if commands is None else tuple(commands)
    for key, value in info["extra"].items():
        if isinstance(value, dict) and value.keys() == {"$array"}:
            dtype, shape, data = value["$array"]
            info["extra"][key] = np.frombuffer(data, dtype).reshape(shape).copy()
    return info


def serve_environments(
    connection: socket.socket, env: str, kwargs: dict[str, Any], count: int, is_first: bool
) -> None:
    """Make ``count`` environments with ``make_wrapped`` and tell the pool how many tasks they have.

    They are served until the pool sends no more, and closed then. Only the pool's first process
    warns of a stand-in, so that the warning appears once.
    """
    logging.getLogger("pz_envs._editions").disabled = not is_first
    envs: list[gymnasium.Env[str, str]] = []

    def make_all() -> int | None:
        envs.extend(make_wrapped(env, **kwargs) for _ in range(count))
        tasks = cast(TextEnv, envs[0].unwrapped).task_range
        return None if tasks is None else len(tasks)

    connection.sendall(answer(make_all))
    lock = threading.Lock()

    def send(frame: bytes) -> None:
        with lock, contextlib.suppress(OSError):  # a pool that is gone wants no answer
            connection.sendall(frame)

    players = [_Player(number, env, send) for number, env in enumerate(envs)]
    with contextlib.suppress(OSError):
        while True:
            for number, *request in receive(connection):
                players[number].inbox.put(request)
    connection.setblocking(False)  # nobody reads any more
    for player in players:
        player.inbox.put(None)
    end = time.monotonic() + _CLOSE_ENVS_S
    for player in players:
        player.thread.join(max(0.0, end - time.monotonic()))
    if any(player.thread.is_alive() for player in players):
        sys.stderr.flush()
        os._exit(1)  # an environment that hangs must not keep the process


class _Player:
    """One environment in its process, and the thread that it steps on."""

    def __init__(
        self, number: int, env: gymnasium.Env[str, str], send: Callable[[bytes], None]
    ) -> None:
        self.inbox: SimpleQueue[list[Any] | None] = SimpleQueue()
        self._number = number
        self._env = env
        self._send = send
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        while (request := self.inbox.get()) is not None:
            if isinstance(request[0], bytes):
                self._send(encode([self._number, outcome(self._access, request[0])]))
                continue
            try:
                frame = encode([self._number, *self._play(*request)])
            except (TypeError, ValueError) as error:  # an info that is not plain data
                frame = encode([self._number, None, [False, describe_error(error)]])
            self._send(frame)
        self._env.close()

    def _access(self, request: bytes) -> bytes:
        """Call a method, or get or set an attribute; request and result are pickles."""
        name, arguments, named = pickle.loads(request)
        target = self._env.get_wrapper_attr(name)
        return pickle.dumps(target(*arguments, **named) if callable(target) else target)

    def _play(self, action: str | None, seed: int | None, options: Any) -> tuple[Any, Any]:
        """Return how the step went (None without one), and the fresh episode (None without one).

        An ``action`` of None only resets, with ``options``. ``seed`` is of the episode that begins
        after this request, if one does; None leaves an episode that ended as it is.
        """
        if action is None:
            return None, self._reset(seed, options)
        try:
            observation, reward, terminated, truncated, info = self._env.step(action)
        except Exception as error:  # a process boundary: the pool reports the episode as failed
            step: list[Any] = ["failed", describe_error(error)[1]]
            over = True
        else:
            over = terminated or truncated
            step = ["step", observation, reward, terminated, truncated, to_wire(info)]
        return step, self._reset(seed, None) if over and seed is not None else None

    def _reset(self, seed: int | None, options: Any) -> list[Any]:
        """Return the outcome of a reset, for ``result_of``."""
        for last in (False, True):
            try:
                observation, info = self._env.reset(seed=seed, options=options)
            except Exception as error:
                if last or not isinstance(error, InfraError):  # a dead engine starts anew once
                    return [False, describe_error(error)]
            else:
                return [True, [observation, to_wire(info)]]
        raise AssertionError
