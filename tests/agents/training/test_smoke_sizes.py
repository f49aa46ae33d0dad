"""The preset `smoke` leaves a network's sizes alone where its own do not fit."""

import json

import pytest

from pz_agents.settings import resolve
from pz_agents.training.run import settings_of

UNIZERO = {"algorithm": "unizero", "env": "pz/NumberLine-v0"}


@pytest.mark.parametrize("preset", ["cpu", "cpu,smoke"])
def test_smoke_network_fits_the_starting_run(tmp_path, preset):
    first = settings_of(UNIZERO | {"preset": preset})
    (tmp_path / "policy").mkdir()
    for folder in (tmp_path, tmp_path / "policy"):
        (folder / "config.json").write_text(json.dumps(first.resolved() | {"format_version": 8}))
    second = resolve(UNIZERO | {"preset": "cpu,smoke"}, "test", from_run=tmp_path)
    assert (second.network, second.steps) == (first.network, 2)
