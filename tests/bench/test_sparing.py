"""An override of training is checked against the selected cells alone."""

import pytest

from pz_bench.matrix.selection import read_options
from pz_envs.errors import ConfigError

ROW = {"algorithms": ["grpo", "unizero"], "models": ["mini"], "environments": ["pz/NumberLine-v0"]}


def split(override, agent):
    unused = dict.fromkeys(("envs", "data", "episodes", "models", "seeds", "suite", "prices"))
    matrix = {"name": "mine", "rows": [ROW]}
    return read_options(matrix=matrix, agents=[agent], overrides=[override], **unused).split_cells()


def test_unselected_cell_is_spared_an_override_that_it_lacks():
    [grpo], [unizero] = split("train.options.clip_high=0.28", "grpo")
    assert grpo.train["options"] == {"clip_high": 0.28}
    assert "options" not in unizero.train


def test_unselected_cell_keeps_an_override_that_it_takes():
    _, [unizero] = split("train.steps=3", "grpo")
    assert unizero.train["steps"] == 3


def test_selected_cell_refuses_an_override_that_it_lacks():
    with pytest.raises(ConfigError, match="unizero has no such setting"):
        split("train.options.clip_high=0.28", "unizero")
