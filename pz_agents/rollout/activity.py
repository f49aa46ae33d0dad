"""Counts turns and episodes while they are played, for whoever shows progress.

Only what this process plays is counted, not the episodes of workers.
"""

import contextvars
from collections.abc import Callable
from dataclasses import dataclass

from pz_agents.runtime.deadline import check_deadline


@dataclass(slots=True)
class Activity:
    """What has been played so far.

    Attributes:
        on_turn: called with the counts after each turn.
        episodes: those that have ended.
        live_turns: turns of the episodes that have not ended.
        invalid: turns whose action the environment refused.
        replies, cut_replies: a language model's replies, and those that ended at the token limit.
        has_reward: whether a turn has earned a positive reward.
    """

    on_turn: Callable[[Activity], None] | None = None
    episodes: int = 0
    turns: int = 0
    live_turns: int = 0
    invalid: int = 0
    replies: int = 0
    cut_replies: int = 0
    has_reward: bool = False


current: contextvars.ContextVar[Activity | None] = contextvars.ContextVar("activity", default=None)
"""Where turns are counted; None: nowhere."""


def count_turn(*, valid: bool = True, replies: int = 0, cut_replies: int = 0) -> None:
    """Count a turn that the environment has answered. A deadline may end the play here."""
    check_deadline()
    if (activity := current.get()) is None:
        return
    activity.turns += 1
    activity.live_turns += 1
    activity.invalid += not valid
    activity.replies += replies
    activity.cut_replies += cut_replies
    if activity.on_turn is not None:
        activity.on_turn(activity)


def note_reward(reward: float) -> None:
    """Note what a turn has earned."""
    if reward > 0 and (activity := current.get()) is not None:
        activity.has_reward = True


def count_episode(turns: int) -> None:
    """Count an episode that has ended after ``turns`` turns."""
    if (activity := current.get()) is not None:
        activity.episodes += 1
        activity.live_turns = max(activity.live_turns - turns, 0)
