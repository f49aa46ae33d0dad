"""An agent of your own in a matrix, beside random play and the expert.

    python examples/agent_in_matrix.py

It takes a few seconds. The agent and the expert win 100 %, and random play 65 %.
"""

import re
from typing import Any

import pz_bench


def toward_target(observation: str, info: dict[str, Any]) -> str:
    """Step toward the target in an observation like ``Target: 5. Current: 3.``."""
    target, current = map(int, re.findall(r"\d+", observation)[-2:])
    return "+" if current < target else "-"


if __name__ == "__main__":
    row = {
        "algorithms": [toward_target, "random", "expert"],
        "environments": ["pz/NumberLine-v0"],
        "episodes": 50,
    }
    results = pz_bench.run({"name": "mine", "rows": [row]})  # writes leaderboards/mine.html
    print(results.to_frame()[["row", "value", "low", "high"]])
