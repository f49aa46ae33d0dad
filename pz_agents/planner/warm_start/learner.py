"""Trains the warm start by the clipped policy gradient, with a linear value function.

    r = reward + fade * novelty / sqrt(N)    N: the episodes that have played this shape with a G
    A = GAE with V, a ridge regression on the states of the latest turns
    J = min(ratio A, clip(ratio) A) - fade * anchor * cross_entropy(untrained policy, policy)

An episode gets each shape's bonus once. ``fade`` falls from 1 to 0 within the phase.
A win of random play is too far off the policy for that gradient, so it is imitated instead.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from safetensors.numpy import load, save
from scipy import sparse
from scipy.sparse.linalg import LinearOperator, cg

from pz_agents.acting.warm_start_settings import WarmStartSettings
from pz_agents.algorithms.credit import gae
from pz_agents.planner.warm_start.features import TurnFeatures, hash_feature
from pz_agents.planner.warm_start.kernels import Floats
from pz_agents.planner.warm_start.policy import WarmPolicy, predict_untrained

# Tuned on ALFWorld's seen games and WebShop's `eval` goals.
GAMMA = 0.97
GAE_LAMBDA = 0.7
EPOCHS = 2
CLIP = 0.3
VALUE_PENALTY = 30.0
FADE_SHARE = 0.7
"""The share of the phase over which the bonus and the anchor fade."""

WINDOW_TURNS = 10_000
_MIN_ANCHOR = 0.05
_MAX_ADVANTAGE = 5.0
_MAX_RATIO = 2.0
_VALUE_BUCKETS = 2**16
_CG_ITERATIONS = 12
_CLOCK_BINS = 10


class SampledTurn(NamedTuple):
    """A training turn: the index ``played`` had the policy's ``probability``.

    goal_shape: that command's shape if it shares a phrase with the instruction; else empty.
    """

    features: TurnFeatures
    penalizes: bool
    played: int
    probability: float
    goal_shape: str


class Window(NamedTuple):
    """E episodes of N turns: lengths [E]; rewards, bonuses and sizes [N]; all states' buckets."""

    lengths: NDArray[Any]
    rewards: NDArray[Any]
    bonuses: NDArray[Any]
    sizes: NDArray[Any]
    buckets: NDArray[Any]

    def states(self) -> Any:
        """Return the sparse matrix [N, buckets] of the states."""
        parts = np.ones(len(self.buckets)), self.buckets, np.append(0, self.sizes.cumsum())
        return sparse.csr_array(parts, shape=(len(self.sizes), _VALUE_BUCKETS))

    def advantages(self, values: Floats, bonus_weight: float) -> Floats:
        """Return GAE [N] with ``values`` [N]."""
        rewards = self.rewards + bonus_weight * self.bonuses
        return gae(rewards, values, self.lengths.tolist(), gamma=GAMMA, lam=GAE_LAMBDA)[0]

    def slide(self, new: Window) -> Window:
        """Return the ``new`` episodes, after as many of the latest ones as fit."""
        room = WINDOW_TURNS - len(new.rewards)
        episode = int((self.lengths[::-1].cumsum() > room).sum())
        turn = self.lengths[:episode].sum()
        kept = Window(
            lengths=self.lengths[episode:],
            rewards=self.rewards[turn:],
            bonuses=self.bonuses[turn:],
            sizes=self.sizes[turn:],
            buckets=self.buckets[self.sizes[:turn].sum() :],
        )
        return Window(*map(np.concatenate, zip(kept, new, strict=True)))


