"""CPU time of the preset `exploring` in Zork I, beside another checkout: a search, and a whole run.

A search has two roots, and includes reading them. Both sides have the same untrained network and
the same states of the walkthrough, and take turns. The run is `priorzero` with `fast` lists, with
all its processes. Each side runs it twice, and the second time counts, when the kernels are
compiled and the caches filled. Another seed follows, which meets mostly new states. Both sides run
at once, so that they meet the same load. It needs the story file (``PZ_DATA``).

    python benchmarks/speed/exploring_run.py OTHER_CHECKOUT [--steps 8]
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

ZORK, STATES, LAPS, ROUNDS = "pz/Zork1-v0", 40, 6, 2


def time_search() -> None:
    """Print the median CPU-ms of a search, with the pz that is on the path."""
    import torch

    from pz_agents.latent.policy_files import make_world_model
    from pz_agents.latent.settings import LatentSettings
    from pz_agents.search.mcts import Planner
    from pz_agents.unizero.actor import Actor
    from pz_envs.catalog import make_env

    torch.set_num_threads(1)
    torch.manual_seed(0)
    settings = LatentSettings(env=ZORK, preset="exploring")
    model, texts = make_world_model(settings)
    actor = Actor(model.eval(), texts, settings, slots=2, explore=False)
    with closing(make_env(ZORK, admissible_commands=True, admissible_mode="fast")) as env:
        positions = [actor.position(0, *env.reset(seed=0, options={"expert": True}), None)]
        for _ in range(STATES):
            command = env.expert_action()
            observation, *_, info = env.step(command)
            positions.append(actor.position(0, observation, info, texts.intern(command)))
    imagination, planner, seconds = actor.imagination, Planner(settings.search), []
    for turn in range(LAPS * STATES):
        pair = [positions[1 + (turn + offset) % STATES] for offset in (0, STATES // 2)]
        began = time.thread_time()
        imagination.observe([0, 1], [at.state for at in pair], [at.before for at in pair])
        planner.search(imagination.roots([0, 1], [at.commands for at in pair])[0], imagination)
        seconds.append(time.thread_time() - began)
    print(1000 * statistics.median(seconds[STATES:]))  # the first lap loads and embeds


def run_python(checkout: Path, *arguments: str) -> str:
    """Run Python with the code of ``checkout``, and return what it prints."""
    paths = os.pathsep.join([str(checkout.resolve()), str(Path(__file__).resolve().parent)])
    environment = os.environ | {"PYTHONPATH": paths, "OMP_NUM_THREADS": "1"}
    return subprocess.check_output([sys.executable, "-P", *arguments], env=environment, text=True)


def time_run(checkout: Path, steps: int, seed: int) -> float:
    """Return the CPU seconds of a run."""
    command = ["train", "--algorithm", "priorzero", "--preset", "exploring", "--env", ZORK]
    command += [
        "--steps",
        str(steps),
        "--seed",
        str(seed),
        "--set",
        "env_kwargs.admissible_mode=fast",
    ]
    before = os.times()
    with tempfile.TemporaryDirectory() as out:
        run_python(checkout, "-c", "from pz_agents.cli import main; main()", *command, "--out", out)
    after = os.times()
    return sum(after[2:4]) - sum(before[2:4])


def main() -> None:
    """Print a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("other", type=Path, help="the folder of another version of pz")
    parser.add_argument("--steps", type=int, default=8, help="of the run; 0 times only the search")
    options = parser.parse_args()
    checkouts = options.other, Path(__file__).resolve().parents[2]
    program = "import exploring_run; exploring_run.time_search()"
    rounds = [[float(run_python(side, "-c", program)) for side in checkouts] for _ in range(ROUNDS)]
    rows = {"A search, ms": [min(times) for times in zip(*rounds, strict=True)]}
    if options.steps:
        with ProcessPoolExecutor(2) as pool:
            runs = (partial(time_run, steps=options.steps, seed=seed) for seed in (0, 0, 1))
            _, second, other_seed = (list(pool.map(run, checkouts)) for run in runs)
        rows[f"A second run of {options.steps} steps, s"] = second
        rows["Then another seed, s"] = other_seed
    print("| CPU time | Other | This | Ratio |\n|---|---:|---:|---:|")
    for part, (other, this) in rows.items():
        print(f"| {part} | {other:.2f} | {this:.2f} | {other / this:.2f} |")


if __name__ == "__main__":
    main()
