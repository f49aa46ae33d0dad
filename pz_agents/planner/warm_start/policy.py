"""The warm start's linear policy, and its files.

    logit(a) = overlap(a) - penalty(a) + w . f(a) + 0.1 u . (f_crossed(a) x f(state))

The first two terms are a hand rule, and all that the untrained policy has.
"""

from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from safetensors import SafetensorError
from safetensors.numpy import load, save

from pz_agents.acting.loop_trial import LoopTrial
from pz_agents.planner.warm_start.features import BUCKETS, TurnFeatures
from pz_agents.planner.warm_start.kernels import (
    SIZE,
    Floats,
    adagrad_step,
    compute_policy,
    softmax_in_place,
)
from pz_agents.training._run_files import read_json, write_json
from pz_envs.errors import DataError

STATE_FILE = "warm_start.json"
WEIGHTS_FILE = "warm_start.safetensors"


class WarmPolicy:
    """Gives each listed command a probability.

    Attributes:
        boilerplates: of the instructions, one for each game.
        loop_trial: says whether the penalty counts.
        plays_alone: whether the run plays by this policy, since its search has shown no gain.
        is_prior: false if it has found nothing, and so does not guide the search.
    """

    def __init__(self) -> None:
        self._table = np.zeros((SIZE, 2), np.float32)
        self._scratch = np.zeros(BUCKETS)
        self.boilerplates: list[Counter[str]] = []
        self.loop_trial = LoopTrial()
        self.plays_alone = True
        self.is_prior = True

    def predict(self, features: TurnFeatures, *, penalizes: bool) -> Floats:
        """Return the probabilities [A]; none is 0."""
        scores = _rule_logits(features, penalizes)
        compute_policy(self._table, features.commands, features.state, scores, self._scratch)
        return scores

    def update(self, features: TurnFeatures, gradients: Floats, rate: float) -> None:
        """Take one AdaGrad step up the ``gradients`` [A] of a turn's logits."""
        adagrad_step(self._table, features.commands, features.state, gradients, rate, self._scratch)

    def save(self, folder: Path) -> None:
        """Write the weights that have been trained into a policy's folder."""
        state = {
            "boilerplates": self.boilerplates,
            "loop_trial": asdict(self.loop_trial),
            "plays_alone": self.plays_alone,
            "is_prior": self.is_prior,
        }
        write_json(folder / STATE_FILE, state)
        indices = np.flatnonzero(self._table[:, 1]).astype(np.int32)
        (folder / WEIGHTS_FILE).write_bytes(
            save({"indices": indices, "rows": self._table[indices]})
        )

    @classmethod
    def load(cls, folder: Path) -> WarmPolicy:
        """Read the files of ``save``.

        Raises:
            DataError: one is missing or damaged.
        """
        policy, state = cls(), read_json(folder / STATE_FILE)
        try:
            arrays: dict[str, NDArray[Any]] = load((folder / WEIGHTS_FILE).read_bytes())
            policy._table[arrays["indices"]] = arrays["rows"]
            policy.boilerplates = list(map(Counter, state["boilerplates"]))
            policy.loop_trial = LoopTrial(**state["loop_trial"])
            policy.plays_alone = state["plays_alone"]
            policy.is_prior = state.get("is_prior", True)
        except (OSError, SafetensorError, LookupError, TypeError, ValueError) as error:
            raise DataError(f"the warm start in {folder} is damaged: {error}") from None
        return policy


def predict_untrained(features: TurnFeatures, *, penalizes: bool) -> Floats:
    """Return the hand rule's probabilities [A]."""
    scores = _rule_logits(features, penalizes)
    softmax_in_place(scores)
    return scores


def _rule_logits(features: TurnFeatures, penalizes: bool) -> Floats:
    return features.overlap - features.penalty if penalizes else features.overlap.copy()
