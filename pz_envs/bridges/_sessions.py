"""The sessions of ``pz-envs serve``: each plays its episodes in an environment of its own."""

import asyncio
import contextlib
import itertools
import secrets
import time
from collections.abc import Callable
from typing import Any

from pz_envs.textenv import TextEnv
from pz_envs.web import RequestError, run_in_thread

Answer = dict[str, Any]

_QUICK_S = 0.005
_PATIENCE_S = 1.0


class MessageError(RequestError):
    """A request that cannot be answered, with OpenEnv's code for the reason."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class Environments:
    """The environments of all sessions, and where they are called.

    Calls are made one after another in the server's own thread, as long as they are quick. Once
    they take ``_QUICK_S`` and more on average, each has a thread of its own, so that those which
    wait for an engine wait together. Python's own work is slower there, and a busy machine makes
    it look long: hence the margin.
    """

    def __init__(self, make: Callable[[], TextEnv]) -> None:
        self._make = make
        self._excess_s = 0.0
        # Successive seeds play every task of a finite set once before any repeats.
        self._seeds = itertools.count(secrets.randbits(30))
        # Whatever is wrong with the environment is said before anybody connects.
        first = make()
        self.call(first.reset, seed=next(self._seeds))
        self._idle = [first]

    @property
    def are_quick(self) -> bool:
        """Whether the server's own thread may call them."""
        return self._excess_s < _PATIENCE_S

    def call[T](self, function: Callable[..., T], *arguments: Any, **named: Any) -> T:
        """Return what ``function`` returns, and note how long that takes."""
        began = time.perf_counter()
        try:
            return function(*arguments, **named)
        finally:
            taken = time.perf_counter() - began
            self._excess_s = max(0.0, self._excess_s + taken - _QUICK_S)

    def take(self) -> TextEnv:
        """Return an environment that no session has."""
        return self._idle.pop() if self._idle else self.call(self._make)

    def put_back(self, env: TextEnv) -> None:
        """Keep an environment for the next session: some take seconds to start."""
        self._idle.append(env)

    def next_seed(self) -> int:
        """Return the seed of an episode for which none was given."""
        return next(self._seeds)

    def close(self) -> None:
        """Close those that no session has."""
        while self._idle:
            self._idle.pop().close()


class Session:
    """The episodes of one client, one after another."""

    def __init__(self, envs: Environments) -> None:
        self._envs = envs
        self._env: TextEnv | None = None
        self._state: Answer = {"episode_id": None, "step_count": 0}
        self._turn = asyncio.Lock()

    async def answer(self, kind: Any, data: Any) -> Answer:
        """Return the answer to a ``reset``, a ``step`` or a request for the ``state``.

        Raises:
            MessageError: the request has another form.
            PzError: the environment refused it.
        """
        if not isinstance(data, dict):
            raise MessageError("VALIDATION_ERROR", f"the data must be an object, not {data!r:.80}")
        if kind not in ("reset", "step", "state"):
            raise MessageError(
                "UNKNOWN_TYPE", f"no `{kind!s:.80}`; there are reset, step and state"
            )
        async with self._turn:
            if kind == "state":
                return dict(self._state)
            work = self._step if kind == "step" else self._reset
            return work(data) if self._envs.are_quick else await run_in_thread(work, data)

    async def end(self) -> None:
        """Give the environment back, once the call that is under way has ended."""
        async with self._turn:
            self.release()

    def release(self) -> None:
        """Give the environment back at once."""
        if self._env is not None:
            self._envs.put_back(self._env)
            self._env = None

    def _reset(self, data: Answer) -> Answer:
        options = dict(data)
        seed, episode_id = options.pop("seed", None), options.pop("episode_id", None)
        seed = self._envs.next_seed() if seed is None else _read_seed(seed)
        is_first = self._env is None
        if self._env is None:
            self._env = self._envs.take()
        try:
            text, info = self._envs.call(self._env.reset, seed=seed, options=options)
        except Exception:
            if is_first:  # it may still hold another session's episode
                self.release()
            raise
        self._state = {"episode_id": episode_id, "step_count": 0}
        return {"observation": {"text": text, "info": info}, "reward": None, "done": False}

    def _step(self, data: Answer) -> Answer:
        action = data.get("text")
        if not isinstance(action, str):
            problem = f'a step needs {{"text": "what to do"}}; got {data!r:.200}'
            raise MessageError("VALIDATION_ERROR", problem)
        if self._env is None:
            raise MessageError("EXECUTION_ERROR", "no episode has begun; reset first")
        text, reward, terminated, truncated, info = self._envs.call(self._env.step, action)
        self._state["step_count"] = info["steps"]
        done = terminated or truncated
        return {"observation": {"text": text, "info": info}, "reward": reward, "done": done}


def _read_seed(value: Any) -> int:
    """Return a request's seed; ``3.0`` and ``"3"`` are 3."""
    with contextlib.suppress(TypeError, ValueError, OverflowError):
        seed = int(value)
        if seed >= 0 and (isinstance(value, str) or seed == value):
            return seed
    raise MessageError("VALIDATION_ERROR", f"seed={value!r:.40}: it must be a whole number from 0")
