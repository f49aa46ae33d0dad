"""Rollout programs: from tasks to the episodes an algorithm learns from.

A program knows no environment and no model; it decides which episodes are played for each task,
under which keys and in which groups, and yields them as they end.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from pz_agents.config import Settings
from pz_agents.protocols import Agent
from pz_agents.rollout.episode import EpisodeSpec, KeptSlots, Limits, MakeEnv
from pz_agents.rollout.loop import run_episodes
from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError


@dataclass(frozen=True, slots=True)
class Task:
    """One instance to play; ``group_id`` is unique within a run and names the group's rollouts."""

    env_id: str
    env_seed: int
    group_id: str

    def spec(self, attempt: int) -> EpisodeSpec:
        """Return the episode that is one attempt at this instance."""
        key = f"{self.group_id}/{attempt}"
        return EpisodeSpec(key, self.env_id, self.env_seed, self.group_id, attempt)


@dataclass(frozen=True, slots=True)
class RolloutContext:
    """What every program needs; the fields mean what they mean in ``run_episodes``.

    ``group_size`` is the number of rollouts a task. ``options`` are the algorithm's own, for
    programs that have any. Without ``needs_log_probs`` a program may leave samples unscored whose
    prompts it has changed.

    ``step`` is the number of the training step, from 1. ``state`` is a copy of the algorithm's
    state after the step before, or None; what a program changes in it is dropped.
    """

    agent: Agent
    make_env: MakeEnv
    limits: Limits
    seed: int
    concurrency: int = 16
    group_size: int = 8
    options: Settings | None = None
    kept: KeptSlots | None = None
    together: bool = False
    needs_log_probs: bool = True
    step: int = 1
    state: Any = None
    _kept_for: MakeEnv | None = field(default=None, repr=False, compare=False)

    def __post_init__(self) -> None:
        # `replace` copies this, so `play` knows if a program has replaced `make_env` since.
        object.__setattr__(self, "_kept_for", self.kept and (self._kept_for or self.make_env))

    def play(
        self, specs: Iterable[EpisodeSpec], agent: Agent | None = None
    ) -> Iterator[Trajectory]:
        """Play episodes as ``run_episodes`` does, with ``agent`` in place of the context's own."""
        return run_episodes(
            agent or self.agent,
            specs,
            make_env=self.make_env,
            limits=self.limits,
            seed=self.seed,
            concurrency=self.concurrency,
            kept=self.kept if self.make_env is self._kept_for else None,
            together=self.together,
        )


Program = Callable[[RolloutContext, Sequence[Task]], Iterator[Trajectory]]


def single(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
    """Play ``group_size`` independent episodes of each task; keys are ``group_id/attempt``.

    Raises:
        ConfigError: ``group_size`` is below 1, or two tasks share a ``group_id``.
    """
    if context.group_size < 1:
        raise ConfigError(f"group_size must be at least 1; got {context.group_size}")
    specs = (task.spec(attempt) for task in tasks for attempt in range(context.group_size))
    return context.play(specs)
