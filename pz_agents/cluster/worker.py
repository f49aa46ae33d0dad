"""The base class of worker processes, which play tasks with a model of their own or an engine."""

from collections.abc import Mapping, Sequence
from typing import Any

from pz_agents.models.remote import ModelHost, SharedModel, limit_threads
from pz_agents.models.weights.loading import load_tokenizer
from pz_agents.rollout.store import encode
from pz_agents.runtime import connect
from pz_agents.types import Trajectory


class Worker:
    """Plays shares of batches; a subclass says how, in ``play_tasks``.

    Args:
        model: see ``load_model``.
        threads: torch's, on a CPU.
        engines: addresses of engines that serve the model; none: it is loaded here.
        number: of the worker; decides which engine it asks.
        workers: how many workers share the engines.

    Attributes:
        model: what plays.
    """

    def __init__(
        self,
        model: str,
        threads: int,
        engines: Sequence[str] = (),
        number: int = 0,
        workers: int = 1,
    ) -> None:
        self._host: ModelHost | None = None
        if engines:
            limit_threads(threads)
            chat = load_tokenizer(model).chat
            engine = number % len(engines)
            callers = max(len(range(engine, workers, len(engines))), 1)
            self.model: Any = SharedModel(connect(engines[engine]), chat, callers)
        else:
            self._host = ModelHost(model, number, threads)
            self.model = self._host.model

    def play(
        self,
        batch: int,
        tasks: list[Any],
        version: int,
        weights: bytes | None,
        state: Mapping[str, bytes] | None = None,
    ) -> list[bytes]:
        """Play tasks of a batch and return the encoded episodes.

        Args:
            batch: its number.
            tasks: what ``Fleet.request`` was given, or a part of it.
            version: of the weights to play with.
            weights: their files; None: they are here already, or an engine's business.
            state: the files of what the run has learned beside the weights.

        Raises:
            LostError: the weights that are here are older.
        """
        if state is not None:
            self.load_state(state)
        if self._host is None:
            self.model.wanted = version
            return [encode(episode) for episode in self.play_tasks(batch, tasks)]
        with self._host.awake():
            if weights is not None:
                self._host.load(weights, version)
            self._host.require(version)
            return [encode(episode) for episode in self.play_tasks(batch, tasks)]

    def load_state(self, files: Mapping[str, bytes]) -> None:
        """Take up the state that the next tasks are played with."""
        raise NotImplementedError

    def play_tasks(self, batch: int, tasks: list[Any]) -> Sequence[Trajectory]:
        """Return the episodes of ``tasks``, in order."""
        raise NotImplementedError
