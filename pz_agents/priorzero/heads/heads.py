"""The value head, the advantage head and the trust of `root.mode=improve`.

After each collection they are fitted anew to the latest turns. With the features h of a state and
phi of a command, and the behaviour policy mu:

    V     = ridge regression on [h, E_mu phi], cross-validated by episodes
    A     = GAE with V: the observed advantage
    w     = ridge regression of A on phi - E_mu phi
    trust = the slope of A on the forecasts that were made before each turn

Some training episodes ignore the prior. It loses weight if their returns are clearly higher.
"""

from collections.abc import Sequence
from pathlib import Path
from statistics import NormalDist
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.priorzero.heads.features import Features
from pz_agents.priorzero.heads.regression import (
    FOLDS,
    CrossValidatedRidge,
    confidence,
    feature_scales,
    fit_ridge,
    gae,
    trusted_slope,
)
from pz_agents.search.tree import Floats
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.trend import lead_z
from pz_agents.unizero.root import RootInput, SearchOutput, Selection, Trust
from pz_agents.unizero.settings import LatentSettings

# Tuned on ALFWorld, WebShop and Countdown.
VALUE_PENALTY = 5.0
ADVANTAGE_PENALTY = 3.0
VALUE_ITERATIONS = 4
CERTAIN = 0.99
"""A command that was drawn with this probability says nothing about the others."""
MAX_UNGUIDED_SHARE = 0.5

HEAD_FILE, WINDOW_FILE = "head.pt", "head_window.pt"


class RootTurn(NamedTuple):
    """A training turn with all that its root had."""

    root: RootInput
    features: Features
    search: SearchOutput
    selection: Selection


class Window(NamedTuple):
    """The N latest turns.

    episode, reward, is_guided: [N] the episode's number, the gain, and whether the prior counted.
    probability: [N] of the played command under mu.
    state: [N, S] h. expected: [N, D] E_mu phi. deviation: [N, D] the played phi less that.
    head_forecast, tree_forecast: [N] the played command's predicted advantage over mu.
    """

    episode: NDArray[Any]
    reward: NDArray[Any]
    is_guided: NDArray[Any]
    probability: NDArray[Any]
    state: NDArray[Any]
    expected: NDArray[Any]
    deviation: NDArray[Any]
    head_forecast: NDArray[Any]
    tree_forecast: NDArray[Any]


