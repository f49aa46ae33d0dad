"""What wandb is told when a run begins."""

import os
import sys
from types import SimpleNamespace

import pytest

from pz_agents.training.metrics import MetricsLog


@pytest.mark.parametrize(("folder", "name"), [("mine", "mine"), ("a1b2/train", "a1b2/train")])
def test_each_cell_has_its_own_name_and_no_errors_are_reported(tmp_path, monkeypatch, folder, name):
    calls = []

    def init(**options):
        calls.append((options["name"], os.environ["WANDB_ERROR_REPORTING"]))

    monkeypatch.setitem(sys.modules, "wandb", SimpleNamespace(init=init, finish=lambda: None))
    monkeypatch.setattr(os, "environ", {})
    (tmp_path / folder).mkdir(parents=True)
    MetricsLog(tmp_path / folder, 0, monitor="wandb").close()
    assert calls == [(name, "false")]


def test_a_resumed_run_continues_its_wandb_run_and_a_new_start_does_not(tmp_path, monkeypatch):
    calls = []
    wandb = SimpleNamespace(init=lambda **given: calls.append(given), finish=lambda: None)
    monkeypatch.setitem(sys.modules, "wandb", wandb)
    for steps_done in (0, 3, 0):
        MetricsLog(tmp_path, steps_done, monitor="wandb").close()
    assert calls[0]["id"] == calls[1]["id"] != calls[2]["id"]
    assert calls[1]["resume"] == "allow"
