"""Counts a real instruct model's valid first replies in the five environments of the R3L study.

    python benchmarks/studies/free_replies.py

Settings are the study's, but for the sizes named here. `--show` prints what the model wrote.
"""

from __future__ import annotations

import argparse
import contextlib
from typing import Any

from pz_agents.llm_rl.collector import Player
from pz_agents.models import load_model
from pz_agents.training.run import settings_of

ENVS = ("alfworld", "webshop", "scienceworld", "math", "countdown")
WAYS = {"chat": {"template": "chat"}, "coached": {}, "think": {"choose": "think"}}


def study(env: str, arguments: argparse.Namespace, **changes: Any) -> Any:
    """Return the study's settings for one environment, with four tasks."""
    given = {"preset": f"r3l-study,r3l-{env}", "model": arguments.model, "seed": arguments.seed}
    given["learning_rate"] = 1e-6
    return settings_of(given | {"groups_per_step": 4, "group_size": 4} | changes)


def play(settings: Any, model: Any, show: bool) -> list[Any]:
    """Return the episodes of the first training step."""
    with contextlib.closing(Player(settings, model)) as player:
        episodes = player.play(1)
    for episode in episodes if show else ():
        print(*(f"  {step.valid} {step.action!r}" for step in episode.steps), episode.error or "")
    return episodes


def replies(model: Any, arguments: argparse.Namespace) -> None:
    """Print how many first replies have their tag and are accepted by the game."""
    for env in arguments.envs:
        for way in arguments.ways or WAYS:
            settings = study(env, arguments, max_turns=1, max_new_tokens=192, **WAYS[way])
            steps = [episode.steps[0] for episode in play(settings, model, arguments.show)]
            valid = sum(step.valid and not step.format_error for step in steps)
            cut = sum(step.cut_replies for step in steps)
            print(f"{env} {way}: {valid} of {len(steps)} valid, {cut} cut", flush=True)


def main() -> None:
    """Measure the model that is named."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-360M-Instruct")
    parser.add_argument("--envs", nargs="+", choices=ENVS, default=ENVS)
    parser.add_argument("--ways", nargs="+", choices=WAYS)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--show", action="store_true")
    arguments = parser.parse_args()
    replies(load_model(arguments.model), arguments)


if __name__ == "__main__":
    main()