class WarmLearner:
    """Updates ``policy``. Its memory and the cost of a step do not grow with the run."""

    def __init__(self, policy: WarmPolicy, settings: WarmStartSettings, max_turns: int) -> None:
        self._policy, self._settings, self._max_turns = policy, settings, max_turns
        self._value_weights = np.zeros(_VALUE_BUCKETS)
        self._shape_counts = np.zeros(_VALUE_BUCKETS, np.int32)
        self._window = Window(*(np.zeros(0, np.int32) for _ in Window._fields))

    def learn(
        self,
        episodes: Sequence[Sequence[SampledTurn]],
        rewards: Sequence[Sequence[float]],
        step: int,
        rng: np.random.Generator,
    ) -> dict[str, float]:
        """Learn from the episodes of ``step``, whose returns are near 1, and return metrics."""
        settings = self._settings
        fade = max(1 - (step - 1) / (FADE_SHARE * settings.steps), 0.0)
        new = self._tabulate(episodes, rewards)
        # Before the fit, so that no value has seen its own episode's outcome.
        advantages = new.advantages(new.states() @ self._value_weights, fade * settings.novelty)
        self._window = self._window.slide(new)
        spread = self._fit_values(fade * settings.novelty)
        advantages = (advantages - advantages.mean()) / (spread + 1e-6)
        advantages = advantages.clip(-_MAX_ADVANTAGE, _MAX_ADVANTAGE)

        turns = [turn for episode in episodes for turn in episode]
        anchor = settings.anchor * max(fade, _MIN_ANCHOR)
        targets = [predict_untrained(turn.features, penalizes=turn.penalizes) for turn in turns]
        for index in rng.permutation(EPOCHS * len(turns)) % len(turns):
            turn = turns[index]
            probs = self._policy.predict(turn.features, penalizes=turn.penalizes)
            weight = clipped_weight(probs[turn.played] / turn.probability, advantages[index])
            gradients = anchor * targets[index] - (anchor + weight) * probs
            gradients[turn.played] += weight
            self._policy.update(turn.features, gradients, settings.learning_rate)
        entropy = -float(np.log([turn.probability for turn in turns]).mean())
        return {"warm_start/entropy": entropy, "warm_start/advantage_std": spread}

    def imitate(self, turns: Sequence[SampledTurn]) -> None:
        """Raise the log-probs of the commands that were played."""
        for turn in EPOCHS * list(turns):
            gradients = -self._policy.predict(turn.features, penalizes=turn.penalizes)
            gradients[turn.played] += 1
            self._policy.update(
                turn.features, _MAX_ADVANTAGE * gradients, self._settings.learning_rate
            )

    def _tabulate(
        self, episodes: Sequence[Sequence[SampledTurn]], rewards: Sequence[Sequence[float]]
    ) -> Window:
        """Return new episodes with their bonuses, and count their shapes."""
        states, bonuses = [], []
        for episode in episodes:
            seen = {""}
            for number, turn in enumerate(episode):
                clock = hash_feature("clock", _CLOCK_BINS * number // self._max_turns)
                states.append(np.append(turn.features.state, clock))
                bonuses.append(0.0 if turn.goal_shape in seen else self._count(turn.goal_shape))
                seen.add(turn.goal_shape)
        return Window(
            lengths=np.array(list(map(len, episodes))),
            rewards=np.concatenate(rewards),
            bonuses=np.array(bonuses),
            sizes=np.array(list(map(len, states))),
            buckets=np.concatenate(states).astype(np.int32) % _VALUE_BUCKETS,
        )

    def _count(self, shape: str) -> float:
        """Count an episode that has played ``shape``, and return its bonus."""
        bucket = hash_feature("count", shape) % _VALUE_BUCKETS
        self._shape_counts[bucket] += 1
        return float(self._shape_counts[bucket] ** -0.5)

    def _fit_values(self, bonus_weight: float) -> float:
        """Fit V to the lambda-returns by conjugate gradients; return the advantages' spread."""
        states = self._window.states()
        values = states @ self._value_weights
        advantages = self._window.advantages(values, bonus_weight)
        transposed = states.T
        gram = LinearOperator(
            (_VALUE_BUCKETS, _VALUE_BUCKETS),
            lambda weights: transposed @ (states @ weights) + VALUE_PENALTY * weights,
            dtype=np.float64,
        )
        self._value_weights, _ = cg(
            gram,
            transposed @ (values + advantages),
            x0=self._value_weights,
            maxiter=_CG_ITERATIONS,
            M=sparse.diags_array(1 / (states.sum(0) + VALUE_PENALTY)),
        )
        return float(advantages.std())

    def save(self, path: Path) -> None:
        """Write the value function, the counts and the window."""
        arrays: dict[str, Any] = {"values": self._value_weights, "counts": self._shape_counts}
        path.write_bytes(save(arrays | self._window._asdict()))

    def load(self, path: Path) -> None:
        """Resume from ``save``."""
        arrays = load(path.read_bytes())
        self._value_weights, self._shape_counts = arrays.pop("values"), arrays.pop("counts")
        self._window = Window(**arrays)


def clipped_weight(ratio: float, advantage: float) -> float:
    """Return the factor on the log-prob's gradient in PPO's objective; the ratio is capped."""
    is_clipped = ratio > 1 + CLIP if advantage > 0 else ratio < 1 - CLIP
    return 0.0 if is_clipped else advantage * min(ratio, _MAX_RATIO)
