"""A cell without a preset has the episodes of its verdict, in a game that pz gives arguments."""

import json
from pathlib import Path

import pytest

import pz_bench
from pz_envs import catalog

pytestmark = pytest.mark.usefixtures("no_plots")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "env", "env_kwargs", "train"),
    [
        pytest.param(
            "priorzero",
            "pz/Detective-v0",
            {"fixed_seed": True},
            {"turns_per_step": 60},
            marks=pytest.mark.data,
        ),
        ("grpo", "pz/Math-v0", {}, {"groups_per_step": 2, "group_size": 2}),
    ],
)
def test_cell_has_the_verdicts_episodes(algorithm, env, env_kwargs, train, tmp_path, monkeypatch):
    if lack := catalog.missing(catalog.find(env)):
        pytest.skip(lack)
    monkeypatch.chdir(tmp_path)
    train = train | {"steps": 1, "eval_episodes": 0, "verdict_episodes": 2}
    row = {"algorithms": [algorithm, "random"], "environments": [env], "env_kwargs": env_kwargs}
    row |= {"models": ["mini-math"] if algorithm == "grpo" else [], "train": train, "episodes": 2}
    episodes = pz_bench.run({"rows": [row]}, jobs=1).episodes().sort_values("episode")
    [file] = Path("runs").glob("*/train/verdict.json")
    verdict = json.loads(file.read_text())
    [after], [evaluation] = verdict["after"].values(), verdict["evaluations"]
    rewards = list(episodes[episodes.algorithm != "random"].reward)
    assert rewards == pytest.approx(after.get("return") or after["reward"])
    for cell in pz_bench.store.load(Path("runs")):
        played = (cell.evaluation.env_kwargs, cell.evaluation.turns)
        assert played == (evaluation["env_kwargs"], evaluation["turns"])
