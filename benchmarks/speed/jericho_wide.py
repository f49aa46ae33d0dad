"""What Jericho's ``wide`` lists cost beside ``fast``'s, and what each has, in every story here.

Both modes list the first states of a story's walkthrough, from an empty cache. Nearly every such
state has new things, so a step of a long run costs less. A mode has an effect if one of its
commands leads to the same world. Hidden effects are counted apart.

    python benchmarks/speed/jericho_wide.py [--games zork1 murdac] [--turns 20]
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections import Counter
from typing import Any
from unittest import mock

from pz_envs import datasets
from pz_envs.jericho.engine import Engine
from pz_envs.jericho.games import GAMES, Game, find_story
from pz_envs.jericho.probe import load_loop

MODES: tuple[Any, Any] = "fast", "wide"


def measure(game: Game, turns: int) -> Counter[str]:
    """Return each mode's CPU-ms and counts of effects, summed over the first states."""
    path, md5 = find_story(game)
    engines = [
        Engine(str(path), md5, commands=mode, timeout_s=600, defers_lists=True) for mode in MODES
    ]
    report, _ = (engine.start(0, True) for engine in engines)
    sums: Counter[str] = Counter()
    while report.expert is not None and sums["states"] < turns:
        if not engines[0].awaits_key:
            sums.update(compare(engines, report.expert), states=1)
        report, _ = [engine.step(report.expert) for engine in engines]
    return sums


def compare(engines: list[Engine], expert: str) -> dict[str, int]:
    """Return the figures of the engines' present state, in which ``expert`` is played next."""
    figures, lists = {}, []
    for mode, engine in zip(MODES, engines, strict=True):
        began = time.process_time()
        lists.append(engine.search_list().commands or ())
        figures[f"{mode} ms"] = round(1000 * (time.process_time() - began))
    probe = engines[0]._lister._probe
    with engines[0]._console.plain(), probe.remembered():
        [idle, wanted], fast, wide = (
            [outcome.effect for outcome in probe.attempt(commands)]
            for commands in (["look", expert], *lists)
        )
    shown = set(fast) - {None, idle}
    figures |= {"effects": len(shown), "kept": len(shown & set(wide))}
    if wanted not in (None, idle):
        figures |= {"moves": 1, "fast moves": wanted in fast, "wide moves": wanted in wide}
    return figures | {"hidden": max(wide.count(None) - fast.count(None), 0)}


def main() -> None:
    """Print a row a story, and the medians and sums."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--games", nargs="+", default=[game.name for game in GAMES])
    parser.add_argument("--turns", type=int, default=20, help="states of each story")
    options = parser.parse_args()
    load_loop()  # compiling it is no part of a list
    games = [game for game in GAMES if game.name in options.games and datasets.find_story(game.md5)]
    counts = "effects", "kept", "moves", "fast moves", "wide moves", "hidden"
    print("| Story | fast, ms a list | wide | Effects of fast | wide has | Walkthrough's ", end="")
    print("| fast has | wide has | Hidden |\n|---|" + "---:|" * 8)
    total: Counter[str] = Counter()
    costs = []
    for game in games:
        with tempfile.TemporaryDirectory() as folder, mock.patch.dict(os.environ, PZ_CACHE=folder):
            sums = measure(game, options.turns)
        total.update(sums)
        costs.append([round(sums[f"{mode} ms"] / sums["states"]) for mode in MODES])
        print(
            "|", game.name, *(f"| {x}" for x in [*costs[-1], *map(sums.__getitem__, counts)]), "|"
        )
    medians = [statistics.median(column) for column in zip(*costs, strict=True)]
    print("| Median, and sum", *(f"| {x:g}" for x in [*medians, *map(total.get, counts)]), "|")


if __name__ == "__main__":
    main()
