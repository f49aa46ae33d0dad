"""The metrics of a training step's episodes."""

from collections.abc import Sequence

import numpy as np

from pz_agents.algorithms.returning import count_scout_turns, has_returned
from pz_agents.algorithms.turns import is_malformed
from pz_agents.prompting.reflect_retry import pivot_of
from pz_agents.rollout.request_log import count_without_call
from pz_agents.types import COPIES, REPLAY, Trajectory, drop_untold, reached_limit, share_cut


def episode_metrics(trajectories: Sequence[Trajectory], version: int) -> dict[str, float]:
    """Return means over the step's episodes; a failed one counts as reward 0, no success.

    Where a program also retries and reflects, the means are over its first attempts alone.
    ``reward`` and ``success`` are also only of those that began at the game's start.
    ``episodes`` counts all that the model played, retries and rejected groups too, and
    ``played_turns`` all turns that were sent to the game.
    ``invalid_actions`` is the share of actions that were refused, and ``well_formed`` that of the
    model's replies that had the form which the agent and the environment ask for.

    ``cut_replies`` is the share of replies that ended at their greatest length, ``truncated`` that
    of episodes that a limit ended (``truncated_turns``, ``_tokens`` and ``_time`` say which), and
    ``staleness`` how many updates the episodes' weights are behind ``version``. Where an engine
    reports it, ``cached_share`` is the share of prompt tokens that came from its prefix cache.
    ``tool_calls`` are those of an episode, and ``tool_errors`` is the share of them that raised.
    """
    first = [item for item in trajectories if item.kind == "base"]
    whole = [item for item in first if not has_returned(item)]
    played = [item for item in trajectories if not item.kind.endswith(COPIES)]
    steps = [step for item in trajectories for step in item.steps]
    versions = [sample.version for step in steps for sample in step.samples]
    metrics = {
        "episodes": float(sum(item.kind != REPLAY for item in played)),
        "played_turns": float(
            sum(len(item.steps) - pivot_of(item) + count_scout_turns(item) for item in played)
        ),
        "reward": _mean([item.reward for item in whole]),
        "reward_std": float(np.std([item.reward for item in whole] or [0.0])),
        "success": _mean([float(item.success) for item in whole]),
        "turns": _mean([float(len(item.steps)) for item in first]),
        "sampled_tokens": float(sum(item.sampled_tokens for item in trajectories)),
        "cut_replies": share_cut(first),
        "invalid_actions": _mean([float(not step.valid) for item in first for step in item.steps]),
        "truncated": _mean([float(reached_limit(item)) for item in first]),
        **{
            f"truncated_{limit}": _mean([float(item.truncated == limit) for item in first])
            for limit in ("turns", "tokens", "time")
        },
        "failed": float(sum(item.status == "failed" for item in trajectories)),
        "staleness": version - _mean([float(number) for number in versions]) if versions else 0.0,
    }
    if answered := [step for item in first for step in item.steps if step.replies]:
        metrics["well_formed"] = _mean([float(not is_malformed(step)) for step in answered])
    if any("tool_calls" in step.notes for step in steps):
        notes = [step.notes for item in first for step in item.steps]
        calls = sum(len(note.get("tool_calls", ())) for note in notes)
        metrics["tool_calls"] = calls / max(len(first), 1)
        if any("tool_errors" in note for note in notes):
            metrics["tool_errors"] = sum(n.get("tool_errors", 0) for n in notes) / max(calls, 1)
    reported = [
        (step.notes["cached_tokens"], len(step.sample.prompt_ids))
        for item in first
        for step in item.steps
        if step.sample and "cached_tokens" in step.notes
    ]
    if reported:
        cached, read = map(sum, zip(*reported, strict=True))
        metrics["cached_share"] = cached / read
    return drop_untold(metrics | count_without_call(first), first)


def share_of_identical_groups(trajectories: Sequence[Trajectory]) -> float:
    """Return the share of groups in which all first attempts gave the same replies."""
    replies: dict[str, set[tuple[str, ...]]] = {}
    for item in trajectories:
        if item.kind == "base" and item.steps:
            said = ((step.action, *step.notes.get("tool_calls", ())) for step in item.steps)
            replies.setdefault(item.group_id, set()).add(sum(said, ()))
    return _mean([float(len(different) == 1) for different in replies.values()])


def _mean(values: Sequence[float]) -> float:
    return sum(values) / max(len(values), 1)
