"""Algorithms: each a rollout program, a credit rule, a loss and its options, in one short file.

An algorithm knows nothing about any environment, model or trainer. The table holds module names,
so that listing the algorithms imports none of them.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from pz_agents.config import Settings
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.imports import pause_gc

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from pz_agents.algorithms.losses import Loss
    from pz_agents.algorithms.rows import TrainRow
    from pz_agents.rollout.programs import Program
    from pz_agents.training.trainer import Trainer
    from pz_agents.types import Trajectory

__all__ = [
    "ALGORITHMS",
    "TRAINERS",
    "Algorithm",
    "Credit",
    "CriticRule",
    "Estimate",
    "imitates",
    "load_algorithm",
    "load_trainer",
]

ALGORITHMS: Mapping[str, str] = {
    "grpo": "pz_agents.algorithms.grpo:GRPO",
    "gigpo": "pz_agents.algorithms.gigpo:GIGPO",
    "dapo": "pz_agents.algorithms.dapo:DAPO",
    "opmd": "pz_agents.algorithms.opmd:OPMD",
    "opmd-reweight": "pz_agents.algorithms.opmd:OPMD_REWEIGHT",
    "raft": "pz_agents.algorithms.raft:RAFT",
    "raft-pp": "pz_agents.algorithms.raft:RAFT_PP",
    "r3l": "pz_agents.algorithms.r3l:R3L",
    "r3l-trinity-fork": "pz_agents.algorithms.r3l:R3L_TRINITY_FORK",
    "r3l-trinity-release": "pz_agents.algorithms.r3l:R3L_TRINITY_RELEASE",
    "dr-grpo": "pz_agents.algorithms.grpo:DR_GRPO",
    "rloo": "pz_agents.algorithms.grpo:RLOO",
    "gspo": "pz_agents.algorithms.grpo:GSPO",
    "cispo": "pz_agents.algorithms.grpo:CISPO",
    "grpo-shuffled": "pz_agents.algorithms.grpo:GRPO_SHUFFLED",
    "ppo": "pz_agents.algorithms.ppo:PPO",
    "sft": "pz_agents.algorithms.sft:SFT",
    "more-sft": "pz_agents.algorithms.sft:SFT",
    "dagger": "pz_agents.algorithms.sft:DAGGER",
}
"""Name of each algorithm and where its ``Algorithm`` is."""

TRAINERS: Mapping[str, str] = {
    "unizero": "pz_agents.unizero.trainer:UniZeroTrainer",
    "priorzero": "pz_agents.priorzero.trainer:PriorZeroTrainer",
    "priorzero-ppo": "pz_agents.priorzero.ppo_trainer:PpoTrainer",
    "drrn": "pz_agents.baselines.drrn:DrrnTrainer",
    "graph": "pz_agents.baselines.graph:GraphTrainer",
}
"""Name of each algorithm that chooses from lists of commands, and where its ``Trainer`` is.

All others train a language model alone.
"""

_LANGUAGE_MODELS = "pz_agents.llm_rl.trainer:LanguageModelTrainer"


class Credit(NamedTuple):
    """The rows worth training on, and figures about the groups they came from."""

    rows: Sequence[TrainRow]
    stats: Mapping[str, float]


class Estimate(NamedTuple):
    """Rows with advantages, the returns [L] of each row's tokens, and figures about them."""

    rows: Sequence[TrainRow]
    returns: Sequence[NDArray[np.float32]]
    stats: Mapping[str, float]


class CriticRule(NamedTuple):
    """How a critic is used.

    estimate: rows, the values [L] of each row's tokens, the values of what came after
    trajectories that were cut short, and the options to advantages and returns.
    loss: ``loss(values, old_values, returns, mask, totals, options)``, one micro-batch's share.
    """

    estimate: Callable[..., Estimate]
    loss: Callable[..., Loss]


class Algorithm(NamedTuple):
    """The four parts of an algorithm, and a fifth where it has a critic.

    program: plays episode specs and yields finished trajectories (``pz_agents.rollout.programs``).
    credit: trajectories of one step and the options to rows with advantages.
    loss: ``loss(tokens, options)``, one micro-batch's share of the loss.
    defaults: the options with their default values; users change them under ``options``. Their
        class says what else is to be known: ``selects_by_reward`` is true where a reward that
        reaches a mark decides what is learned from, ``RetryOptions`` are those of an algorithm that
        reflects.
    critic: how its critic is used; the advantages are then the critic's and not the credit's.
    """

    program: Program
    credit: Callable[[Sequence[Trajectory], Any], Credit]
    loss: Callable[..., Loss]
    defaults: Settings
    critic: CriticRule | None = None


def imitates(name: str) -> bool:
    """Return whether an algorithm learns from what others said: those in ``sft.py`` do.

    The algorithm is not loaded, so that reports need no torch.
    """
    return ALGORITHMS.get(name, "").startswith("pz_agents.algorithms.sft:")


@pause_gc()
def load_algorithm(name: str) -> Algorithm:
    """Return the algorithm called ``name``.

    Raises:
        ConfigError: there is none of that name; the message has the nearest.
    """
    if name not in ALGORITHMS:
        names = (*ALGORITHMS, *TRAINERS)
        known = ", ".join(names)
        raise ConfigError(f"No algorithm `{name}`.{did_you_mean(name, names)} Known: {known}")
    module, attribute = ALGORITHMS[name].split(":")
    algorithm: Algorithm = getattr(importlib.import_module(module), attribute)
    return algorithm


@pause_gc()
def load_trainer(name: str) -> type[Trainer]:
    """Return what a run of the algorithm ``name`` is made with; see ``pz_agents.training.run``."""
    module, attribute = TRAINERS.get(name, _LANGUAGE_MODELS).split(":")
    trainer: type[Trainer] = getattr(importlib.import_module(module), attribute)
    return trainer
