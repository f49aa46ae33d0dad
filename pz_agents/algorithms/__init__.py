"""Algorithms: each a rollout program, a credit rule, a loss and its options, in one short file.

An algorithm knows nothing about any environment, model or trainer. The table holds module names,
so that listing the algorithms imports none of them. Users name their own as ``path/file.py:Name``
or ``package.module:Name``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any

from pz_agents.algorithms.parts import Algorithm, Credit, CriticRule, Estimate
from pz_agents.methods import LEARN, METHODS, TRAINER_PLACES, trainer_name
from pz_envs.errors import ConfigError, PzError, did_you_mean
from pz_envs.imports import pause_gc

if TYPE_CHECKING:
    from pz_agents.training.trainer import Trainer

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
    "graphgpo": "pz_agents.algorithms.graphgpo:GRAPHGPO",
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
    "distill": "pz_agents.algorithms.distill:DISTILL",
}
"""Name of each algorithm and where its ``Algorithm`` is."""

TRAINERS: Mapping[str, str] = {
    **{name: TRAINER_PLACES[method.trainer] for name, method in METHODS.items()},
    **TRAINER_PLACES,
}
"""Name of each algorithm that has a ``Trainer`` of its own, and where that is.

All others train a language model alone. See ``pz_agents.methods``.
"""

_LANGUAGE_MODELS = "pz_agents.llm_rl.trainer:LanguageModelTrainer"
_ON_TRL = "pz_agents.llm_rl.trl_backend.trainer:TrlTrainer"

_pinned: dict[str, Algorithm] = {}
"""The algorithms of the runs in this process, by name; see ``pin_algorithm``."""


def is_algorithm(name: str) -> bool:
    """Return whether ``name`` is an ``Algorithm``, built in or a user's, and no agent or trainer.

    A user's file is run to find out. The answer is False if that fails.
    """
    if name in ALGORITHMS or name in _pinned:
        return True
    if ":" not in name:
        return False
    from pz_agents.sdk._external import command_prefix
    from pz_envs.catalog import load_object

    if command_prefix(name):
        return False
    try:
        return isinstance(load_object(name), Algorithm)
    except PzError:
        return False


def base_name(name: str) -> str:
    """Return the built-in algorithm that a user's takes after, and whose presets it gets.

    That is the one with its rollout program, `ppo` where it has a critic, and else `grpo`. Any
    other name is returned as it is.
    """
    name = name_algorithm(name) if name.endswith(".py") else name
    if name in ALGORITHMS or not is_algorithm(name):
        return name
    algorithm = load_algorithm(name)
    module = f"{getattr(algorithm.program, '__module__', '')}:"
    bases = (base for base, place in ALGORITHMS.items() if place.startswith(module))
    return next(bases, "ppo" if algorithm.critic else "grpo")


def learns_from_rewards(name: str) -> bool:
    """Return whether an algorithm learns from rewards, and not from an expert or a teacher."""
    return not imitates(name) and base_name(name) != "distill"


def imitates(name: str) -> bool:
    """Return whether an algorithm learns from what others said: those in ``sft.py`` do.

    A built-in algorithm is not loaded, so that reports need no torch. A user's is.
    """
    return ALGORITHMS.get(base_name(name), "").startswith("pz_agents.algorithms.sft:")


def name_algorithm(algorithm: str | Algorithm) -> str:
    """Return the name by which every process finds an algorithm, from any working folder.

    ``path/file.py`` alone stands for the file's only algorithm.

    Raises:
        ConfigError: such a file has none or several, or an object cannot be given a name.
    """
    if isinstance(algorithm, Algorithm):
        from pz_agents.sdk.object_names import name_of

        name = name_of(algorithm)
        return next((known for known, place in ALGORITHMS.items() if place == name), name)
    if algorithm.endswith(".py"):
        from pz_agents.algorithms.user_code import algorithms_in

        if len(defined := algorithms_in(algorithm)) != 1:
            raise ConfigError(
                f"Name the algorithm: {algorithm}:NAME. The file has {', '.join(defined) or 'none'}"
            )
        algorithm = f"{algorithm}:{defined[0]}"
    place, _, attribute = algorithm.rpartition(":")
    is_file = place.endswith(".py")
    return f"{Path(place).expanduser().resolve()}:{attribute}" if is_file else algorithm


def short_name(name: str) -> str:
    """Return an algorithm's name without the folders of its file."""
    place, colon, attribute = name.rpartition(":")
    return f"{Path(place).name}{colon}{attribute}"


@contextlib.contextmanager
def pin_algorithm(name: str) -> Iterator[None]:
    """Let ``load_algorithm`` return the same code meanwhile, even if the user's file is edited."""
    if ":" not in name or name in _pinned:
        yield
        return
    _pinned[name] = load_algorithm(name)
    try:
        yield
    finally:
        del _pinned[name]


@pause_gc()
def load_algorithm(name: str) -> Algorithm:
    """Return an algorithm by its name, or as ``path/file.py:Name`` or ``package.module:Name``.

    Raises:
        ConfigError: there is none of that name; the message has the nearest.
        PzError: a user's file failed while it was imported.
    """
    if name in ALGORITHMS:
        algorithm: Algorithm = resolve_name(ALGORITHMS[name])
        return algorithm
    if ":" in name or name.endswith(".py"):
        from pz_agents.algorithms.user_code import load_user_algorithm

        return _pinned.get(name) or load_user_algorithm(name_algorithm(name))
    names = (*ALGORITHMS, *METHODS, LEARN)
    nearest = did_you_mean(name.lower(), names)
    raise ConfigError(
        f"No algorithm `{name}`.{nearest} Known: {', '.join(names)}; or name "
        "your own as path/file.py:Name or package.module:Name"
    )


@pause_gc()
def load_trainer(name: str) -> type[Trainer]:
    """Return what a run of the algorithm ``name`` is made with; see ``pz_agents.training.run``."""
    trainer: type[Trainer] = resolve_name(TRAINERS.get(name, _LANGUAGE_MODELS))
    return trainer


def find_trainer(settings: Any) -> type[Trainer]:
    """Return the trainer of a run, given its settings or their plain values."""
    values = dict(settings)
    name = trainer_name(values)
    if values.get("backend") == "trl" and name not in TRAINERS:
        trainer: type[Trainer] = resolve_name(_ON_TRL)
        return trainer
    return load_trainer(name)
