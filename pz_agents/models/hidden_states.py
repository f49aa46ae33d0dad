"""Hidden states of scored candidates: an optional part of the model protocol."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

import numpy as np
from numpy.typing import NDArray

from pz_agents.models._scoring import ScoreRequest
from pz_agents.types import LogProbs


class HiddenStates(NamedTuple):
    """The residual stream of the pass that scores K candidates behind one prefix.

    log_probs: K of [N_k], as ``score`` returns them.
    prefix: [H] after the last layer, at the prefix's last token.
    tokens: [sum of N_k - 1, 3, H] at each candidate's tokens but the last, which is never read:
        before the first layer, after the middle one, and after the last.
    """

    log_probs: list[LogProbs]
    prefix: NDArray[np.float32]
    tokens: NDArray[np.float32]


@runtime_checkable
class HiddenStateModel(Protocol):
    """A language model whose weights are in this process."""

    def read_hidden_states(self, requests: Sequence[ScoreRequest]) -> Iterator[HiddenStates]:
        """Yield the states of each prefix and its candidates, none of which is empty."""


def middle_layer(layers: int) -> int:
    """Return the index of the layer whose output counts as the middle one's."""
    return (layers - 1) // 2


def first_tokens(log_probs: Sequence[LogProbs]) -> NDArray[np.intp]:
    """Return the index [K] of each candidate's first token, among the tokens of all."""
    return np.cumsum([0, *map(len, log_probs[:-1])])
