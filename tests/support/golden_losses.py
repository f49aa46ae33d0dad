"""Worked cases of the losses and credit rules, computed in numpy float64 from their formulas."""

import json
from pathlib import Path


def golden_cases():
    """Return the cases by id. Each has ``formula``, ``inputs``, ``expected``, ``expected_f64``."""
    text = Path(__file__).with_name("trainer_losses.json").read_text("utf-8")
    return {case["id"]: case for case in json.loads(text)["cases"]}
