"""What Jericho's ``fast`` lists cost over a run, and how many of ``exact``'s effects they have.

``graph`` trains in each game with the fixed seed, from an empty cache. The cost is the CPU time of
all lists, per list. Then both modes list the commands of states drawn from the run's own episodes.
An effect is kept if a command of the fast list leads to the same world.

    python benchmarks/speed/jericho_modes.py [--games zork1=10000 pentari=2000] [--states 200]
"""

from __future__ import annotations

import argparse
import os
import random
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

from pz_agents.go_explore.trainer import GraphSettings, GraphTrainer
from pz_envs.jericho import find_game
from pz_envs.jericho.admissible import AdmissibleCommands
from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.probe import load_loop

ARGUMENTS: dict[str, Any] = {"admissible_mode": "fast", "isolated": False, "fixed_seed": True}
TURNS_PER_STEP = 500


def train(game: str, steps: int, folder: Path) -> tuple[float, list[list[str]]]:
    """Return the CPU-ms a list of a run, and the commands that led to each of its states."""
    seconds: list[float] = []
    list_commands = AdmissibleCommands.commands

    def timed(lister: AdmissibleCommands) -> tuple[str, ...] | None:
        began = time.thread_time()
        commands = list_commands(lister)
        seconds.append(time.thread_time() - began)
        return commands

    settings = GraphSettings(env=f"pz/{find_game(game).camel}-v0", env_kwargs=ARGUMENTS, seed=100)
    with (
        mock.patch.object(AdmissibleCommands, "commands", timed),
        closing(GraphTrainer(settings, folder, None)) as trainer,
    ):
        for step in range(1, steps // TURNS_PER_STEP + 1):
            trainer.collect(step)
            trainer.learn(step)
    visits = {visit.state: visit for visit in trainer.graph._visits if not visit.ending}
    paths = [[step.command for step in visit.path()[1:]] for visit in visits.values()]
    return 1000 * sum(seconds) / len(seconds), paths


def compare(game: str, paths: list[list[str]]) -> tuple[int, int, float]:
    """Return the effects of ``exact``, how many of them ``fast`` has, and its CPU-ms a list."""
    effects = kept = 0
    seconds = 0.0
    with JerichoEnv(game, admissible_commands=True, **ARGUMENTS) as env:
        engine: Any = env._engine
        fast = engine._lister
        exact = AdmissibleCommands(engine._frotz, story_md5=engine._md5, timeout_s=600)
        for path in paths:
            engine.replay((0, False), path)
            began = time.process_time()
            lists = [engine._search_commands(exact)]
            seconds += time.process_time() - began
            lists.append(engine._search_commands(fast))
            with engine._console.plain(), fast._probe.remembered():
                wanted, listed = (
                    {x.effect for x in fast._probe.attempt(c)} - {None} for c in lists
                )
            effects += len(wanted)
            kept += len(wanted & listed)
    return effects, kept, 1000 * seconds / len(paths)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    games = ["zork1=10000", "detective=2000", "pentari=2000"]
    parser.add_argument("--games", nargs="+", default=games, help="each with the steps of its run")
    parser.add_argument("--states", type=int, default=200, help="compared in each game")
    options = parser.parse_args()
    load_loop()  # compiling it is no part of a run
    print("| game | steps | fast, ms a step | states | exact, ms a state | effects | kept |")
    print("|---|---:|---:|---:|---:|---:|---:|")
    for game, _, steps in (entry.partition("=") for entry in options.games):
        with tempfile.TemporaryDirectory() as folder, mock.patch.dict(os.environ, PZ_CACHE=folder):
            cost, paths = train(game, int(steps or 10_000), Path(folder))
            paths = random.Random(0).sample(paths, min(options.states, len(paths)))
            effects, kept, exact_cost = compare(game, paths)
        row = (game, steps, f"{cost:.1f}", len(paths), f"{exact_cost:.0f}", effects)
        print("|", " | ".join(map(str, row)), f"| {100 * kept / effects:.1f} % |", flush=True)


if __name__ == "__main__":
    main()
