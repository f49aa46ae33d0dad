"""The warning of a run whose policy has stopped exploring."""

import pytest

from pz_agents.training.verdict.warning_signs import Warnings

BUSY = {"groups": 4, "usable_groups": 3, "identical_groups": 0.0, "success": 0.2}
IDLE = {"groups": 4, "usable_groups": 0, "identical_groups": 1.0, "success": 0.3}


def observe(steps):
    warnings = Warnings()
    for step in steps:
        warnings.observe(step)
    return warnings.has_said("has collapsed")


def test_collapse_is_told_once(caplog):
    assert observe([BUSY] * 4 + [IDLE] * 8)
    [text] = caplog.messages
    assert text.startswith("the policy has collapsed: 6 of the last 10 steps")
    assert "`learning_rate`" in text


@pytest.mark.parametrize(
    "steps",
    [
        [BUSY, BUSY, IDLE] * 6,
        [IDLE] * 12,
        [BUSY] * 4 + [IDLE | {"success": 1.0}] * 8,
        [BUSY] * 4 + [IDLE | {"archive/cells": 9}] * 8,
    ],
    ids=["explores", "never explored", "solved", "route learned"],
)
def test_other_runs_are_not_called_collapsed(steps):
    assert not observe(steps)
