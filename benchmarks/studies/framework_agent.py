"""Trains the model of `booking_agent.py`, an agent of the OpenAI Agents SDK with structured output.

    python benchmarks/studies/framework_agent.py [--python .venv-frameworks/bin/python]

`make test-frameworks` makes that environment. The agent must read origin and destination from a
sentence. The test sentences have the same six forms as in training, and other cities. Shuffled
rewards have the same episodes and settings as GRPO. Each line is the greedy success in percent.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import logging
import random
import shlex
import tempfile
from pathlib import Path

from pz_agents.llm_rl.collector import Player
from pz_agents.training.run import draws_plots, settings_of, train

SCRIPT = Path(__file__).resolve().with_name("booking_agent.py")
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SETTINGS = {
    "preset": "none",
    "model": MODEL,
    "agent_kwargs": {"preload": "agents"},
    "steps": 6,
    "groups_per_step": 6,
    "group_size": 4,
    "max_new_tokens": 24,
    "trained_layers": 8,
    "learning_rate": 1e-4,
    "schedule": "constant",
    "warmup_updates": 0,
    "verdict_episodes": 0,
}
FORMS = (
    "I need a flight to {destination} from {origin}.",
    "Get me to {destination}. I am in {origin}.",
    "One ticket to {destination}, leaving from {origin}.",
    "I live in {origin} and want to see {destination}.",
    "My meeting is in {destination}, and I start in {origin}.",
    "Book a train from {origin} to {destination}.",
)
CITIES = {
    "train": """Paris Rome Berlin Madrid Vienna Boston Chicago Tokyo Cairo Sydney Dublin Moscow
        Denver Miami Delhi Milan""",
    "eval": """London Athens Lisbon Prague Oslo Seattle Dallas Toronto Beijing Mumbai Munich Geneva
        Houston Atlanta Warsaw Venice""",
}
ROWS = 48


def write_questions(folder: Path) -> list[dict[str, str]]:
    """Write the questions of both splits, and return them as the setting ``datasets``."""
    generator = random.Random(0)
    for split, cities in CITIES.items():
        with (folder / f"{split}.jsonl").open("w") as file:
            for number in range(ROWS):
                origin, destination = generator.sample(cities.split(), 2)
                text = FORMS[number % len(FORMS)].format(origin=origin, destination=destination)
                print(
                    json.dumps({"question": text, "answer": f"{origin} to {destination}"}),
                    file=file,
                )
    return [{"path": str(folder / f"{split}.jsonl"), "split": split} for split in CITIES]


def main() -> None:
    """Print one line for the start, and one for each method and seed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--python", default=".venv-frameworks/bin/python")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--methods", nargs="+", default=["start", "grpo", "grpo-shuffled"])
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)
    draws_plots.set(False)
    agent = f"program:{shlex.join([arguments.python, str(SCRIPT)])}"
    for method in arguments.methods:
        trains = method != "start"
        for seed in arguments.seeds if trains else [0]:
            with tempfile.TemporaryDirectory() as home:
                values = {"agent": agent, "datasets": write_questions(Path(home)), "seed": seed}
                settings = settings_of(
                    SETTINGS | values | ({"algorithm": method} if trains else {})
                )
                model = train(settings, Path(home) / "run") if trains else MODEL
                with contextlib.closing(Player(settings, model)) as player:
                    figures = player.evaluate("all")
            success = f"{100 * figures['success']:.0f} ({figures['failed']} failed)"
            print(f"{method}, seed {seed}: {success}", flush=True)


if __name__ == "__main__":
    main()
