"""What an algorithm is made of, and what its parts return. Importing it needs no torch."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from pz_agents.config import Settings

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from pz_agents.algorithms.losses import Loss
    from pz_agents.algorithms.rows import TrainRow
    from pz_agents.rollout.programs import Program


class Credit(NamedTuple):
    """The rows worth training on, and figures about the groups they came from."""

    rows: Sequence[TrainRow]
    stats: Mapping[str, float]


class Estimate(NamedTuple):
    """Rows with advantages, the returns [L] of each row's tokens, and figures about them."""

    rows: Sequence[TrainRow]
    returns: Sequence[NDArray[np.float32]]
    stats: Mapping[str, float]


class CriticRule(NamedTuple):
    """How a critic is used.

    estimate: rows, the values [L] of each row's tokens, the values of what came after
    trajectories that were cut short, and the options to advantages and returns.
    loss: ``loss(values, old_values, returns, mask, totals, options)``, one micro-batch's share.
    """

    estimate: Callable[..., Estimate]
    loss: Callable[..., Loss]


class _Parts(NamedTuple):
    program: Program
    credit: Callable[..., Credit]
    loss: Callable[..., Loss]
    defaults: Settings
    critic: CriticRule | None = None


class Algorithm(_Parts):
    """The four parts of an algorithm, and its critic and its state where it has these.

    ``GRPO._replace(credit=mine)`` is GRPO with another credit rule; any part can be replaced so.

    program: plays episode specs and yields finished trajectories (``pz_agents.rollout.programs``).
    credit: ``credit(trajectories, options)`` turns the episodes of one step into rows with
        advantages. If it requires a third argument, that is a ``CreditContext``.
    loss: ``loss(tokens, options)``, one micro-batch's share of the loss.
    defaults: the options with their default values; users change them under ``options``. Their
        class says what else is to be known: ``selects_by_reward`` is true where a reward that
        reaches a mark decides what is learned from, ``RetryOptions`` are those of an algorithm that
        reflects.
    critic: how its critic is used; the advantages are then the critic's and not the credit's.
    state: a class with the methods ``learn(trajectories)``, ``save(folder)`` and ``load(folder)``,
        for all that is kept between steps. Its constructor may take ``options``.
    """

    # No field of the tuple, since programs may unpack its five, and stored scripts hash them.
    state: Callable[..., Any] | None = None

    def __new__(  # noqa: D102
        cls,
        program: Program,
        credit: Callable[..., Credit],
        loss: Callable[..., Loss],
        defaults: Settings,
        critic: CriticRule | None = None,
        state: Callable[..., Any] | None = None,
    ) -> Self:
        algorithm = super().__new__(cls, program, credit, loss, defaults, critic)
        if state is not None:
            algorithm.state = state
        return algorithm

    def _replace(self, **parts: Any) -> Self:
        """Return the algorithm with other parts."""
        state = parts.pop("state", self.state)
        algorithm = super()._replace(**parts)
        if state is not None:
            algorithm.state = state
        return algorithm

    def __eq__(self, other: object) -> bool:
        return tuple.__eq__(self, other) is True and self.state == getattr(other, "state", None)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = _Parts.__hash__
