"""Algorithms learn what can be learned, and only that: toy environments, a model from scratch."""

from __future__ import annotations

import copy
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch

pytest.importorskip("trl", reason="needs pz-agents[train]")

from row_steps import is_solved, take_row_steps
from tiny_recipe import Recipe, tiny_config, tiny_tokenizer
from transformers import Qwen2ForCausalLM

from pz_agents.algorithms import ALGORITHMS, Algorithm, imitates, load_algorithm
from pz_agents.algorithms.grpo import GRPO
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.models.transformers import TransformersModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.reflection import Report
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.rollout.episode import KeptSlots
from pz_agents.training.settings import TrainSettings
from tests.support.toy_envs import Bandit, Echo

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("unwatched_random"),
]


def as_played(algorithm, played, step):
    return algorithm.credit(played, algorithm.defaults).rows


def with_shuffled_rewards(algorithm, played, step):
    order = np.random.default_rng(step).permutation(len(played))
    shuffled = [
        replace(
            item,
            reward=played[other].reward,
            success=played[other].success,
            # GiGPO reads the reward of the bandit's one turn too.
            steps=tuple(replace(turn, reward=played[other].reward) for turn in item.steps),
        )
        for item, other in zip(played, order, strict=True)
    ]
    return algorithm.credit(shuffled, algorithm.defaults).rows


def learn(
    make_env, folder, *, steps, algorithm: Algorithm = GRPO, seed=0, turns=1, change=as_played
):
    """Train a fresh micro model; return the success rate of each step's episodes."""
    torch.set_num_threads(1)
    torch.manual_seed(seed)
    recipe = Recipe(layers=1, hidden=32, key_value_heads=1, feed_forward=64, context=64)
    Qwen2ForCausalLM(tiny_config(recipe)).save_pretrained(folder / "model")
    tiny_tokenizer(recipe.context).save_pretrained(folder / "model")
    model = TransformersModel(folder / "model", device="cpu")
    settings = TrainSettings(
        env="toy", steps=steps, seed=seed, learning_rate=5e-3, max_new_tokens=1, max_turns=turns
    )
    kept = KeptSlots()  # else every step starts a thread for each episode
    context = RolloutContext(
        agent=ZeroShot(model, max_new_tokens=1),
        make_env=lambda env_id: make_env(),
        limits=Limits(turns=turns),
        seed=seed,
        concurrency=64,
        kept=kept,
        group_size=16,
        options=algorithm.defaults,
    )
    success = []

    def collect(step):
        tasks = [Task("toy", 1000 * step + number, f"{step}/{number}") for number in range(4)]
        played = sorted(
            algorithm.program(context, tasks), key=lambda item: (item.group_id, item.attempt)
        )
        # Neither tasks that DAPO adds because the first were solved count, nor R3L's retries.
        first = [item for item in played if item.kind == "base" and "refill" not in item.group_id]
        success.append(float(np.mean([item.success for item in first])))
        return change(algorithm, played, step)

    reference = None
    if getattr(algorithm.defaults, "beta", 0.0):
        reference = copy.deepcopy(model.network).requires_grad_(False)
    learner = PolicyUpdater(
        model.network,
        settings,
        partial(algorithm.loss, options=algorithm.defaults),
        reference,
    )
    take_row_steps(learner, 1, steps, collect, lambda step, metrics: not is_solved(success))
    kept.close()
    return success


def with_inverted_masks(algorithm, played, step):
    """Train what the environment said instead of what the policy did."""
    rows = []
    for row in as_played(algorithm, played, step):
        mask = ~row.mask
        mask[0] = False
        advantages = np.where(mask, row.advantages.sum() / row.mask.sum(), 0.0)
        rows.append(replace(row, mask=mask, advantages=advantages.astype(np.float32)))
    return rows


CONTROL = "grpo-shuffled"

NAMES = [
    name
    for name in ALGORITHMS
    if not name.startswith("r3l-")
    and not imitates(name)
    and name not in ("ppo", "distill", CONTROL)
]
"""All that should learn, but presets of `r3l`; PPO, distill and imitation have their own files."""

