"""A small run in the layouts of the presets for GPUs, for ``pz-agents doctor gpu``.

It trains ``tiny`` for two steps with an engine and an FSDP2 rank on each of up to two GPUs, or on
the CPU. With a GPU it then trains an adapter beside one engine. In the second step the engines must
sample with the weights of the first.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pz_agents.cluster.placement import local_devices
from pz_agents.llm_rl.modes import train_both
from pz_agents.training.metrics import read_metrics
from pz_agents.training.settings import TrainSettings
from pz_agents.training.verdict import warning_signs
from pz_envs.errors import InfraError

_MOST_GAP = 1.0
"""Nats between an engine's log-prob and the learner's. Rounding gives less, old weights more."""

_RUN: dict[str, Any] = {
    "env": "pz/NumberLine-v0",
    "model": "tiny",
    "steps": 2,
    "groups_per_step": 2,
    "group_size": 4,
    "max_turns": 1,
    "max_new_tokens": 8,
    "learning_rate": 0.02,  # so that one update changes every answer
    "warmup_updates": 0,
    "reward_function": f"{__name__}:alternate",
    "colocate_all": True,
    "engine_memory": 0.3,
}


def rehearse(folder: Path) -> str:
    """Train in ``folder``, which keeps the logs, and return what was done.

    Raises:
        PzError: a process failed, nothing was learned, or an engine answers with old weights.
    """
    # This run is not meant to learn, so advice on its settings would only confuse.
    logging.getLogger(warning_signs.__name__).setLevel(logging.ERROR)
    gpus = min(len(local_devices()), 2)
    count = max(gpus, 1)
    _train(folder / "ranks", engines=count, learner_ranks=0)
    done = (
        f"trained 2 steps with {count} x (FSDP2 rank + engine) on {'GPUs' if gpus else 'the CPU'}"
    )
    if not gpus:
        return done
    _train(folder / "adapter", engines=1, lora_rank=8)
    return f"{done}, and 2 steps of an adapter"


def alternate(completions: Sequence[Any], **_: Any) -> list[float]:
    """Return rewards that differ within every group, so that no update is skipped."""
    return [float(number % 2) for number in range(len(completions))]


def _train(folder: Path, **layout: Any) -> None:
    train_both(TrainSettings(**_RUN, **layout), folder)
    last = read_metrics(folder / "metrics.jsonl")[-1]
    if last["skipped_updates"]:
        raise InfraError(f"an update was skipped, with the loss {last['loss']}; see {folder}")
    if not last["engine_gap"] < _MOST_GAP:
        raise InfraError(
            f"after new weights, a log-prob of an engine is {last['engine_gap']:.2f} nats from the "
            f"learner's, so it does not sample with them; see {folder}"
        )
