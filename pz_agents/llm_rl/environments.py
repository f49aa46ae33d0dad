"""The environments of a language-model run, and how its tasks are dealt to them."""

import bisect
import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pz_agents.data.env import env_row
from pz_agents.policy_records.evaluation import evaluation_of_settings
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.training.settings import EnvShare, TrainSettings
from pz_envs._records.splits import warn_once
from pz_envs.families import EnvRow

_GOLDEN = (5**0.5 - 1) / 2
"""Its multiples, modulo 1, spread evenly over [0, 1)."""


@dataclass(frozen=True, slots=True)
class RunEnv:
    """One environment of a run, with the run's defaults filled in."""

    env: str
    weight: float
    env_kwargs: dict[str, Any]
    max_turns: int
    name: str
    """What its metrics begin with: its title, with a number where several have that title."""

    @property
    def row(self) -> EnvRow:
        """Its row of the catalogue."""
        return env_row(self.env)


def list_environments(settings: TrainSettings) -> list[RunEnv]:
    """Return the run's ``env`` and then its further ``envs``.

    The first entry of ``envs`` that names ``env`` is that one. All such entries get the run's
    ``env_kwargs`` below their own.

    Raises:
        ConfigError: one does not exist.
    """
    main = env_row(settings.env).id
    shares = list(settings.envs)
    listed = next((i for i, share in enumerate(shares) if env_row(share.env).id == main), None)
    first = EnvShare(env=settings.env) if listed is None else shares.pop(listed)
    shares.insert(0, first.model_copy(update={"env": settings.env}))
    rows = [env_row(share.env) for share in shares]
    titles = [row.title for row in rows]
    environments = []
    for index, (share, row) in enumerate(zip(shares, rows, strict=True)):
        number = f"-{titles[: index + 1].count(row.title)}" if titles.count(row.title) > 1 else ""
        kwargs = {**(settings.env_kwargs if row.id == main else {}), **share.env_kwargs}
        turns = share.max_turns or settings.max_turns
        environments.append(RunEnv(share.env, share.weight, kwargs, turns, row.title + number))
    for key, value in settings.env_kwargs.items():
        played = zip(environments, rows, strict=True)
        if all(item.env_kwargs[key] != value for item, row in played if row.id == main):
            warn_once(
                f"`env_kwargs.{key}` ({value!r}) has no effect: `envs` lists {titles[0]} with "
                "another value. To train on both, list both in `envs`"
            )
    return environments


def evaluation_in(settings: TrainSettings, environment: RunEnv) -> Evaluation:
    """Return how a run plays the held-out episodes of one of its environments."""
    return evaluation_of_settings(
        settings.resolved(),
        env=environment.row.id,
        env_kwargs=environment.env_kwargs,
        turns=environment.max_turns,
    )


def deal_task(weights: Sequence[float], batch: int, place: int, tasks: int) -> int:
    """Return the index of the environment that task ``place`` of a batch of ``tasks`` is from.

    This is systematic sampling: every batch has each environment's share up to one task, and the
    remainders even out over the batches.
    """
    bounds = list(itertools.accumulate(weights))
    point = (place + batch * _GOLDEN % 1) / tasks * bounds[-1]
    return min(bisect.bisect(bounds, point), len(bounds) - 1)