class Heads:
    """Predicts advantages, and knows how far the root may follow each of its parts.

    Attributes:
        unguided_share: the chance that a training episode ignores the prior.
    """

    def __init__(self, settings: LatentSettings) -> None:
        self._settings, self._gamma = settings.improve, settings.learner.discount
        self._weights = np.zeros(0, np.float32)
        self._window: Window | None = None
        self.trust = Trust()
        self.unguided_share = settings.improve.unguided_share

    def predict(self, features: Features) -> Floats:
        """Return the advantages [A] of a state's commands, up to a constant."""
        if not len(self._weights):
            return np.zeros(len(features.commands))
        return (features.commands @ self._weights).astype(np.float64)

    def fit(
        self, episodes: Sequence[Sequence[RootTurn]], rewards: Sequence[Sequence[float]]
    ) -> list[Floats]:
        """Learn from new episodes; return their observed advantages in standard deviations."""
        window = self._window = self._slide_window(episodes, rewards)
        returns = gae(window.reward, np.zeros(len(window.reward)), window.episode, self._gamma, 1.0)
        advantages = self._observe_advantages(window, returns)
        if self._settings.head:
            self._fit_advantage_head(window, advantages)
        head = trusted_slope(window.head_forecast, advantages, window.episode)
        unexplained = advantages - head * window.head_forecast
        tree = trusted_slope(window.tree_forecast, unexplained, window.episode)
        # The floor keeps rounding errors small where all returns are equal.
        spread = float(advantages.std() + 1e-3 * np.abs(returns).mean() + 1e-9)
        prior = self._weigh_prior(window, returns)
        self.trust = Trust(prior, head, tree if self._settings.tree else 0.0, spread)
        ends = np.cumsum(list(map(len, episodes)))
        return np.split(advantages[-ends[-1] :] / spread, ends[:-1])

    def _slide_window(
        self, episodes: Sequence[Sequence[RootTurn]], rewards: Sequence[Sequence[float]]
    ) -> Window:
        """Return the window with all new episodes, and without the old ones that do not fit."""
        first = 0 if self._window is None else int(self._window.episode[-1]) + 1
        rows = [
            _summarize(turn, first + number, reward)
            for number, turns in enumerate(episodes)
            for turn, reward in zip(turns, rewards[number], strict=True)
        ]
        window = Window(*map(np.array, zip(*rows, strict=True)))
        if self._window is not None:
            window = Window(*map(np.concatenate, zip(self._window, window, strict=True)))
        oldest = min(window.episode[-self._settings.window :][0], first)
        return Window(*(column[window.episode >= oldest] for column in window))

    def _observe_advantages(self, window: Window, returns: Floats) -> Floats:
        """Return GAE [N] by fitted value iteration. No value has seen its own episode's outcome."""
        parts = [part - part.mean(0) for part in (window.state, window.expected)]
        rows = np.hstack([part * feature_scales(part, self._settings.width) for part in parts])
        ridge = CrossValidatedRidge(rows, window.episode, VALUE_PENALTY)
        targets = returns
        for _ in range(VALUE_ITERATIONS):
            values = ridge.predict(targets)
            advantages = gae(
                window.reward, values, window.episode, self._gamma, self._settings.gae_lambda
            )
            targets = values + advantages
        return advantages

    def _fit_advantage_head(self, window: Window, advantages: Floats) -> None:
        had_choice = window.probability < CERTAIN
        if had_choice.sum() > FOLDS:
            rows = window.deviation[had_choice]
            scales = feature_scales(rows, self._settings.width)
            self._weights = scales * fit_ridge(
                rows * scales, advantages[had_choice], ADVANTAGE_PENALTY
            )

    def _weigh_prior(self, window: Window, returns: Floats) -> float:
        """Compare episodes with and without the prior; set their shares, and return its weight."""
        is_first = np.diff(window.episode, prepend=-1) != 0
        guided, unguided = (
            returns[is_first & window.is_guided],
            returns[is_first & ~window.is_guided],
        )
        if not (len(guided) and len(unguided)):
            return self.trust.prior
        z = lead_z(unguided, guided)
        chance = NormalDist().cdf(z)
        self.unguided_share = min(max(chance, self._settings.unguided_share), MAX_UNGUIDED_SHARE)
        return 1 - confidence(z)

    def metrics(self) -> dict[str, float]:
        """Return the trust in each part, and the share of unguided episodes."""
        trust = {f"trust/{name}": value for name, value in self.trust._asdict().items()}
        return trust | {"trust/unguided_share": self.unguided_share}

    def save(self, folder: Path) -> None:
        """Write the head and the trust into a checkpoint's policy, and the window beside it."""
        (folder / "policy").mkdir(exist_ok=True)
        head = {"weights": torch.from_numpy(self._weights), "trust": list(self.trust)}
        write_tensors(folder / "policy" / HEAD_FILE, head)
        columns = list(map(torch.from_numpy, self._window or ()))
        write_tensors(folder / WINDOW_FILE, {"columns": columns, "share": self.unguided_share})

    def load_policy(self, policy: Path) -> None:
        """Read the head and the trust."""
        stored = read_tensors(policy / HEAD_FILE)
        self._weights, self.trust = stored["weights"].numpy(), Trust(*stored["trust"])

    def load_window(self, folder: Path) -> None:
        """Read the window of a checkpoint."""
        stored = read_tensors(folder / WINDOW_FILE)
        self.unguided_share = stored["share"]
        if stored["columns"]:
            self._window = Window(*(column.numpy() for column in stored["columns"]))


def _summarize(turn: RootTurn, episode: int, reward: float) -> tuple[Any, ...]:
    """Return a turn's row of the ``Window``."""
    root, features, search, selection = turn
    behaviour = selection.drawn_from
    surprise = -behaviour
    surprise[selection.played] += 1
    expected = behaviour.astype(np.float32) @ features.commands
    return (
        episode,
        float(reward),
        root.trust.prior > 0,
        behaviour[selection.played],
        features.state,
        expected,
        features.commands[selection.played] - expected,
        (surprise * root.advantages).sum(),
        surprise @ search.advantages,
    )
