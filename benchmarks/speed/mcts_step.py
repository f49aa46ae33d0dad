"""CPU time of UniZero's search, updates and lists of commands in Zork I, beside another checkout.

Both run the preset `cpu` with `fast` lists, in processes that take turns. The lists are timed along
the walkthrough, so that both have the same states. It needs the story file (``PZ_DATA``).

    python benchmarks/speed/mcts_step.py OTHER_CHECKOUT
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

ENV_KWARGS = {"admissible_mode": "fast", "isolated": False, "fixed_seed": True}
LISTS, ROUNDS = 120, 2


def measure() -> dict[str, float]:
    """Return CPU-ms of each part, with the pz that is on the path."""
    from pz_agents.latent.settings import LatentSettings
    from pz_agents.latent.trainer import LatentTrainer
    from pz_envs.catalog import make_env

    with closing(make_env("pz/Zork1-v0", admissible_commands=True, **ENV_KWARGS)) as env:
        env.reset(seed=0, options={"expert": True})
        began = time.process_time()
        for _ in range(LISTS):
            env.step(env.expert_action())
        listing = (time.process_time() - began) / LISTS
    settings = LatentSettings(env="pz/Zork1-v0", env_kwargs=ENV_KWARGS, preset="cpu", threads=1)
    turns = settings.turns_per_step
    with (
        tempfile.TemporaryDirectory() as out,
        closing(LatentTrainer(settings, Path(out), None)) as trainer,
    ):
        for step in (1, 2):  # the first loads the kernels
            began, searching = time.process_time(), time.thread_time()
            trainer.collect(step)  # the environments have threads of their own
            learning = time.thread_time()
            trainer.learn(step)
        return {
            "A new state's list": 1000 * listing,
            "The search of a turn": 1000 * (learning - searching) / turns,
            "An update": 1000 * (time.thread_time() - learning) / (turns * settings.replay_ratio),
            "An environment step in all": 1000 * (time.process_time() - began) / turns,
        }


def measure_in(checkout: Path) -> dict[str, float]:
    """Return what ``measure`` does with the code of ``checkout``."""
    paths = os.pathsep.join([str(checkout.resolve()), str(Path(__file__).resolve().parent)])
    program = "import json, mcts_step; print(json.dumps(mcts_step.measure()))"
    command = [sys.executable, "-P", "-c", program]
    return json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": paths}))


def main() -> None:
    """Print a Markdown table of the lowest times."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("other", type=Path, help="the folder of another version of pz")
    checkouts = parser.parse_args().other, Path(__file__).resolve().parents[2]
    rounds = [list(map(measure_in, checkouts)) for _ in range(ROUNDS)]
    print("| CPU-ms | Other | This | Ratio |\n|---|---:|---:|---:|")
    for part in rounds[0][0]:
        other, this = (min(times[side][part] for times in rounds) for side in (0, 1))
        print(f"| {part} | {other:.1f} | {this:.1f} | {other / this:.2f} |")


if __name__ == "__main__":
    main()
