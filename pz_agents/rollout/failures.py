"""Why an episode failed, and whether it is scored all the same.

The episode loop sets ``failure`` once, from the error's type. These score 0:

- ``agent``, ``environment``, ``reward``: that part raised an error, or broke its contract.
- ``context``: the policy's own context is full.

These say nothing about the player, and are left out of every score:

- ``no_reply``: a request was refused, or the server was away.
- ``filtered``: a content filter withheld a reply.
- ``second_model``: a judge, or another model than the policy, gave no answer.
"""

from collections.abc import Sequence
from typing import Protocol

from pz_agents.errors import Failure, ModelError, RequestFailedError

_UNSCORED: tuple[Failure, ...] = ("no_reply", "filtered", "second_model")
OF_REQUESTS: tuple[Failure, ...] = ("context", *_UNSCORED)
"""The failures that begin with a request to a model."""


class _Episode(Protocol):
    @property
    def failure(self) -> Failure: ...


def find_request_error(error: BaseException | None) -> ModelError | RequestFailedError | None:
    """Return the error of a request that ``error`` is, or that it was raised ``from``."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, ModelError | RequestFailedError):
            return error
        seen.add(id(error))
        error = error.__cause__
    return None


def is_scored(episode: _Episode) -> bool:
    """Return whether an episode counts in its player's score."""
    return episode.failure not in _UNSCORED


def count_failed_as_worst(gains: Sequence[float], episodes: Sequence[_Episode]) -> list[float]:
    """Return the episodes' ``gains``, where a failed one has the lowest of them, and at most 0."""
    worst = min([0.0, *gains])
    return [worst if item.failure else gain for gain, item in zip(gains, episodes, strict=True)]


def select_scored[Played: _Episode](episodes: Sequence[Played]) -> Sequence[Played]:
    """Return the episodes that count. If none does, return all, so that a mean exists."""
    return list(filter(is_scored, episodes)) or episodes
