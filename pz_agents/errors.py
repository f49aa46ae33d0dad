"""Errors of this package, beside those of ``pz_envs.errors``."""

from collections.abc import Mapping
from typing import Any, Literal

from pz_envs.errors import ConfigError, InfraError, LostError, PzError

Failure = Literal[
    "", "agent", "environment", "reward", "context", "no_reply", "filtered", "second_model"
]
"""Why an episode failed; empty if it did not. ``rollout/failures.py`` says what each one means."""


class AgentError(PzError):
    """An agent could not be loaded or broke its contract."""

    _turn_notes: dict[str, object] | None = None  # what a program had asked before it failed


class AlgorithmError(PzError):
    """An algorithm broke its contract, or failed ``check_algorithm``."""


class ModelError(PzError):
    """A language model could not be loaded, or failed to answer.

    Attributes:
        failure: that of an episode which this error ends.
        record: what is known of the request that failed, if it was sent to a server.
    """

    failure: Failure = "no_reply"
    record: Mapping[str, Any] | None = None


class ContextError(ModelError):
    """A prompt and its reply do not fit into the model's context."""

    failure: Failure = "context"


class FilteredError(ModelError):
    """A service's content filter withheld a reply."""

    failure: Failure = "filtered"


class RefusedError(ModelError):
    """A model's server refused a request, with this HTTP ``status`` and JSON ``body``."""

    def __init__(self, message: str, status: int = 400, body: object = None) -> None:
        super().__init__(message)
        self.status, self.body = status, body


class RequestFailedError(AgentError):
    """A program got no reply to a request; ``failure`` is that of its episode."""

    def __init__(self, message: str, failure: Failure = "no_reply") -> None:
        super().__init__(message)
        self.failure = failure


class FailureBudgetError(InfraError):
    """So many episodes failed that the run is broken."""


class NoAccessError(ModelError, InfraError):
    """A server answers no request: the key, the model or the money for it is missing."""


class LimitReachedError(NoAccessError):
    """A run has spent what it may, so it sends no more requests."""


class UnrecordedError(NoAccessError):
    """A request's bill cannot be written, as on a full disk, so the request is not sent."""


class EngineMissing(ModelError):
    """An inference engine that was demanded is not installed; the command line exits 3."""


class EngineStartError(ModelError):
    """An inference engine is installed and does not start."""


class EngineFailureError(InfraError):
    """An engine keeps dying or failing, although it was replaced each time."""


class EngineMemoryError(EngineFailureError):
    """An engine cannot wake up, because others hold the memory that it gave up for them."""


class WrongModelError(ModelError, ConfigError):
    """A model's name stands for none, or for one that cannot be used here."""

    failure: Failure = "agent"


class WrongAgentError(AgentError, ConfigError):
    """An agent's name, or its arguments, stand for none."""


class PassTooLargeError(LostError):
    """A learner rank ran out of memory in a pass, in which the other ranks still wait for it."""


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether an allocator refused, here or in the process whose error this repeats."""
    text = f"{type(error).__name__}: {error}"
    return any(words in text for words in ("MemoryError", "out of memory", "can't allocate memory"))
