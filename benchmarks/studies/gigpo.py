"""GiGPO against GRPO on a game of three turns: episodes won after as many sampled tokens.

The game (``Echo`` of the tests) shows a letter a turn and wants a character of its class; who has
all three right wins. A small network of random weights learns it by the algorithms' own credit,
loss and learner, with the same start, tasks and settings for each. Only the playing is simpler than
in a run: a reply is one token, and there is no chat, so that a run takes seconds.
``by texts`` is GiGPO where states are told apart by observations alone, as in the paper.

Prints the share of episodes won in each eighth of the tokens. Differences to GRPO are over all of
them: the mean over seeds, Student's 95 % interval, and the p-value of a permutation test.

    python benchmarks/studies/gigpo.py [--seeds 10] [--steps 64] [--tasks 4] [--attempts 16]
"""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
import torch
from transformers import Qwen2ForCausalLM

from pz_agents.algorithms import load_algorithm
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Sample, Step, Trajectory
from pz_bench.stats import paired_difference
from pz_envs import make_env
from pz_envs.textenv import TextEnv

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from tiny_recipe import Recipe, tiny_config

GAME = f"{Path(__file__).resolve().parents[2] / 'tests' / 'support' / 'toy_envs.py'}:Echo"
WORDS = 16  # the characters from A on
TURNS = 3
PARTS = 8


def play(
    network: Qwen2ForCausalLM, envs: Sequence[TextEnv], attempts: int, step: int
) -> list[Trajectory]:
    """Play a step's tasks, so many attempts at each, all at once."""
    seeds = [1000 * step + number // attempts for number in range(len(envs))]
    seen = [env.reset(seed=seed)[0] for env, seed in zip(envs, seeds, strict=True)]
    ids = torch.tensor([[ord(text) - ord("A")] for text in seen])
    steps: list[list[Step]] = [[] for _ in envs]
    for turn in range(TURNS):
        with torch.no_grad():
            log_probs = network(input_ids=ids).logits[:, -1].float().log_softmax(-1)
        tokens = torch.multinomial(log_probs.exp(), 1)
        chosen = log_probs.gather(1, tokens).numpy()
        for number, env in enumerate(envs):
            prompt, reply = ids[number].numpy(), tokens[number].numpy()
            sample = Sample(prompt.astype(np.int32), reply.astype(np.int32), chosen[number])
            notes, text = {"state": env.state_key()}, chr(ord("A") + int(reply[0]))
            after, reward, _, _, info = env.step(text)
            steps[number].append(
                Step(seen[number], text, reward, info["score"], True, False, sample, notes)
            )
            seen[number] = after
        if turn < TURNS - 1:
            letters = torch.tensor([[ord(text) - ord("A")] for text in seen])
            ids = torch.cat([ids, tokens, letters], dim=1)
    return [
        Trajectory(
            key=str(number),
            env_id="echo",
            env_seed=seeds[number],
            task_id="echo",
            group_id=str(seeds[number]),
            attempt=number % attempts,
            steps=tuple(taken),
            final_observation="",
            reward=taken[-1].score,
            score=taken[-1].score,
            max_score=float(TURNS),
            score_norm=taken[-1].score / TURNS,
            success=taken[-1].score == TURNS,
            terminated=True,
            truncated="",
        )
        for number, taken in enumerate(steps)
    ]


def learn(name: str, seed: int, steps: int, tasks: int, attempts: int) -> list[float]:
    """Train from random weights; return the share of episodes won in each part of the steps."""
    torch.manual_seed(seed)
    config = tiny_config(Recipe(layers=1, hidden=32, key_value_heads=1, feed_forward=64))
    config.vocab_size = WORDS
    algorithm = load_algorithm(name.split()[0])
    settings = TrainSettings(
        env="toy", algorithm=name.split()[0], steps=steps, seed=seed, learning_rate=5e-3
    )
    learner = PolicyUpdater(Qwen2ForCausalLM(config), settings)
    envs = [make_env(GAME) for _ in range(tasks * attempts)]
    won = []
    for step in range(steps):
        played = play(learner.module, envs, attempts, seed * steps + step)
        won.append(float(np.mean([item.success for item in played])))
        if name.endswith("texts"):
            for taken in (taken for item in played for taken in item.steps):
                taken.notes.clear()  # type: ignore[attr-defined]
        learner.take(learner.step_rows(algorithm.credit(played, algorithm.defaults).rows))
    return [100 * float(np.mean(part)) for part in np.array_split(won, PARTS)]


def print_curves(curves: Mapping[str, Sequence[Sequence[float]]], tokens: int) -> None:
    """Print each algorithm's mean curve, of [seeds, PARTS], and its difference to GRPO."""
    base = np.mean(curves["grpo"], axis=1)
    marks = "".join(f"{tokens * part / PARTS / 1000:6.1f}" for part in range(1, PARTS + 1))
    print(f"episodes won (%), {len(base)} seeds\nthousands of tokens{marks}   all  over grpo")
    for name, runs in curves.items():
        means = np.mean(runs, axis=1)
        values = [*np.mean(runs, axis=0), means.mean()]
        line = f"{name:19}" + "".join(f"{value:6.1f}" for value in values)
        if name != "grpo" and len(base) > 1:
            gain = paired_difference(means[None], base[None])
            line += f"  {gain.mean:+.1f} [{gain.low:+.1f}, {gain.high:+.1f}], p = {gain.p:.3f}"
        print(line)


def main() -> None:
    """Train all runs and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--steps", type=int, default=64)
    parser.add_argument("--tasks", type=int, default=4, help="of a step")
    parser.add_argument("--attempts", type=int, default=16, help="at each task")
    options = parser.parse_args()
    torch.set_num_threads(1)
    sizes = (options.steps, options.tasks, options.attempts)
    names = ("grpo", "gigpo", "gigpo by texts")
    curves = {name: [learn(name, seed, *sizes) for seed in range(options.seeds)] for name in names}
    print_curves(curves, TURNS * math.prod(sizes))


if __name__ == "__main__":
    main()
