"""The matrix `r3l` is the study that its presets define, and its cells can run at full size."""

from unittest.mock import MagicMock

import numpy as np
import pytest

from pz_agents.algorithms import raft
from pz_agents.cluster.placement import check_cpus
from pz_agents.llm_rl.collector import env_factory
from pz_agents.runtime import Resources
from pz_agents.training.run import settings_of
from pz_bench.cell import training_settings
from pz_bench.matrix import expand, load_matrix
from pz_envs.catalog import find
from pz_envs.errors import ConfigError
from pz_envs.scienceworld.heap import HOUSE_MB

SCIENCE = "r3l-study,r3l-scienceworld,qwen2.5-1.5b,8x80gb-1.5b"


def test_the_guides_presets_are_the_cells_of_the_matrix():
    for cell in (cell for cell in expand(load_matrix("r3l")) if cell.trains):
        size = "7b" if "7B" in cell.model else "1.5b"
        names = f"none,r3l-study,r3l-{find(cell.env).family},{cell.algorithm},qwen2.5-{size}"
        run = settings_of({"preset": f"{names},8x80gb-{size}"})
        assert run.resolved() | {"preset": ""} == training_settings(cell).resolved() | {
            "preset": ""
        }
        assert (run.env_kwargs, run.max_turns) == (cell.env_kwargs, cell.max_turns)
        assert run.eval_temperature == cell.agent_kwargs["temperature"]
        assert (run.options.get("beta") == 0.01) == (cell.algorithm == "grpo")


def test_scienceworld_has_r3ls_tasks_and_a_heap_for_all_open_games():
    settings = settings_of({"preset": SCIENCE})
    train, test = (env_factory(settings, None, split, None) for split in ("train", "eval"))
    assert [len(make(settings.env).task_range) for make in (train, test)] == [2294, 1308]
    assert train.keywords["heap_mb"] > settings.concurrency * HOUSE_MB


def test_rounding_does_not_cost_raft_a_win():
    rewards = [np.nextafter(1, 0), 0.99, np.nan]
    assert raft.accept(rewards, "aaa", raft.Options(accept=1.0)).tolist() == [True, False, False]


def test_too_few_cpus_stop_a_private_ray_and_warn_a_cluster(caplog):
    runtime = MagicMock(total=lambda: Resources(16, 8))
    private = {"preset": SCIENCE, "runtime": "ray"}
    with pytest.raises(ConfigError, match=r"takes 24 CPUs .* has 16"):
        check_cpus(settings_of(private), runtime)
    check_cpus(settings_of(private | {"resources": {"worker": {"cpus": 0}}}), runtime)
    check_cpus(settings_of(private | {"runtime": "ray:auto"}), runtime)
    assert "waits for more nodes" in caplog.text
