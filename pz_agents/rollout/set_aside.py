"""Training tasks that a run sets aside, so that its best checkpoint is not chosen on the test.

In a finite set a seed's remainder decides the task, and the first tasks are set aside. Where each
seed makes a task, or the set is tiny, evaluations only play other seeds than training does.
"""

import contextlib
from typing import Literal, NamedTuple

from pz_agents.rollout.episode import MakeEnv

_MOST_SHARE = 0.2
FAR_SEED = 2**29
"""Below the seeds of held-out episodes."""


class SetAside(NamedTuple):
    """Of a game's training ``tasks``, the first ``kept`` are played by ``episodes`` episodes."""

    tasks: int
    kept: int
    episodes: int

    @property
    def first_seed(self) -> int:
        """The environment seed of the first of these episodes; the others follow it."""
        return FAR_SEED - FAR_SEED % self.tasks

    def avoid(self, seed: int) -> int:
        """Return a training seed near ``seed`` whose task is not set aside."""
        return seed - seed % self.tasks + self.kept + seed % (self.tasks - self.kept)


def set_tasks_aside(make: MakeEnv, env_id: str, episodes: int | Literal["all"]) -> SetAside:
    """Return the tasks for evaluations of so many ``episodes``: at most a fifth of a finite set."""
    with contextlib.closing(make(env_id)) as env:
        tasks = len(env.task_range or (0,))
    wanted = tasks if episodes == "all" else episodes
    count = min(wanted, int(_MOST_SHARE * tasks))
    return SetAside(tasks, count, count or wanted)
