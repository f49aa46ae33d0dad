"""CPU time to score a step's replies under a hint: in batches, and with one prompt a call.

    python benchmarks/speed/hinted_scores.py [--model mini] [--groups 8] [--turns 20]

The replies are free, since `model.score` knows no `choose`. Both ways score the same prompts, and
each begins with empty caches.
"""

from __future__ import annotations

import argparse
import contextlib
import logging
import time
from collections.abc import Callable

import numpy as np

from pz_agents.algorithms.context import CreditContext
from pz_agents.llm_rl.models import load_models
from pz_agents.training.run import settings_of
from pz_agents.types import LogProbs, Trajectory

REPEATS = 2


def write_hint(trajectory: Trajectory, turn: int) -> str:
    """Return advice of the usual length."""
    return f"\nAdvice:\n{trajectory.steps[turn].action}"


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--model", default="mini")
    parser.add_argument("--groups", type=int, default=8)
    parser.add_argument("--turns", type=int, default=20)
    given = parser.parse_args()
    logging.disable(logging.WARNING)
    values = {"env": "pz/ALFWorld-v0", "model": given.model, "steps": 1, "max_new_tokens": 16}
    values |= {"groups_per_step": given.groups, "max_turns": given.turns, "preset": "none"}
    player, learner, _ = load_models(settings_of(values, __name__))
    with contextlib.closing(player):
        episodes = player.play(1)
    model = player.policy
    context = CreditContext(1, None, lambda: model, learner.score_rows)
    hinted = [context._add_hints(episode, write_hint) for episode in episodes]
    samples = [sample for episode in hinted for step in episode.steps for sample in step.samples]

    def score_in_batches() -> list[LogProbs]:
        return [turn for episode in context.log_probs(episodes, write_hint) for turn in episode]

    def score_one_by_one() -> list[LogProbs]:
        return [model.score(sample.prompt_ids, [sample.token_ids])[0] for sample in samples]

    def measure(score: Callable[[], list[LogProbs]]) -> tuple[float, LogProbs]:
        model.clear_caches()
        start = time.process_time()
        log_probs = np.concatenate(score())
        return time.process_time() - start, log_probs

    pairs = [(measure(score_in_batches), measure(score_one_by_one)) for _ in range(REPEATS)]
    batched, single = (min(seconds for seconds, _ in way) for way in zip(*pairs, strict=True))
    gap = np.abs(pairs[0][0][1] - pairs[0][1][1]).max()
    print(f"{len(samples)} replies: {batched:.2f} s in batches, {single:.2f} s one by one")
    print(f"ratio {single / batched:.1f}; the log-probs differ by at most {gap:.1e}")


if __name__ == "__main__":
    main()
