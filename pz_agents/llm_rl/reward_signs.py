"""Notices rewards that are missing: from a reward function, or from an environment that scores."""

import logging
from collections.abc import Sequence

from pz_agents.config import Settings
from pz_agents.errors import AgentError, FailureBudgetError
from pz_agents.prompting.reflect_retry import RetryOptions
from pz_agents.rollout.loop import FailureBudget
from pz_agents.rollout.request_log import NO_CALL_CAUSES
from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError
from pz_envs.families import short_name

_logger = logging.getLogger(__name__)


class RewardSigns:
    """Watches the rewards of a run's steps, and warns once."""

    def __init__(self) -> None:
        self._budget = FailureBudget()
        self._is_settled = self._has_finished = False
        self._games_with_wins: set[str] = set()

    def check_played(self, played: Sequence[Trajectory], *, is_last_chance: bool) -> None:
        """Stop a run that would end without a finished episode; a short one has no failure budget.

        Raises:
            FailureBudgetError: all episodes so far have failed, and these were its last chance.
        """
        self._has_finished |= any(episode.status != "failed" for episode in played)
        if played and is_last_chance and not self._has_finished:
            raise FailureBudgetError(
                f"all episodes of the run failed. The last: {played[-1].error}"
            )

    def check_functions(self, played: Sequence[Trajectory], paid: Sequence[Trajectory]) -> None:
        """Count the episodes that failed because the user's function or model gave no reward.

        Raises:
            FailureBudgetError: so many did that the run is broken.
        """
        asked = [after for before, after in zip(played, paid, strict=True) if before.status == "ok"]
        failed = [episode for episode in asked if episode.status == "failed"]
        if failed and not self._is_settled:
            self._is_settled = True
            _logger.warning(
                "%d of this step's %d episodes count as failed, first %s: %s",
                *(len(failed), len(paid), failed[0].key, failed[0].error),
            )
        self._budget.add(asked)

    def check_environment(self, played: Sequence[Trajectory]) -> None:
        """Warn if episodes succeed or gain score although no step has ever had a reward."""
        self._is_settled |= any(step.reward for episode in played for step in episode.steps)
        if not self._is_settled and any(map(_makes_progress, played)):
            self._is_settled = True
            _logger.warning(
                "the environment reports success or a rising score, but every reward is 0, and "
                "only rewards are learned from. Set `reward` in the Outcome of each step"
            )

    def check_wins(self, played: Sequence[Trajectory], algorithm: str) -> None:
        """Stop an ``algorithm`` that learns from wins in a game that reports none.

        Raises:
            ConfigError: a game has paid as for a win, and never reported one.
        """
        self._games_with_wins |= {episode.env_id for episode in played if episode.success}
        for episode in played:
            if episode.env_id not in self._games_with_wins and _may_have_won(episode):
                raise ConfigError(
                    f"{algorithm} learns from wins, and {short_name(episode.env_id)} has paid a "
                    "reward but reported no win, so every attempt would count as lost. Report wins "
                    'as `info["success"]` or `Outcome.success`, with the `max_score` of a win, or '
                    "take grpo, which needs only rewards"
                )


def needs_wins(options: Settings) -> bool:
    """Return whether an algorithm with these options learns from an episode's ``success``."""
    return isinstance(options, RetryOptions) or getattr(options, "accept", None) == "success"


def check_first_step(played: Sequence[Trajectory], agent: str) -> None:
    """Stop a run whose first episodes show that it cannot learn.

    Raises:
        FailureBudgetError: all of them failed.
        AgentError: a user's agent never called the model.
    """
    if played and all(episode.status == "failed" for episode in played):
        raise FailureBudgetError(
            f"all {len(played)} episodes of the first step failed. The first: {played[0].error}"
        )
    if played and agent != "zeroshot" and not any(episode.replies for episode in played):
        raise AgentError(
            f"the {len(played)} episodes of the first step made no call to the model, so there is "
            f"nothing to train. {NO_CALL_CAUSES}"
        )


def _may_have_won(episode: Trajectory) -> bool:
    """Return whether an episode has the maximum score, or a reward in a game without a maximum."""
    return episode.score >= episode.max_score if episode.max_score else bool(episode.reward)


def _makes_progress(episode: Trajectory) -> bool:
    return episode.success or len({step.score for step in episode.steps}) > 1
