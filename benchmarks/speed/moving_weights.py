"""CPU time that the run's own process spends on moving weights and on saving, in two checkouts.

Each checkout trains the same random model by GRPO, with two learner ranks and one engine on the
CPU, and saves after every step. Counted is the CPU time of the run's process while it fetches
weights from the ranks, publishes them to the engine, and writes a checkpoint.

    python benchmarks/speed/moving_weights.py [--against OTHER_CHECKOUT] [--steps 3]
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

ROOT = Path(__file__).resolve().parents[2]

PARTS = {
    "moving": ("learner.updater:Updater.fetch_weights", "cluster.fleet:Fleet.publish"),
    "saving": ("training.checkpoint:save",),
}
EARLIER_MODULES = {
    "learner.updater": "training.update",
    "cluster.fleet": "training.fleet",
    "llm_rl.modes": "training.run",
}
"""Where release bd5dc47 has these modules."""


def reward(completions: list[Any], **columns: Any) -> list[float]:
    """Return rewards that differ within a group, so that every step updates the weights."""
    return [float(number % 2) for number in range(len(completions))]


def build_model(folder: Path) -> int:
    """Write a model with random weights and return the number of its parameters."""
    from transformers import Qwen2ForCausalLM
    from transformers.utils.logging import disable_progress_bar

    sys.path.append(str(ROOT / "tests" / "support"))
    from tiny_recipe import Recipe, tiny_config, tiny_tokenizer

    disable_progress_bar()
    recipe = Recipe(layers=6, hidden=512, key_value_heads=2, feed_forward=2048, context=1024)
    network = Qwen2ForCausalLM(tiny_config(recipe))
    network.save_pretrained(folder)
    tiny_tokenizer(recipe.context).save_pretrained(folder)
    return int(network.num_parameters())


def find(module: str, name: str) -> Any:
    """Return an object of ``pz_agents``, wherever the imported checkout has it."""
    if not (Path(importlib.import_module("pz_agents").__path__[0]) / "learner").is_dir():
        module = EARLIER_MODULES.get(module, module)
    return resolve_name(f"pz_agents.{module}:{name}")


def count_cpu_time(name: str, part: str, seconds: Counter[str]) -> None:
    """Add the CPU time of every call of the function ``name`` to ``seconds[part]``."""
    module, _, path = name.partition(":")
    owner_name, _, attribute = path.rpartition(".")
    owner = find(module, owner_name)
    function = getattr(owner, attribute)

    def timed(*arguments: Any, **options: Any) -> Any:
        began = time.process_time()
        try:
            return function(*arguments, **options)
        finally:
            seconds[part] += time.process_time() - began

    setattr(owner, attribute, timed)


def measure(model: str, steps: int) -> dict[str, float]:
    """Train with the pz that this process imports; return CPU seconds a step, by part."""
    from pz_agents.training.settings import TrainSettings

    seconds: Counter[str] = Counter()
    for part, names in PARTS.items():
        for name in names:
            count_cpu_time(name, part, seconds)

    def leave_out_first_step(step: int, *_: Any) -> None:
        if step == 1:  # it waits for processes to start and to connect
            seconds.clear()

    settings = TrainSettings(
        env="pz/Countdown-v0",
        model=model,
        steps=steps + 1,
        groups_per_step=1,
        group_size=2,
        max_turns=1,
        max_new_tokens=2,
        save_every=1,
        learner_ranks=2,
        engines=1,
        reward_function=f"{Path(__file__).resolve()}:reward",
    )
    with tempfile.TemporaryDirectory() as folder:
        train_both = find("llm_rl.modes", "train_both")
        train_both(settings, Path(folder), on_progress=leave_out_first_step)
    return {part: seconds[part] / steps for part in PARTS}


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", type=Path, help="another checkout of pz to compare with")
    parser.add_argument("--steps", type=int, default=3)
    parser.add_argument("--measure", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.measure:
        print(json.dumps(measure(given.measure, given.steps)))
        return
    checkouts = {given.against.name: given.against.resolve()} if given.against else {}
    totals = []
    with tempfile.TemporaryDirectory() as model:
        print(f"{build_model(Path(model)):,} parameters; CPU seconds a step in the run's process")
        print(f"{'':<16}{'moving':>8}{'saving':>8}{'both':>8}")
        for name, checkout in (checkouts | {"this checkout": ROOT}).items():
            script = str(Path(__file__).resolve())
            done = subprocess.run(
                [sys.executable, script, "--measure", model, "--steps", str(given.steps)],
                env={**os.environ, "PYTHONPATH": str(checkout), "PZ_SAMPLER": "transformers"},
                cwd=model,
                stdout=subprocess.PIPE,
                text=True,
                check=True,
            )
            parts = json.loads(done.stdout.splitlines()[-1])
            totals.append(sum(parts.values()))
            print(f"{name:<16}{parts['moving']:>8.3f}{parts['saving']:>8.3f}{totals[-1]:>8.3f}")
    if given.against:
        print(f"ratio {totals[0] / totals[1]:.1f}")


if __name__ == "__main__":
    main()
