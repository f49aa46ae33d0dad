"""One short run of the planner from rewards alone, for ``make test``."""

import pytest

import pz_agents


@pytest.mark.quick
@pytest.mark.learning
def test_planner_learns_from_rewards(tmp_path, no_plots, seed, expect):
    steps = []
    pz_agents.train(
        algorithm="planner",
        env="pz/NumberLine-v0",
        steps=4,
        seed=seed,
        verdict_episodes=0,
        out=tmp_path,
        on_progress=lambda step, total, metrics: steps.append(metrics),
    )
    assert "train/model_loss" in steps[-1]
    expect(max(step.get("validation/search_success", 0) for step in steps), ">=", 0.8)
