"""The CPU sampler and learner against an earlier revision, side by side in one run.

    pz-agents models get smollm2
    python benchmarks/speed/cpu_sampler.py bd5dc47 [--small mini] [--large smollm2]

Prints the CPU seconds of a GRPO step of the small model on ALFWorld (12 x 5 episodes of 20 turns),
those of a rollout of the large model, and how far the sampler's log-probs are from transformers'.
The revision and this checkout each get a process with one thread, and both run at the same time.
Loading and a first round, in which numba compiles, are not counted. About two CPU-minutes.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

REPOSITORY = next(path for path in Path(__file__).resolve().parents if (path / "pz_envs").is_dir())
ENV = "pz/ALFWorld-v0"


def time_step(folder: str, steps: int) -> float:
    """Return the mean CPU seconds of ``steps`` GRPO steps behind the first."""
    from pz_agents.training.run import train
    from pz_agents.training.settings import TrainSettings

    sizes = {"groups_per_step": 12, "group_size": 5, "max_turns": 20, "max_new_tokens": 16}
    settings = TrainSettings(env=ENV, model=folder, steps=steps + 1, learning_rate=1e-4, **sizes)
    times: list[float] = []
    with tempfile.TemporaryDirectory() as run:
        train(settings, Path(run), on_progress=lambda *_: times.append(time.process_time()))
    return (times[-1] - times[0]) / steps


def play(model: Any, episodes: int, turns: int) -> list[Any]:
    """Return the trajectories of held-out games, played together."""
    from pz_agents.prompting.agents import ZeroShot
    from pz_agents.rollout import Limits
    from pz_agents.rollout.evaluate import play_held_out

    agent = ZeroShot(model, temperature=1.0, max_new_tokens=16)
    limits = Limits(turns=turns, invalid_streak=turns, repeats=turns)
    return list(play_held_out(agent, ENV, episodes, seed=0, limits=limits, concurrency=episodes))


def measure_gaps(model: Any, trajectories: list[Any]) -> list[float]:
    """Return the mean and the largest gap to transformers, and the number of sampled tokens."""
    import numpy as np
    import torch

    gaps = []
    for trajectory in trajectories:
        samples = [step.sample for step in trajectory.steps]
        ids = np.concatenate([samples[-1].prompt_ids, samples[-1].token_ids])
        with torch.no_grad():
            logits = model.network(torch.from_numpy(ids).long()[None]).logits[0]
        for sample in samples:
            start, count = len(sample.prompt_ids), len(sample.token_ids)
            if np.array_equal(ids[:start], sample.prompt_ids):
                log_probs = logits[start - 1 : start + count - 1].log_softmax(-1).numpy()
                gaps += [*np.abs(log_probs[np.arange(count), sample.token_ids] - sample.log_probs)]
    return [float(np.mean(gaps)), float(np.max(gaps)), len(gaps)]


def work(options: argparse.Namespace) -> None:
    """Measure the packages on this process's path; print the figures as JSON."""
    import torch

    from pz_agents.models import GenerateRequest, load_model

    torch.set_num_threads(1)
    figures: dict[str, Any] = {"step": time_step(options.small, options.steps)}
    large = load_model(options.large, device="cpu")
    large.generate([GenerateRequest(large.encode("A first round"), 2, seed=0, goes_on=True)])
    began = time.process_time()
    trajectories = play(large, options.episodes, options.turns)
    figures["rollout"] = time.process_time() - began
    if options.worker == "after":
        small = load_model(options.small, device="cpu")
        figures["gaps"] = [
            measure_gaps(small, play(small, 8, 20)),
            measure_gaps(large, trajectories[:2]),
        ]
    print(json.dumps(figures))


def compare(options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return the figures of the revision and of this checkout."""
    from pz_agents.models import model_folder

    arguments = [
        *(
            f"--{name}={model_folder(getattr(options, name)).resolve()}"
            for name in ("small", "large")
        ),
        *(f"--{name}={getattr(options, name)}" for name in ("steps", "episodes", "turns")),
    ]
    with tempfile.TemporaryDirectory() as place:
        clone = Path(place, "pz")
        subprocess.run(["git", "clone", "-q", REPOSITORY, clone], check=True)
        subprocess.run(["git", "-C", clone, "checkout", "-q", options.before], check=True)
        script = [sys.executable, str(Path(__file__).resolve()), options.before, *arguments]
        workers = [
            subprocess.Popen(
                [*script, f"--worker={name}"],
                cwd=place,
                env=os.environ | {"PYTHONPATH": str(checkout), "OMP_NUM_THREADS": "1"},
                stdout=subprocess.PIPE,
                text=True,
            )
            for name, checkout in (("before", clone), ("after", REPOSITORY))
        ]
        outputs = [worker.communicate()[0] for worker in workers]
    if any(worker.returncode for worker in workers):
        raise SystemExit("A measurement failed; its error is above")
    return [json.loads(output.splitlines()[-1]) for output in outputs]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="a git revision")
    parser.add_argument("--small", default="mini")
    parser.add_argument("--large", default="smollm2")
    parser.add_argument("--steps", type=int, default=1, help="that are timed")
    parser.add_argument("--episodes", type=int, default=4, help="of the rollout")
    parser.add_argument("--turns", type=int, default=6, help="of the rollout")
    parser.add_argument("--worker", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        work(options)
        return
    before, after = compare(options)
    small, large = Path(options.small).name, Path(options.large).name
    print(f"{'CPU seconds':<24}{options.before:>10}{'now':>10}{'ratio':>8}")
    for name, key in ((f"RL step of {small}", "step"), (f"rollout of {large}", "rollout")):
        print(f"{name:<24}{before[key]:>10.2f}{after[key]:>10.2f}{after[key] / before[key]:>8.2f}")
    for name, (mean, most, count) in zip((small, large), after["gaps"], strict=True):
        print(f"log-prob gap of {name}: mean {mean:.1e}, largest {most:.1e}, {count} tokens")


if __name__ == "__main__":
    main()
