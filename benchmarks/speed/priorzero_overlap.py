"""PriorZero's step with and without `overlap`, when its engine is slow.

The engine sleeps before it samples, as one on another GPU leaves this CPU idle. Both models learn
in every step. The two runs take their steps in turn, so that they meet the same load.

    python benchmarks/speed/priorzero_overlap.py
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

from pz_agents.cluster import engine_pool
from pz_agents.cluster.engine import Engine
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.training.configure.loading import settings_of

WARMUP_STEPS, STEPS = 2, 7
SETTINGS = {
    "algorithm": "priorzero",
    "preset": "paper,debug",
    "env": "pz/NumberLine-v0",
    "text_encoder": "",
    "phase": "sequential",
    "engines": 1,
    "off_policy": 1,
    "max_turns": 3,
    "episodes_per_step": 8,
    "slots": 8,
    "replay_ratio": 1.0,
    "max_updates": 16,
    "language": {"max_new_tokens": 8},
}


class SlowEngine(Engine):
    """Takes half a second more for each batch of thoughts."""

    def generate(self, requests: list[list[Any]], wanted: int) -> list[list[Any]]:
        """Sleep, and then sample."""
        self.require(wanted)
        time.sleep(0.5)
        return super().generate(requests, wanted)


def time_step(trainer: PriorZeroTrainer, step: int) -> tuple[float, float]:
    """Return the wall seconds of ``collect`` and of ``learn``."""
    began = time.monotonic()
    trainer.collect(step)
    collected = time.monotonic()
    trainer.learn(step)
    return collected - began, time.monotonic() - collected


def main() -> None:
    """Print the median times and their ratios."""
    engine_pool.ENGINE = f"{Path(__file__).stem}:SlowEngine"
    with contextlib.ExitStack() as stack:
        trainers = []
        for overlap in (False, True):
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            trainer = PriorZeroTrainer(settings_of(SETTINGS | {"overlap": overlap}), folder, None)
            trainers.append(stack.enter_context(contextlib.closing(trainer)))
        times = [
            (*time_step(trainers[0], step), sum(time_step(trainers[1], step)))
            for step in range(1, WARMUP_STEPS + STEPS + 1)
        ]
    collecting, learning, overlapped = map(median, zip(*times[WARMUP_STEPS:], strict=True))
    print(f"collecting {collecting:.2f} s, learning {learning:.2f} s")
    for name, seconds in (("in turn", collecting + learning), ("overlapped", overlapped)):
        print(
            f"{name}: {seconds:.2f} s, {seconds / max(collecting, learning):.2f} x the longer half"
        )


if __name__ == "__main__":
    main()
