"""Each part of the guide "Your own algorithm" works in the matrices of verl-agent's protocol."""

import json
import re
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from pz_agents.algorithms.rows import rows_of
from pz_agents.algorithms.turns import note_settings, split_turns
from pz_agents.llm_rl.collector import Player
from pz_agents.rollout import Resume
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_bench.cell import training_settings
from pz_bench.cli import main
from pz_bench.matrix.selection import read_options

ROOT = Path(__file__).parents[2]
MODELS = {"alfworld-rl": "mini", "webshop-rl": "mini-shop"}
STAND_IN = {
    "alfworld-rl": ["env_kwargs.source=generated", "leaderboard.stand_ins=true"],
    "webshop-rl": ["env_kwargs.source=builtin"],
}
LEVELS = {
    "alfworld-rl": [
        {"task_types": "look_at_obj_in_light"},
        {"task_types": "pick_and_place_simple"},
    ],
    "webshop-rl": [{"num_prev_actions": 0}, {"num_prev_actions": 1}],
}
SMALL = ["max_turns=3", "leaderboard.stand_ins=true", "protocol.prompt.sources.original=null"]
SMALL += ["train.groups_per_step=1", "train.group_size=2", "train.eval_episodes=1"]

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]


@pytest.fixture(params=MODELS)
def matrix(request, tmp_path, monkeypatch):
    """The name of a matrix; the working folder has the guide's files."""
    monkeypatch.chdir(tmp_path)
    guide = (ROOT / "docs/guides/own-algorithm.md").read_text()
    for code, name in re.findall(r"```python\n(# (\w+\.py)\n.*?)```", guide, re.DOTALL):
        Path(name).write_text(code)
    return request.param


def read_settings(matrix, algorithm, *overrides):
    """Return how the matrix trains ``algorithm``."""
    unused = dict.fromkeys(("envs", "data", "episodes", "suite", "prices"))
    changes = [*SMALL, *STAND_IN[matrix], *overrides]
    given = {"agents": [algorithm], "models": [MODELS[matrix]], "overrides": changes}
    cells, _ = read_options(matrix=matrix, seeds="0", **given, **unused).split_cells()
    return training_settings(next(cell for cell in cells if cell.is_trained))


@pytest.mark.sweep_all_but(
    "alfworld-rl-SHORT-tokens",
    "webshop-rl-REINFORCE-tokens",
    "webshop-rl-HORIZON-tokens",
    "alfworld-rl-FRONTIER-state/level",
    "alfworld-rl-PREFIX-imitation",
    "webshop-rl-SELF_DISTILL-gate",
)
@pytest.mark.parametrize(
    ("algorithm", "metric"),
    [
        ("./short.py:SHORT", "tokens"),
        ("./reinforce.py:REINFORCE", "tokens"),
        ("./horizon.py:HORIZON", "tokens"),
        ("./frontier.py:FRONTIER", "state/level"),
        (f"{ROOT}/examples/expert_prefix.py:PREFIX", "imitation"),
        (f"{ROOT}/examples/self_distill.py:SELF_DISTILL", "gate"),
    ],
    ids=lambda name: name.rpartition(":")[2],
)
def test_example_trains(matrix, algorithm, metric):
    levels = [f"train.options.levels={json.dumps(LEVELS[matrix])}"] * ("frontier" in algorithm)
    turns = ["max_turns=10"] * ("prefix" in algorithm)  # the model must play too
    train(read_settings(matrix, algorithm, *levels, *turns), Path("run"))
    first, second = read_metrics(Path("run/metrics.jsonl"))
    assert first["failed"] == second["failed"] == 0
    assert metric in second
    assert not first.get("ignores_penalty")


@pytest.mark.sweep_all_but("webshop-rl")
def test_memory_trains_and_plays_with_the_protocols_prompt(matrix):
    hints = Path("hints.py")  # no episode is won here, so every command becomes a hint
    hints.write_text(hints.read_text().replace(" if item.success}", "}"))
    words = f"run --matrix {matrix} --model {MODELS[matrix]} -a grpo --seeds 0 -j 1 -n 2".split()
    for change in (*SMALL, *STAND_IN[matrix], "train.agent=./hints.py:Hints"):
        words += ["--set", change]
    assert main(words) == 0
    [run] = Path("runs").glob("*/train")
    assert read_metrics(run / "metrics.jsonl")[-1]["agent/hints"] > 0
    for played in (run / "rollouts.jsonl", run.parent / "episodes.jsonl"):
        assert "between <think> and </think>" in played.read_text()


@pytest.mark.parametrize("agent", ["templated", "./hints.py:Hints"])
def test_branch_has_its_roots_prompt(matrix, agent):
    def program(context, tasks):
        [root] = context.play([tasks[0].spec(0)])
        resume = Resume(root.steps[:2], root.steps[2].observation)
        in_new_game = replace(context, kept=None)
        return [root, *in_new_game.play([replace(tasks[0].spec(1), resume=resume)])]

    # A game that looks for tags cannot read this command.
    overrides = (f"train.agent={agent}", "protocol.prompt.command='<think>{{ reply }}'")
    with closing(Player(read_settings(matrix, "grpo", *overrides))) as player:
        player.algorithm = player.algorithm._replace(program=program)
        root, branch = player.play(1)
    assert branch.steps[0].sample is root.steps[0].sample
    assert branch.steps[2].sample.prompt_ids.tolist() == root.steps[2].sample.prompt_ids.tolist()


def test_only_the_new_observation_is_imitated(matrix):
    with closing(Player(read_settings(matrix, "grpo"))) as player:
        episode, _ = player.play(1)
    turns = split_turns([note_settings(episode, {"advantages_over": "turns"})])
    for items in ([episode], turns):
        first, *rows = (row for item in items for row in rows_of(item, 0.0, imitate="observations"))
        assert first.imitated is None
        for row, step in zip(rows, episode.steps[1:], strict=True):
            text = player.policy.decode(row.ids[row.imitated]).strip()
            assert text[-10:].strip("'") in step.observation
            assert "<think>" not in text
            assert "Action" not in text
