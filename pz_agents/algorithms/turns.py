"""Credit that compares turns in place of episodes, as verl-agent does (Feng et al., 2025).

A turn's score is its episode's reward R, less the penalty p if that turn's reply is malformed:

    S_t = R - p_t        A_t = (S_t - mean(S)) / (std(S) + 1e-6)

with the mean and the deviation over all turns of the group. So a long episode weighs more, and in a
group without a win the malformed turns alone have a negative advantage.

A run asks for this by its settings, which ``note_settings`` writes into each turn's notes. They so
reach a built-in rule that a user's rule calls, whatever options the user's algorithm has.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from pz_agents.algorithms.credit import Advantages, Floats, Scale, gae, group_advantages
from pz_agents.algorithms.rows import TrainRow, rewards_of, rows_of
from pz_agents.types import Step, Trajectory

_OWN_REWARDS = ("reward_function", "reward_model")
NOTED_SETTINGS = ("malformed_penalty", "advantages_over", "anchor_states", *_OWN_REWARDS)

TURN_EPSILON = 1e-6
"""Added to the standard deviation of turns; verl-agent's value."""


def note_settings(trajectory: Trajectory, settings: Mapping[str, Any]) -> Trajectory:
    """Return an episode with ``settings`` in the notes of each turn."""
    steps = (replace(step, notes={**step.notes, **settings}) for step in trajectory.steps)
    return replace(trajectory, steps=tuple(steps))


def compares_turns(trajectories: Sequence[Trajectory]) -> bool:
    """Return whether these episodes are of a run with ``advantages_over=turns``."""
    steps = (step for item in trajectories for step in item.steps)
    return any(step.notes.get("advantages_over") == "turns" for step in steps)


def has_own_rewards(trajectory: Trajectory) -> bool:
    """Return whether a user's function or model has paid an episode, in place of its game."""
    return any(name in step.notes for step in trajectory.steps for name in _OWN_REWARDS)


def is_malformed(step: Step) -> bool:
    """Return whether the agent or the environment found a reply in the wrong form."""
    return bool(step.notes.get("malformed")) or step.format_error


def penalty_of(step: Step) -> float:
    """Return the run's ``malformed_penalty`` for a malformed reply, and else 0."""
    return float(step.notes.get("malformed_penalty", 0.0)) if is_malformed(step) else 0.0


def turn_scores(trajectories: Sequence[Trajectory]) -> Floats:
    """Return the scores [T] of all turns in order: the episode's reward less the turn's penalty.

    The penalty is the run's ``malformed_penalty``. The turns of a failed episode have NaN.
    """
    lengths = [len(item.steps) for item in trajectories]
    penalties = [penalty_of(step) for item in trajectories for step in item.steps]
    scores: Floats = np.repeat(rewards_of(trajectories), lengths) - np.array(penalties)
    return scores


def turn_returns(trajectories: Sequence[Trajectory], gamma: float) -> Floats:
    """Return the discounted returns [T] of all turns in order, each less its own penalty.

    No turn pays for a later turn's malformed reply. The turns of a failed episode have NaN.
    """
    turns = [(item, step) for item in trajectories for step in item.steps]
    lengths = [len(item.steps) for item in trajectories]
    rewards = [step.reward if item.status == "ok" else np.nan for item, step in turns]
    # With values of 0 and lambda 1, generalised advantages are discounted returns.
    returns, _ = gae(rewards, np.zeros(len(turns)), lengths, gamma=gamma, lam=1.0)
    penalties = [penalty_of(step) for _, step in turns]
    returns -= np.array(penalties)
    return returns


def turn_advantages(trajectories: Sequence[Trajectory], scale: Scale = "group") -> Advantages:
    """Return the advantages [T] of ``turn_scores``, each among all turns of its group."""
    groups = [item.group_id for item in trajectories for _ in item.steps]
    return group_advantages(turn_scores(trajectories), groups, scale=scale, epsilon=TURN_EPSILON)


def rows_by_turn(trajectories: Sequence[Trajectory], advantages: ArrayLike) -> list[TrainRow]:
    """Return the rows of all episodes that did not fail, given the advantages [T] of all turns.

    Turns with the advantage 0 stay: they count in the loss's mean, its KL and its entropy.
    """
    ends = np.cumsum([len(item.steps) for item in trajectories], dtype=np.intp)
    by_episode = np.split(np.asarray(advantages, np.float64), ends)[:-1]
    return [
        row
        for item, values in zip(trajectories, by_episode, strict=True)
        if item.status == "ok"
        for row in rows_of(item, values)
    ]


def split_turns(trajectories: Sequence[Trajectory]) -> Sequence[Trajectory]:
    """Return each turn as an episode of its own, whose reward is the turn's score.

    A credit rule that reads only rewards then compares turns, and gets ``malformed_penalty``. Each
    turn keeps its episode's key and group. Unless the run has ``advantages_over=turns``, the
    episodes are returned as they are.
    """
    if not compares_turns(trajectories):
        return trajectories
    turns = []
    for item in trajectories:
        for step in item.steps:
            score = item.reward - penalty_of(step)
            paid = replace(step, reward=score, notes={**step.notes, "malformed_penalty": 0.0})
            turns.append(replace(item, steps=(paid,), reward=score))
    return turns


def subtract_penalties(trajectory: Trajectory) -> Trajectory:
    """Return an episode with each turn's penalty off that turn's reward, for a critic to learn."""
    steps = (replace(step, reward=step.reward - penalty_of(step)) for step in trajectory.steps)
    return replace(trajectory, steps=tuple(steps))