QUICK = {"dapo": {"max_rounds": 2}, "r3l": {"reflection_tokens": 16}}
"""A solved bandit has no group that teaches, so DAPO soon gives up; nobody reads a reflection."""


def quick(name: str) -> Algorithm:
    """Return the algorithm, without what only takes time here."""
    algorithm = load_algorithm(name)
    defaults = algorithm.defaults.model_copy(update=QUICK.get(name, {}))
    return algorithm._replace(defaults=defaults)


@pytest.mark.sweep_all_but("grpo", "opmd", "raft")
@pytest.mark.parametrize("name", NAMES)
def test_a_bandit_is_solved(tmp_path, name, seed, expect):
    algorithm = quick(name)
    success = learn(Bandit, tmp_path, steps=60, algorithm=algorithm, seed=seed)
    expect(np.mean(success[:3]), "<", 0.5)
    expect(np.mean(success[-10:]), ">=", 0.95)


def test_three_turns_are_learned_from_the_return_of_the_episode(tmp_path, seed, expect):
    success = learn(Echo, tmp_path, steps=100, seed=seed, turns=3)
    expect(np.mean(success[:5]), "<", 0.4)
    expect(np.mean(success[-10:]), ">=", 0.9)


@pytest.mark.sweep_all_but("grpo")
@pytest.mark.parametrize("name", NAMES)
def test_shuffled_rewards_do_not_learn(tmp_path, name, seed, expect):
    algorithm = quick(name)
    success = learn(
        Bandit, tmp_path, steps=60, algorithm=algorithm, seed=seed, change=with_shuffled_rewards
    )
    expect(np.mean(success[-10:]), "<", 0.7)


@pytest.mark.sweep
def test_the_negative_control_of_the_tables_does_not_learn(tmp_path, seed, expect):
    success = learn(Bandit, tmp_path, steps=60, algorithm=quick(CONTROL), seed=seed)
    expect(np.mean(success[-10:]), "<", 0.7)


def test_inverted_masks_do_not_learn(tmp_path, seed, expect):
    success = learn(Bandit, tmp_path, steps=120, seed=seed, change=with_inverted_masks)
    expect(np.mean(success[-10:]), "<", 0.7)


def told(base, expert):
    """Stand in for a reflection: what did not succeed is to be done otherwise from its start."""
    if base.success:
        return Report("Won.", None, "success")
    return Report("Lost.", "Chance.", "failure", "Do otherwise.", 0)


def scripted_r3l(**options) -> Algorithm:
    algorithm = load_algorithm("r3l")
    return algorithm._replace(
        program=partial(algorithm.program, reflector=told),
        defaults=algorithm.defaults.model_copy(update=options),
    )


def test_r3l_with_a_scripted_reflector_solves_a_bandit(tmp_path, seed, expect):
    success = learn(Bandit, tmp_path, steps=60, algorithm=scripted_r3l(), seed=seed)
    expect(np.mean(success[:3]), "<", 0.5)
    expect(np.mean(success[-10:]), ">=", 0.95)


@pytest.mark.sweep
def test_r3l_with_a_scripted_reflector_learns_three_turns(tmp_path, seed, expect):
    success = learn(Echo, tmp_path, steps=100, algorithm=scripted_r3l(), seed=seed, turns=3)
    expect(np.mean(success[:5]), "<", 0.4)
    expect(np.mean(success[-10:]), ">=", 0.9)


@pytest.mark.sweep
@pytest.mark.parametrize("change", [with_shuffled_rewards, with_inverted_masks])
def test_r3l_with_a_scripted_reflector_learns_nothing_from_what_says_nothing(
    tmp_path, change, seed, expect
):
    # Which retries are imitated is decided while they are played, before anything is shuffled.
    algorithm = scripted_r3l(meta_weight=0.0)
    success = learn(Bandit, tmp_path, steps=60, algorithm=algorithm, seed=seed, change=change)
    expect(np.mean(success[-10:]), "<", 0.7)
