"""Counts how many of a chat model's replies are well-formed, in six environments.

    python benchmarks/studies/reply_formats.py 'HuggingFaceTB/SmolLM3-3B?enable_thinking=false'

`zeroshot` plays the first turns of held-out tasks at temperature 1. A reply is well-formed if it
ends within the limit and has exactly one command, in its tag or box. It is valid if the game takes
that command. ScienceWorld needs Java, and WebShop the 1,000 published products.
"""

import argparse
import resource
import sys
import time
from collections.abc import Sequence
from dataclasses import replace

from pz_agents import load_model
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import Limits, run_episodes
from pz_agents.rollout.evaluate import list_held_out
from pz_agents.types import Step, Trajectory
from pz_envs.catalog import make_env
from pz_envs.replies import parse_reply
from pz_envs.textenv import TextEnv

GAMES = ("Zork1", "ALFWorld", "WebShop", "ScienceWorld")
QUESTIONS = ("Countdown", "GSM8K")
ENV_KWARGS = {"pz/WebShop-v0": {"source": "products_1000", "goals": "synthetic"}}


def make_held_out(env_id: str) -> TextEnv:
    """Make the evaluation split of an environment, with its lists of commands."""
    return make_env(env_id, purpose="eval", admissible_commands=True, **ENV_KWARGS.get(env_id, {}))


def is_cut(step: Step) -> bool:
    """Return whether a reply reached the token limit."""
    return step.cut_replies > 0


def is_well_formed(step: Step, tag: str) -> bool:
    """Return whether a reply is complete, and has one command in its tag."""
    return not is_cut(step) and parse_reply(step.action, tag, "tags").problem is None


def write_row(name: str, episodes: Sequence[Trajectory]) -> str:
    """Return an environment's row of the table."""
    tag = "answer" if name in QUESTIONS else "action"
    steps = [step for episode in episodes for step in episode.steps]
    counts = (
        len(steps),
        sum(is_well_formed(step, tag) for step in steps),
        sum(map(is_cut, steps)),
        sum(step.valid for step in steps),
        sum(episode.success for episode in episodes),
    )
    return f"| {name} | {' | '.join(map(str, counts))} |"


def main() -> None:
    """Play, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model")
    parser.add_argument("--template", default="native")
    parser.add_argument("--envs", nargs="+", choices=GAMES + QUESTIONS, default=GAMES + QUESTIONS)
    parser.add_argument(
        "--episodes", type=int, default=5, help="of a game; twice as many questions"
    )
    parser.add_argument("--turns", type=int, default=4)
    parser.add_argument("--tokens", type=int, default=320, help="the limit of a reply")
    parser.add_argument("--show", action="store_true", help="print every reply")
    args = parser.parse_args()

    agent = ZeroShot(load_model(args.model), template=args.template, max_new_tokens=args.tokens)
    specs = []
    for name in args.envs:
        count = 2 * args.episodes if name in QUESTIONS else args.episodes
        held_out = list_held_out(f"pz/{name}-v0", range(count))
        specs += [replace(spec, key=f"{name}/{spec.key}") for spec in held_out]

    start = time.monotonic()
    played: dict[str, list[Trajectory]] = {name: [] for name in args.envs}
    limits = Limits(turns=args.turns)
    for episode in run_episodes(
        agent, specs, make_env=make_held_out, limits=limits, seed=0, concurrency=20
    ):
        played[episode.key.partition("/")[0]].append(episode)
        for step in episode.steps if args.show else ():
            print(episode.key, "valid" if step.valid else "invalid", repr(step.action), flush=True)

    print("| Environment | Replies | Well-formed | Cut | Valid | Episodes won |")
    for name, episodes in played.items():
        print(write_row(name, episodes))
    unit = 1 if sys.platform == "darwin" else 1024
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit / 1e9
    print(f"{time.monotonic() - start:.0f} seconds, {peak:.1f} GB at the peak")


if __name__ == "__main__":
    main()
