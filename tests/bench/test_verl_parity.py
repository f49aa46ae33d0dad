"""`alfworld-rl` and `webshop-rl`: their update against verl-agent's, their GPUs and their pages.

`support/verl_agent.json` has synthetic batches, and what verl-agent returned for them in float64.
"""

import json
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from pz_agents.algorithms.rows import rows_of
from pz_agents.learner.memory import Machine
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.layout import fit_layout
from pz_agents.models import load_model
from pz_agents.prompting.templated import TemplatedAgent
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.types import Sample, Step, Trajectory
from pz_bench import report, runner
from pz_bench.cell import training_settings
from pz_bench.matrix import expand, load_matrix
from pz_bench.report.content.headline import first_table
from pz_bench.runner.job import Need
from pz_bench.runner.node import fit_jobs

GOLDEN = json.loads((Path(__file__).parents[1] / "support" / "verl_agent.json").read_text())
ON_THE_CPU = {"model": "tiny", "preset": "", "engines": 0, "workers": 0, "learner_ranks": 1}


def settings_of(game, algorithm):
    cells = expand(load_matrix(f"{game}-rl"))
    settings = training_settings(next(cell for cell in cells if cell.algorithm == algorithm))
    return type(settings)(**settings.model_dump() | ON_THE_CPU | {"colocate_all": False})


def make_sample(log_probs):
    tokens = np.full(len(log_probs), 2, np.int32)
    return Sample(np.array([1], np.int32), tokens, np.array(log_probs, np.float32))


def make_episode(number, episode, game):
    """Return an episode as the game pays it: the shop pays a partial score too."""
    reward = episode["score"] if game == "webshop" else float(episode["won"])
    turns = zip(
        *(episode[key] for key in ("observations", "states", "refused", "malformed")), strict=True
    )
    steps = [
        Step(
            f"text {text}",
            "go",
            0.0,
            0.0,
            not refused,
            False,
            make_sample([-1.0]),
            {"state": f"state {state}", "malformed": malformed},
        )
        for text, state, refused, malformed in turns
    ]
    steps[-1] = replace(steps[-1], reward=reward)
    return Trajectory(
        key=str(number),
        env_id="",
        env_seed=0,
        task_id="",
        group_id=str(episode["group"]),
        attempt=number,
        steps=tuple(steps),
        final_observation="",
        reward=reward,
        score=episode["score"],
        max_score=1.0,
        score_norm=episode["score"],
        success=episode["won"],
        terminated=True,
        truncated="",
    )


@pytest.mark.parametrize("algorithm", ["grpo", "gigpo"])
@pytest.mark.parametrize("game", ["alfworld", "webshop"])
def test_advantages_equal_verl_agents(game, algorithm):
    batches = [batch for batch in GOLDEN["batches"] if batch["game"] == game]
    assert len(batches) == 3
    with closing(Player(settings_of(game, algorithm))) as player:
        for batch in batches:
            played = [make_episode(*pair, game) for pair in enumerate(batch["episodes"])]
            episodes = player.apply_reward_functions(played)
            rows = player.algorithm.credit(episodes, player.options).rows
            advantages = np.concatenate([row.advantages[row.mask] for row in rows])
            assert advantages == pytest.approx(batch["advantages"][algorithm], abs=1e-5)


class TableUpdater(PolicyUpdater):
    """Reads log-probs and entropies [N, L] from tables, in place of a network."""

    def _log_probs(self, batch, module=None, *, is_trained=False):
        rows = batch.indices, slice(batch.mask.shape[1])
        return self.log_probs[rows], self.entropies[rows][batch.mask], None

    def _reference_log_probs(self, batch):
        return self.reference_log_probs[batch.indices, : batch.mask.shape[1]]


