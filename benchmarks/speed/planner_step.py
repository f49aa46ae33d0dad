"""CPU seconds of the planner's training, beside an earlier release.

    python benchmarks/speed/planner_step.py OLD_PYTHON GAME [STEPS]

OLD_PYTHON is the interpreter of an installation of that release. GAME is `sokoban`, the README's
command, or a game that both releases can load, such as `./my_game.py:Game`. Both train at the same
time with their defaults; start-up and the first, compiling step are not counted.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from pathlib import Path

SOKOBAN = {"env": "pz/Sokoban-v0", "env_kwargs": {"size": 6, "boxes": 1}, "max_turns": 15}


def measure(game: str, steps: int) -> float:
    """Return the mean CPU seconds of the steps after the first, in this process."""
    from pz_agents.planner.trainer import PlannerTrainer
    from pz_agents.training.run import settings_of

    values = SOKOBAN if game == "sokoban" else {"env": game}
    with tempfile.TemporaryDirectory() as folder:
        trainer = PlannerTrainer(
            settings_of({"algorithm": "planner", **values}), Path(folder), None
        )
        ends = []
        for step in range(1, steps + 1):
            trainer.collect(step)
            trainer.learn(step)
            ends.append(time.process_time())
        trainer.close()
    return (ends[-1] - ends[0]) / (steps - 1)


def main(python: str, game: str, steps: str = "30") -> None:
    """Print both releases' seconds and their ratio."""
    if python == "--measure":
        print(measure(game, int(steps)))
        return
    children = [
        subprocess.Popen([name, __file__, "--measure", game, steps], stdout=subprocess.PIPE)
        for name in (python, sys.executable)
    ]
    old, new = (float(child.communicate()[0]) for child in children)
    print(f"CPU seconds a step: {old:.2f} before, {new:.2f} now, ratio {new / old:.2f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
