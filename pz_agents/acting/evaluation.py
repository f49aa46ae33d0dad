"""Evaluates a world model, and a prior if there is one, on held-out episodes without noise.

``evaluator_step/reward_mean`` is for both together, ``wm_reward_mean`` and ``llm_reward_mean`` for
each alone. With several games these are means, and each game also has metrics under its own name.
"""

import math
from collections.abc import Callable, Sequence

import numpy as np

from pz_agents.acting.actor import BaseActor, Mode
from pz_agents.acting.collector import PARTIAL_LISTS, Collector, mean, shows_score
from pz_agents.rollout.failures import count_failed_as_worst, select_scored
from pz_agents.training.user_functions import call_metrics
from pz_agents.types import Trajectory, drop_untold, reached_limit

_PREFIX = "evaluator_step/"

_FEWER = ("reward_mean", "score", "success")


def evaluate(
    games: Sequence[Collector],
    build_actor: Callable[[Mode, Collector], BaseActor],
    modes: Sequence[Mode] = ("both",),
    *,
    eval_metrics: str,
) -> tuple[dict[str, float], float]:
    """Play every game in each of ``modes``. The first is the one that counts.

    ``eval_metrics`` names a function that also measures the episodes of that mode.

    Returns:
        What to log, and the score by which checkpoints are compared. A failed episode counts as
        nothing gained or, in a game of costs, as the worst one.
    """
    metrics: dict[str, float] = {}
    score = 0.0
    for mode in modes:
        is_first = mode == modes[0]
        rows, played = [], []
        for game in games:
            episodes = game.evaluate(build_actor(mode, game))
            played += episodes
            row = _held_out_metrics(episodes)
            rows.append(row)
            if is_first:
                metric = "success" if game.metric == "success" else "score"
                score += row.get(metric, row["reward_mean"]) / len(games)
            if len(games) > 1:
                prefix = f"{_PREFIX}{game.name}/" + ("" if is_first else f"{mode}_")
                metrics |= {f"{prefix}{name}": row[name] for name in _FEWER if name in row}
        merged = {name: mean([row[name] for row in rows if name in row]) for name in rows[0]}
        if is_first and eval_metrics:
            merged = call_metrics(eval_metrics, played) | merged
        if is_first:
            metrics |= {f"{_PREFIX}{name}": value for name, value in merged.items()}
        if mode != "both":
            metrics |= {
                f"{_PREFIX}{mode}_{name}": merged[name] for name in _FEWER if name in merged
            }
    return metrics, score


def _held_out_metrics(played: Sequence[Trajectory]) -> dict[str, float]:
    scored = select_scored(played)
    # What was gained of the score, as in training: some environments reward other things too.
    has_score = shows_score(played[0].env_id, [episode.score for episode in played])
    gains = [episode.score if has_score else episode.reward for episode in scored]
    rewards = count_failed_as_worst(gains, scored)
    metrics = {
        "reward_mean": mean(rewards),
        "reward_max": max(rewards),
        "reward_std": float(np.std(rewards)),
        "score": mean([episode.score_norm for episode in scored]),
        "success": mean([float(episode.success) for episode in scored]),
        "truncated": mean([float(reached_limit(episode)) for episode in played]),
        "failed": float(sum(episode.status == "failed" for episode in played)),
    }
    paid = mean(count_failed_as_worst([episode.reward for episode in scored], scored))
    if any(episode.reward for episode in scored) and not math.isclose(paid, metrics["reward_mean"]):
        metrics["paid_mean"] = paid  # with the costs that are no part of the score
    notes = [step.notes for episode in played for step in episode.steps]
    if searched := [float(note["searched"]) for note in notes if "searched" in note]:
        metrics["searched"] = mean(searched)
    if partial := sum("partial_list" in note for note in notes):
        metrics[PARTIAL_LISTS] = float(partial)
    return drop_untold(metrics, played)
