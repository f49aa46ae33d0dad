"""What the fast mode of Jericho's admissible commands loses, on every game that is here.

States are drawn from along each game's walkthrough, where a player carries things. Both modes list
the commands of the same states; an effect is kept when the fast list has a command that leads to
the same world. Speeds are states a CPU-second without the cache; the fast mode's findings along the
walkthrough are made before and shown apart.

    python benchmarks/speed/jericho_modes.py [--seconds 5] [--games zork1 detective]
"""

from __future__ import annotations

import argparse
import random
import time

import jericho

from pz_envs import datasets
from pz_envs.jericho.admissible import AdmissibleCommands
from pz_envs.jericho.commands import tidy
from pz_envs.jericho.console import READ_CHAR
from pz_envs.jericho.games import GAMES, Game
from pz_envs.jericho.probe import Probe

ROW = "| {} | {} | {} | {} | {} | {} |"
LONGEST = 600.0


def measure(game: Game, seconds: float) -> tuple[int, int] | None:
    """Print one game's row and return how many effects there were and how many were kept."""
    story = datasets.find_story(game.md5)
    if story is None or not game.has_walkthrough:
        return None
    frotz = jericho.FrotzEnv(str(story))
    frotz.reset()
    states = []
    for command in frotz.get_walkthrough():
        if frotz.frotz_lib.get_opcode() != READ_CHAR:
            states.append(frotz.get_state())
        frotz.step(tidy(command))
        if frotz.game_over() or frotz.victory():
            break
    random.Random(0).shuffle(states)
    exact, fast = (
        AdmissibleCommands(frotz, story_md5=game.md5, mode=mode, timeout_s=LONGEST)
        for mode in ("exact", "fast")
    )
    frotz.set_state(states[0])
    began = time.process_time()
    fast.commands()
    prior = time.process_time() - began
    probe = Probe(frotz)
    spent = [0.0, 0.0]
    effects = kept = done = 0
    while done < len(states) and sum(spent) < seconds:
        frotz.set_state(states[done])
        reached = []
        for index, lister in enumerate((exact, fast)):
            began = time.process_time()
            commands = lister.commands() or ()
            spent[index] += time.process_time() - began
            with probe.remembered():
                reached.append({outcome.effect for outcome in probe.attempt(commands)} - {None})
        effects += len(reached[0])
        kept += len(reached[0] & reached[1])
        done += 1
    speeds = [f"{done / each:.2g}" for each in spent]
    share = f"{kept / effects:.2f}" if effects else "-"
    print(ROW.format(game.name, done, *speeds, share, f"{prior:.1f} s"), flush=True)
    return effects, kept


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=5.0, help="CPU time a game (default 5)")
    parser.add_argument("--games", nargs="+", help="their short names; all that are here without")
    options = parser.parse_args()
    print(ROW.format("game", "states", "exact/s", "fast/s", "kept by fast", "first call"))
    print("|---|---:|---:|---:|---:|---:|")
    shares = []
    for game in GAMES:
        if options.games is None or game.name in options.games:
            found = measure(game, options.seconds)
            if found is not None and found[0]:
                shares.append(found[1] / found[0])
    if shares:
        print(f"kept on average over {len(shares)} games: {sum(shares) / len(shares):.3f}")


if __name__ == "__main__":
    main()
