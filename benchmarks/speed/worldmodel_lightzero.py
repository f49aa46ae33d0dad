"""LightZero 0.2.0's UniZero as the peer of ``worldmodel.py``, which starts this script.

LightZero needs NumPy 1, so it has an environment of its own, best with the same torch as pz's:

    python -m venv lightzero && lightzero/bin/pip install LightZero==0.2.0 transformers

Reads a line, a number of roots or ``update``, does that work once, and answers with its CPU
seconds. Observations are vectors that an MLP reads: LightZero's text encoder, BERT, would take far
longer than all the rest. Drawing a batch from its replay is left out as well.
"""

from __future__ import annotations

import functools
import os
import sys
import time
from collections.abc import Callable
from typing import Any

import numpy as np
import torch

WIDTH, COMMANDS, SIMULATIONS, WINDOWS, HORIZON = 512, 20, 25, 64, 10


def make_policy(roots: int) -> Any:
    """Return LightZero's policy with the sizes of pz's default world model."""
    from lzero.policy.unizero import UniZeroPolicy

    config = UniZeroPolicy.default_config()
    config.update(cuda=False, device="cpu", on_policy=False, use_wandb=False)
    config.update(num_simulations=SIMULATIONS, batch_size=WINDOWS, evaluator_env_num=roots)
    config.model.update(
        model_type="mlp", observation_shape=WIDTH, action_space_size=COMMANDS, norm_type="LN"
    )
    config.model.world_model_cfg.update(
        obs_type="vector", embed_dim=WIDTH, action_space_size=COMMANDS, env_num=roots
    )
    return UniZeroPolicy(config, enable_field=["learn", "collect", "eval"])


def prepare_search(roots: int) -> Callable[[], object]:
    """Return a turn: a new observation at every root, then the search."""
    policy, turns = make_policy(roots), iter(range(sys.maxsize))

    def search() -> None:
        answers = policy.eval_mode.forward(
            torch.randn(roots, WIDTH),
            np.ones((roots, COMMANDS)),
            [-1] * roots,
            timestep=np.full(roots, next(turns)),
        )
        assert sum(answers[0]["visit_count_distributions"]) == SIMULATIONS

    return search


def prepare_update() -> Callable[[], object]:
    """Return an update, with the pass of the target network that its replay makes for values."""
    policy, random = make_policy(8), np.random.default_rng(0)
    shape = (WINDOWS, HORIZON + 1)
    observations = torch.randn(*shape, WIDTH)
    actions = random.integers(COMMANDS, size=(WINDOWS, HORIZON))
    turns, ones = np.tile(np.arange(HORIZON), (WINDOWS, 1)), np.ones(WINDOWS)
    flat = observations.flatten(1).numpy()
    batch = [flat, actions, actions, np.ones(shape), np.arange(WINDOWS), ones, ones, turns]
    targets = [*random.random((2, *shape)), np.full((*shape, COMMANDS), 1 / COMMANDS)]

    def update() -> None:
        target = policy._target_model
        target.eval()
        with torch.no_grad():
            target.initial_inference(observations.flatten(0, 1), actions, start_pos=turns)
        policy.learn_mode.forward([batch, targets, 0])

    return update


@functools.lru_cache(maxsize=1)
def prepare(task: str) -> Callable[[], object]:
    """Return the work that a line asks for."""
    return prepare_update() if task == "update" else prepare_search(int(task))


def main() -> None:
    """Answer lines until the input ends."""
    torch.set_num_threads(1)
    with os.fdopen(os.dup(1), "w") as answers:
        os.dup2(2, 1)  # LightZero prints
        for line in sys.stdin:
            work = prepare(line.strip())
            began = time.process_time()
            work()
            print(time.process_time() - began, file=answers, flush=True)


if __name__ == "__main__":
    main()
