"""The CPU time of a turn of ``priorzero`` with smollm2, beside that of an earlier checkout.

Both sides have the preset ``quick``, the prompt of kind ``score`` and a history of 25. A turn is
the prior's scores and the search, on one thread. After it the game goes on with the command of
Zork I's walkthrough, so both sides see the same states. They take turns, each in its own process.
The game's own time is not counted, nor is one turn before the start, which loads the sampler.

    python benchmarks/speed/prior_turn.py [--old CHECKOUT] [--turns 100] [--jump 13]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

HISTORY = 25


def answer_turns(language: dict[str, Any]) -> None:
    """Choose a command in each state on standard input, and print the CPU time that it took."""
    import numpy as np
    import torch

    from pz_agents.models import load_model
    from pz_agents.priorzero import agent

    if "Actor" in vars(agent):  # where the earlier checkout has them
        actor_class, make_world_model = agent.Actor, agent.make_world_model
    else:
        from pz_agents.unizero.actor import Actor as actor_class
        from pz_agents.unizero.policy_files import make_world_model

    from pz_agents.training.run import settings_of

    torch.set_num_threads(1)
    values = {
        "algorithm": "priorzero",
        "env": "pz/Zork1-v0",
        "preset": "none,quick",
        "device": "cpu",
        "max_turns": 1000,
    }
    settings = settings_of({**values, "language": language})
    prior = settings.prior(load_model(language["model"], device="cpu"))
    world, texts = make_world_model(settings)
    actor = actor_class(world.eval(), texts, settings, slots=1, explore=True, prior=prior)
    random = np.random.default_rng(0)
    for line in sys.stdin:
        observation, info, before = json.loads(line)
        began = time.process_time()
        position = actor.position(0, observation, info, before and texts.intern(before))
        (choice,) = actor.choose([position], [random])
        seconds = time.process_time() - began
        if not choice.statistics["llm_success"]:
            sys.exit("the prior failed, so this turn's time means nothing")
        print(seconds, flush=True)


def walk_through(turns: int) -> Iterator[str]:
    """Yield a state to warm up with, then ``turns`` states of the walkthrough, as JSON."""
    from pz_envs import make_env

    warm_up = {"instruction": "Play.", "score": 0, "admissible_commands": ["wait", "go in"]}
    yield json.dumps(["A door.", warm_up, None])
    with closing(make_env("pz/Zork1-v0", admissible_commands=True)) as env:
        (observation, info), command = env.reset(seed=0, options={"expert": True}), None
        for _ in range(turns):
            yield json.dumps([observation, {name: info[name] for name in warm_up}, command])
            command = env.expert_action()
            observation, _, _, _, info = env.step(command)


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--old", type=Path, help="a checkout of bd5dc47; it takes some minutes")
    parser.add_argument("--turns", type=int, default=100)
    parser.add_argument("--jump", type=int, default=13, help="language.history_jump of this side")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.child:
        return answer_turns(json.loads(options.child))
    if options.old and not (options.old / "pz_agents").is_dir():
        parser.error(f"{options.old} is no checkout of pz: it has no folder pz_agents")

    from pz_agents.models import model_folder

    language = {"model": str(model_folder("smollm2")), "kind": "score", "history": HISTORY}
    sides = {"new": (Path(__file__).parents[2], {**language, "history_jump": options.jump})}
    if options.old:
        sides["old"] = (options.old, language)
    seconds: dict[str, list[float]] = {name: [] for name in sides}
    with ExitStack() as stack:
        children = {
            name: stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-P", __file__, "--child", json.dumps(settings)],
                    env={**os.environ, "PYTHONPATH": str(checkout.resolve())},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for name, (checkout, settings) in sides.items()
        }
        for turn, state in enumerate(walk_through(options.turns)):
            for name, child in children.items():
                print(state, file=child.stdin, flush=True)
                if not (answer := child.stdout.readline()):
                    sys.exit(f"the {name} side has ended; its error is above")
                seconds[name] += [float(answer)] if turn else []
            if turn and (turn % 10 == 0 or turn == options.turns):
                means = [f"{name} {sum(times) / turn:.3f}" for name, times in seconds.items()]
                print(f"{turn} turns, CPU-s a turn: {', '.join(means)}", flush=True)
    if options.old:
        print(f"new / old: {sum(seconds['new']) / sum(seconds['old']):.3f}")
    return None


if __name__ == "__main__":
    main()
