"""Tests in training episodes whether a penalty on repeated commands harms a game.

The penalty keeps a greedy player out of loops. But where waiting pays, it hides every reward. So
some episodes take the other choice. The penalty is dropped while the episodes without it earn
clearly more, or are the only ones that earn anything. With a language model it is also dropped if
few earn anything, and they end before the turn limit: then it has no loop to break, and may
overrule a right prior.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

import numpy as np

from pz_agents.training.trend import lead_z

_WINDOW = 512
_MIN_SHARE, _MAX_SHARE = 0.05, 0.5
"""The other choice gets the larger share while the evidence is open."""

_PROMISING_Z = 2.0
_SWITCH_Z = 3.0
"""High, since the test is repeated after every step."""

_RARE_GAINS = 0.1
_MIN_FREE_ENDS = 8


@dataclass(slots=True)
class LoopTrial:
    """Whether repeats are penalized, and the evidence. Its fields are plain values.

    other_share: the chance that a training episode takes the other choice.
    episodes: of the latest ones, whether each had the penalty, and its return.
    free_ends: how many episodes without the penalty the game has ended since one was cut.
    """

    penalizes: bool = True
    other_share: float = _MIN_SHARE
    episodes: list[tuple[bool, float]] = field(default_factory=list)
    free_ends: int = 0

    def draw(self, rng: np.random.Generator) -> bool:
        """Return whether a training episode has the penalty."""
        return self.penalizes != (rng.random() < self.other_share)

    def count_free_end(self, *, terminated: bool) -> None:
        """Note how an episode without the penalty has ended."""
        self.free_ends = self.free_ends + 1 if terminated else 0

    def observe(self, episodes: Iterable[tuple[bool, float]]) -> None:
        """Add a step's episodes, and decide anew."""
        self.episodes = [*self.episodes, *episodes][-_WINDOW:]
        penalized = np.array([value for has_penalty, value in self.episodes if has_penalty])
        free = np.array([value for has_penalty, value in self.episodes if not has_penalty])
        z = lead_z(free, penalized) if len(free) and len(penalized) else 0.0
        earns_nothing = not (penalized > 0).any()
        is_harmful = z > (_SWITCH_Z if self.penalizes else _PROMISING_Z)
        is_harmful |= earns_nothing and bool((free > 0).any())
        earns_little = np.count_nonzero(penalized > 0) < _RARE_GAINS * len(penalized)
        is_needless = earns_little and z > -_PROMISING_Z and self.free_ends >= _MIN_FREE_ENDS
        self.penalizes = not (is_harmful or is_needless)
        is_open = (-_PROMISING_Z if earns_nothing else _PROMISING_Z) < z <= _SWITCH_Z
        self.other_share = _MAX_SHARE if is_open else _MIN_SHARE
