"""Gradients of PriorZero's language learner, as a few random projections.

Run with release 0.5.0 (b5bc97b) on the import path, this printed ``prior_gradients.json``.
"""

import json
import sys

import numpy as np
import torch

from pz_agents.models import load_model
from pz_agents.priors.language import Decision
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.settings import LanguageLearnerSettings

CASES = {
    "standard": {"sft_weight": 0.0, "rft_weight": 1.0, "rft": "clipped", "critic": "world_model"},
    "visits and rewards": {"kl": 0.5, "target_temperature": 0.5},
    "rankings": {"kl": 0.0},
}


def project_gradients(case, **fields):
    """Return [3, 6] for three updates, on decisions that also have ``fields``."""
    random, projections = np.random.default_rng(0), []

    def ids(count):
        return random.integers(20, 90, count).astype(np.int32)

    def project(optimizer, *_):
        flat = torch.cat([weight.grad.flatten() for weight in optimizer.param_groups[0]["params"]])
        projections.append([float(random.normal(size=len(flat)) @ flat.numpy()) for _ in range(6)])

    decisions = [
        Decision(
            ids(10 + number),
            (ids(2), ids(4), ids(3)),
            random.integers(1, 9, 3) * bool(number % 5),
            number % 3,
            random.normal() * bool(number % 4),
            ids(7) if case == "rankings" else None,
            **fields,
        )
        for number in range(12)
    ]
    usual = {"accumulate": 1, "learning_rate": 1e-4, "max_grad_norm": 1e9, "precision": "float32"}
    settings = LanguageLearnerSettings(**usual, **CASES[case])
    learner = LanguageLearner(load_model("tiny", device="cpu"), settings, seed=1, temperature=2.0)
    learner.optimizer.register_step_pre_hook(project)
    learner.learn(decisions)
    return projections


if __name__ == "__main__":
    sys.stdout.write(
        json.dumps({case: np.round(project_gradients(case), 5).tolist() for case in CASES})
    )