@pytest.mark.parametrize("update", GOLDEN["updates"], ids=lambda update: update["game"])
def test_gradient_equals_verl_agents(update):
    # verl-agent's rows are the turns and its padding copies, in the order of its mini-batches.
    order = [row for minibatch in update["minibatches"] for part in minibatch for row in part]
    turns = np.array([*range(len(update["log_probs"])), *update["copies"]])[order]

    def make_table(values, numbers):
        rows = [torch.tensor([0.0, *values[number]]) for number in numbers]
        return torch.nn.utils.rnn.pad_sequence(rows, batch_first=True).requires_grad_()

    episode = make_episode(0, GOLDEN["batches"][0]["episodes"][0], "")
    rows = []
    for row, turn in zip(order, turns, strict=True):
        step = replace(episode.steps[0], sample=make_sample(update["old_log_probs"][turn]))
        rows += rows_of(replace(episode, steps=(step,)), update["advantages"][row])
    updater = TableUpdater(load_model("tiny").network, settings_of(update["game"], "grpo"))
    updater.log_probs = make_table(update["log_probs"], turns)
    updater.entropies = make_table(update["entropies"], turns)
    updater.reference_log_probs = make_table(update["reference_log_probs"], turns).detach()

    step = updater.step_rows(rows)
    losses = [float(updater.accumulate(step)) for _ in step.minibatches]

    expected = update["token_mean"]
    assert losses == pytest.approx(expected["loss"], abs=1e-5)
    gradient = make_table(expected["gradient"], order).detach()
    assert (updater.log_probs.grad - gradient).abs().max() < 1e-5 * gradient.abs().max()
    entropy_gradient = np.array(expected["entropy_gradient"])[order]
    assert updater.entropies.grad[:, 1].numpy() == pytest.approx(entropy_gradient, rel=1e-5)


@pytest.mark.parametrize(("size", "gpus"), [("1.5B", 2), ("1.5B", 8), ("7B", 4), ("7B", 8)])
@pytest.mark.parametrize("game", ["alfworld", "webshop"])
def test_cell_fits_the_gpus_with_the_same_update(game, size, gpus):
    spec = expand(load_matrix(f"{game}-rl", [f"models=[Qwen/Qwen2.5-{size}-Instruct]"]))[0]
    machine, settings = Machine.parse(f"{gpus}x80"), training_settings(spec)
    job = runner.Job(spec, "", {"spec": {}}, "owed", trains=True, need=Need(ranks=8))
    fit_jobs([job], machine)
    assert (job.state, job.need.ranks, job.need.gpus) == ("owed", gpus, gpus)
    started = fit_layout(settings, machine)
    assert started == job.memory.settings
    assert started.identity() == settings.identity()


def test_webshop_page_has_score_beside_success(make_cell):
    matrix = load_matrix("webshop-rl")
    cell = make_cell("a.py:A", "pz/WebShop-v0", [1, 0.5, 0.5, 0])
    cell = replace(cell, metric="success", column_label="Success")
    board = report.build([cell], "s", tables=matrix.tables, published=matrix.published)
    table = first_table(board.select(board.parts[0]))
    ours, theirs = ([cell.text for cell in row[2:]] for row in table.rows[:2])
    assert (ours, theirs) == (["50.0", "25.0"], ["86.2 ± 2.6", "75.2 ± 3.8"])


@pytest.mark.parametrize("ignores", [0.0, 1.0])
def test_page_says_that_a_rule_ignores_the_penalty(make_cell, ignores):
    cell = make_cell("grpo", "pz/NumberLine-v0", [1, 0], model="tiny", train={"steps": 1})
    board = report.build([replace(cell, train_metrics={"last": {"ignores_penalty": ignores}})], "s")
    assert ("ignores the penalty" in report.to_markdown(board)) == bool(ignores)


def test_webshop_prompt_shows_pages_from_after_the_instruction():
    prompt = load_matrix("webshop-rl").rows[0].protocol["prompt"] | {"sources": {"original": None}}
    model = load_model("scripted:<think>So.</think><action>Search[shoes]</action>")
    agent = TemplatedAgent(model, prompt, 0, 64, bare_commands=True)
    shop = {
        "env_kwargs": {"source": "builtin", "observation_mode": "text"},
        "limits": Limits(turns=2),
    }
    [episode] = play_held_out(agent, "pz/WebShop-v0", 1, **shop)
    text = model.decode(episode.steps[1].sample.prompt_ids)
    assert "[Observation 1: ''Search'', Action 1: 'search[shoes]']" in text
    assert "Turn 2: 'Back to Search' [SEP] 'Page 1" in text
    assert "Commands: ['click[back to search]',\n" in text
