"""The defaults of a recipe in release 0.4.0. A recipe's id hashes what differs from these."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

FIRST_DEFAULTS: Mapping[str, Any] = {
    **{"episodes": 2000, "repeats": 1, "max_turns": 30, "mistakes": 0.05, "teacher": ""},
    **{"show_expert": True, "reports": 0.0, "data_split": "train", "arithmetic_drills": 0},
    **{"eval_temperature": 0.0, "max_new_tokens": None, "seed": 0, "epochs": 3, "advice": 0.04},
    **{"vocabulary": 1024, "phrases": 200, "layers": 5, "width": 128, "heads": 4},
    **{"induction": False, "context": 2048, "batch_tokens": 3072, "learning_rate": 3e-3},
    **{"observation_weight": 0.1, "precision": "auto"},
}
