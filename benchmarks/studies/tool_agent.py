"""Trains the model of an unchanged `openai` script, `examples/tool_agent.py`, to use two tools.

    python benchmarks/studies/tool_agent.py [--seeds 0 1 2] [--methods start grpo grpo-shuffled]

A question names a person. One tool tells their city, and another that city's temperature. The test
questions name people who are not in training. Shuffled rewards have the same episodes and settings
as GRPO. Each line is the success on the test questions in percent, greedy and at temperature 1.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import logging
import runpy
import shlex
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from pz_agents.llm_rl.collector import Player
from pz_agents.training.run import draws_plots, settings_of, train

SCRIPT = Path(__file__).resolve().parents[2] / "examples" / "tool_agent.py"
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct?chat_template=qwen2_5"
SETTINGS = {
    "preset": "none",
    "agent": f"program:{shlex.join([sys.executable, str(SCRIPT)])}",
    "model": MODEL,
    "steps": 5,
    "groups_per_step": 2,
    "group_size": 12,
    "max_new_tokens": 36,
    "trained_layers": 4,
    "learning_rate": 2e-4,
    "schedule": "constant",
    "warmup_updates": 0,
    "verdict_episodes": 0,
}
PEOPLE = {
    "train": """Anna Ben Carl Dora Emil Fred Gina Hugo Ida Jack Kate Leo Mia Nick Olga Paul Rita Sam
        Tina Uma Vera Will Adam Bella Chris Dan Eva Frank Grace Henry""",
    "eval": """Alice Brian Clara David Ella Felix George Hannah Isaac Julia Kevin Laura Martin Nora
        Oscar Peter Rachel Simon Teresa Victor Wendy Yusuf Amir Diana Elena Ivan Maria Omar Sofia
        Ravi""",
}


def write_questions(folder: Path) -> list[dict[str, str]]:
    """Write the questions of both splits, and return them as the setting ``datasets``."""
    tools = runpy.run_path(str(SCRIPT))
    for split, people in PEOPLE.items():
        rows = [
            {
                "question": f"How warm is it where {person} lives?",
                "answer": str(tools["temperature"](tools["city"](person))),
            }
            for person in people.split()
        ]
        (folder / f"{split}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return [{"path": str(folder / f"{split}.jsonl"), "split": split} for split in PEOPLE]


def describe_success(settings: Any, model: Path | str) -> str:
    """Return the success of ``model`` on the test questions, greedy and sampled."""
    parts = []
    with contextlib.closing(Player(settings, model)) as player:
        for name, temperature in (("greedy", 0.0), ("sampled", 1.0)):
            player.record = player.record.model_copy(update={"eval_temperature": temperature})
            figures = player.evaluate("all")
            parts.append(f"{name} {100 * figures['success']:.0f} ({figures['failed']} failed)")
    return ", ".join(parts)


def main() -> None:
    """Print one line for each seed and method."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--methods", nargs="+", default=["start", "grpo", "grpo-shuffled"])
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)
    draws_plots.set(False)
    for seed in arguments.seeds:
        for method in arguments.methods:
            with tempfile.TemporaryDirectory() as home:
                began = time.process_time()
                values = SETTINGS | {"datasets": write_questions(Path(home)), "seed": seed}
                settings = settings_of(
                    values | ({} if method == "start" else {"algorithm": method})
                )
                model = MODEL if method == "start" else train(settings, Path(home) / "run")
                success = describe_success(settings, model)
            seconds = time.process_time() - began
            print(f"seed {seed}, {method}: {success}; {seconds:.0f} CPU-seconds", flush=True)


if __name__ == "__main__":
    main()
