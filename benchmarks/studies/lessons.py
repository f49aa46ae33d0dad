"""Teaches SmolLM2-135M in ALFWorld with one step of its lessons left out.

    python benchmarks/studies/lessons.py --without hindsight|mistakes [--seed 32] [--runs runs]

Without hindsight labels the warm start itself is the tutor. Without mistakes the model imitates the
tutor's greedy wins, and has no soft targets either. All else is as in the row "SmolLM2 taught" of
the table `from-rewards`. It takes 30 to 50 CPU-minutes.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

import pz_agents
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.warm_start.actor import WarmActor
from pz_agents.acting.warm_start.policy import WarmPolicy
from pz_agents.priorzero.text import phases
from pz_agents.priorzero.text.recovery import Lesson
from pz_agents.priorzero.text.shortening import PlayTasks, read_best
from pz_agents.priorzero.text.with_model import load_taught_player
from pz_agents.rollout import Limits
from pz_agents.worldmodel.texts import Texts

ENV = "pz/ALFWorld-v0"
GAMES = 67
LIMITS = Limits(turns=50, invalid_streak=5, repeats=5)


def play_greedy_lessons(
    play: PlayTasks, tutor: WarmPolicy, settings: PlaySettings, seeds: Sequence[int], _: object
) -> list[Lesson]:
    """Return the wins of the tutor's likeliest commands."""
    actor = WarmActor(tutor, Texts(), settings, settings.slots)
    return [Lesson(episode) for episode in read_best(play(actor, seeds), actor.texts)]


WITHOUT = {
    "hindsight": patch.object(phases, "fit_tutor", lambda play, teacher, policy, settings: policy),
    "mistakes": patch.object(phases, "play_lessons", play_greedy_lessons),
}


def teach(without: str, seed: int, run: Path) -> None:
    """Train in ``run``, without the first trial and the guided search, which teach nothing."""
    with WITHOUT[without]:
        pz_agents.train(
            algorithm="planner",
            env=ENV,
            model="HuggingFaceTB/SmolLM2-135M-Instruct",
            seed=seed,
            max_turns=LIMITS.turns,
            verdict_episodes=0,
            teaching={"trial": False, "stop_early": False, "guided_steps": 0},
            out=run,
        )


def main() -> None:
    """Teach the model, and print how it plays the first half of the unseen games alone."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--without", choices=WITHOUT, required=True)
    parser.add_argument("--seed", type=int, default=32)
    parser.add_argument("--runs", type=Path, default=Path("runs"))
    given = parser.parse_args()
    run = given.runs / f"without-{given.without}-{given.seed}"
    teach(given.without, given.seed, run)
    agent = load_taught_player(run, mode="zeroshot")
    wins = []
    for episode in pz_agents.play_held_out(
        agent, ENV, GAMES, env_kwargs={"split": "valid_unseen"}, limits=LIMITS, concurrency=14
    ):
        wins.append(episode.success)
        outcome = "won" if episode.success else "lost"
        print(f"{episode.task_id}: {outcome} in {len(episode.steps)} turns", flush=True)
    print(f"won {sum(wins)} of {len(wins)}")


if __name__ == "__main__":
    main()
