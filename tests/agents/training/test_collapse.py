"""The warning of a run whose policy has stopped exploring."""

import shlex

import pytest

from pz_agents.commands.train_options import parse_assignments
from pz_agents.training.configure.loading import build_settings
from pz_agents.training.verdict import Verdict, compare
from pz_agents.training.verdict.advice import Advice
from pz_agents.training.verdict.causes import find_cause
from pz_agents.training.verdict.warning_signs import Warnings

BUSY = {"groups": 4, "usable_groups": 3, "identical_groups": 0.0, "success": 0.2}
IDLE = {"groups": 4, "usable_groups": 0, "identical_groups": 1.0, "success": 0.3}


def observe(steps, advice=None):
    warnings = Warnings(advice=advice)
    for step in steps:
        warnings.observe(step)
    return warnings.has_said("has collapsed")


@pytest.mark.parametrize(("choose", "temperature"), [(True, 2.0), (False, 1.0)])
def test_collapse_is_told_with_a_command(tmp_path, caplog, choose, temperature):
    given = {"env": "pz/NumberLine-v0", "steps": 30, "choose": choose, "learning_rate": 3e-4}
    assert observe([BUSY] * 4 + [IDLE] * 8, Advice(build_settings(given, "test"), tmp_path))
    [text] = caplog.messages
    words = shlex.split(text[text.index("pz-agents train") :])
    assert words[2:4] == ["--config", str(tmp_path / "config.json")]
    advised = build_settings(parse_assignments(words[5:-2:2], given), "test")
    assert (advised.learning_rate, advised.temperature) == (1e-4, temperature)
    assert advised.uniform_kl == (0.1 if choose else 0.0)


def test_verdict_names_a_collapse_after_a_gain():
    settings = build_settings({"env": "pz/NumberLine-v0", "steps": 12, "choose": True}, "test")
    before, after = ({"success": [1] * wins + [0] * (100 - wins)} for wins in (20, 70))
    verdict = Verdict(12, (compare(settings.env, before, after, before),))
    cause = find_cause(verdict, settings, Advice(settings), [BUSY] * 4 + [IDLE] * 8, [])
    assert verdict.learned
    assert "has collapsed" in cause.text
    assert {"uniform_kl=0.1", "options.scale=none"} <= set(cause.command)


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
