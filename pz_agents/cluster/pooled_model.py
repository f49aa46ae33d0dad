"""A run's engines as one language model, for a process that asks them itself.

Each batch is spread over the engines. A prompt goes to the engine that has just read most of it, so
an episode stays with its prefix cache. Requests to an engine that dies are repeated on its
replacement, with the same seeds. One thread asks at a time.
"""

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.cluster.engine_pool import MOST_BREAKDOWNS, Engines
from pz_agents.cluster.weights import Sender, Weights
from pz_agents.errors import EngineFailureError
from pz_agents.models.remote import RemoteModel
from pz_agents.models.weights.loading import load_tokenizer
from pz_agents.runtime import Call, LostError, Runtime
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Ids, shared_length
from pz_envs.errors import InfraError

_POLL_SECONDS = 0.001

_RETRY_SECONDS = 0.05


def route_prompts(prompts: Sequence[Ids], cached: Sequence[Sequence[Ids]]) -> list[int]:
    """Return each prompt's engine, given the prompts that each engine has ``cached``.

    The longest shared prefixes are matched first, and no engine gets more than an even share.
    """
    shared = [
        (-max((shared_length(prompt, known) for known in read), default=0), index, engine)
        for index, prompt in enumerate(prompts)
        for engine, read in enumerate(cached)
    ]
    room = [math.ceil(len(prompts) / len(cached))] * len(cached)
    routes = [-1] * len(prompts)
    for _, index, engine in sorted(shared):
        if routes[index] < 0 and room[engine]:
            routes[index] = engine
            room[engine] -= 1
    return routes


class PooledModel(RemoteModel):
    """Starts the engines that ``settings`` name, and waits until they are ready.

    ``context`` is as for ``engine_model``. With ``engines`` that run already, it starts none.
    ``close`` ends the engines, and not the runtime.
    """

    shares_batches = False

    def __init__(
        self,
        settings: TrainSettings,
        runtime: Runtime,
        context: int = 0,
        engines: Engines | None = None,
    ) -> None:
        self._runtime, self._seconds = runtime, settings.worker_seconds
        self.chat_tokenizer = load_tokenizer(settings.model).chat
        self.engines = engines or Engines(settings, runtime, context, self._seconds)
        self.takes_broadcasts = self.engines.take_broadcasts
        self._cached: list[list[Ids]] = [[] for _ in range(settings.engines)]
        self._weights_lock = threading.RLock()
        try:
            super().__init__(self.chat_tokenizer)
        except BaseException:
            self.close()
            raise

    def publish(
        self, save: Callable[[Path], None], version: int, step: int, sender: Sender | None = None
    ) -> None:
        """Let new weights answer from now on; see ``Fleet.publish``."""

        def save_whole(folder: Path) -> None:
            with self._weights_lock:  # a replacement may ask for files during an update
                save(folder)

        self.engines.publish(Weights(save_whole, version, step), sender)
        self.version = self.wanted = version

    @contextlib.contextmanager
    def updating(self) -> Iterator[None]:
        """Let the learner change its weights. Engines on its GPUs sleep until ``publish``."""
        if self.engines.take_turns:
            self.engines.pause()
        with self._weights_lock:
            yield

    def load_weights(self, source: Path) -> int:
        """Refuse: engines get their weights by ``publish``."""
        raise InfraError(f"a run's engines cannot load {source}; they get the learner's weights")

    def close(self) -> None:
        """End the engines."""
        self.engines.leave_group()
        for handle in self.engines.handles:
            self._runtime.kill(handle)

    def _ask(self, method: str, *arguments: Any) -> Any:
        if method not in ("generate", "score"):
            return self._call(method, dict.fromkeys(range(len(self._cached)), arguments))[0]
        requests, wanted = arguments
        # The first field of either kind of request is its prompt.
        prompts = {fields[0]: np.frombuffer(fields[0], np.int32) for fields in requests}
        routes = dict(zip(prompts, route_prompts([*prompts.values()], self._cached), strict=True))
        shares = {}
        for engine in set(routes.values()):
            self._cached[engine] = [ids for key, ids in prompts.items() if routes[key] == engine]
            shares[engine] = [fields for fields in requests if routes[fields[0]] == engine], wanted
        answers = {engine: iter(answer) for engine, answer in self._call(method, shares).items()}
        return [next(answers[routes[fields[0]]]) for fields in requests]

    def _call(self, method: str, arguments: Mapping[int, Sequence[Any]]) -> dict[int, Any]:
        """Call some engines side by side, each with its own arguments, and return their answers.

        Raises:
            EngineFailureError: the call is lost again and again.
        """

        def begin(engine: int) -> Call:
            handle = self.engines.handles[engine]
            return self._runtime.call(handle, method, *arguments[engine], timeout=self._seconds)

        calls, answers = {engine: begin(engine) for engine in arguments}, {}
        most_replaced = self.engines.replaced + MOST_BREAKDOWNS * len(self._cached)
        deadline = time.monotonic() + MOST_BREAKDOWNS * self._seconds
        while calls:
            time.sleep(_POLL_SECONDS)
            self.engines.poll()
            for engine in [engine for engine, call in calls.items() if call.done()]:
                try:
                    answers[engine] = calls.pop(engine).result()
                except LostError as error:  # it has died, or its weights are still on their way
                    if self.engines.replaced > most_replaced or time.monotonic() > deadline:
                        raise EngineFailureError(
                            f"engines keep losing a request: {error}"
                        ) from error
                    time.sleep(_RETRY_SECONDS)
                    calls[engine] = begin(engine)
        return answers
