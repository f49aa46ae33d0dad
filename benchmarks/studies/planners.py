"""Players that search a Jericho game, at the same budget of environment steps.

Every step counts, also those taken behind snapshots, and the greatest score that any step reached.
What lists of admissible commands try is not counted, for anybody. All use the quick lists but
``mcts-exact`` and ``mcts-fast``, which also run with an earlier checkout on ``PYTHONPATH``.
``random`` and ``mcts`` begin a new episode after 200 turns. Priors are small models taught on the
walkthroughs of the other half of the games.

    python benchmarks/studies/planners.py --players mcts explore [--games zork1] [--steps N]
        [--seeds 0 1]
    python benchmarks/studies/planners.py            # the tables of what is stored
    python benchmarks/studies/planners.py --replay   # plays every stored script again
    python benchmarks/studies/planners.py --speed    # steps a CPU-second in Zork I

Runs are added to ``--store``, and those that it has are not made again. A run counts for every
smaller budget too. One that ``--seconds`` cut short is a lower bound, and printed as one.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar
from unittest import mock

from pz_agents.sdk import Episode, Turn, load_agent
from pz_envs import datasets
from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.games import GAMES
from pz_envs.seeding import derive_seed

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from planner_runs import PLAYERS, STORE, Run, env_id, read, replay, tables

TURNS = 200

REPEATS = 5

HERE = Path(__file__).resolve().parent


class Spent(BaseException):
    """The budget is used up; no player may catch this."""


class Counted(JerichoEnv):
    """A game that keeps the record of a run, and stops at its budget."""

    run: ClassVar[Run]
    """The one that goes on; a trainer plays it in several environments."""

    def __init__(
        self, steps: float = math.inf, seconds: float = math.inf, admissible_commands: bool = True
    ) -> None:
        self.mode = self.run["player"].partition("-")[2]
        super().__init__(self.run["game"], isolated=False)
        self._most, self._listed = steps, admissible_commands and not self.mode
        self._until = time.process_time() + seconds

    def _start(self, seed: int, options: Any) -> Any:
        if self.mode or not self.run["steps"]:
            return super()._start(seed, options)
        memory = self.commands_memory()
        outcome = super()._start(seed, options)
        self.commands_memory(memory)  # a new episode need not search for commands anew
        return outcome

    def _advance(self, command: str) -> Any:
        if self.run["steps"] >= self._most or time.process_time() > self._until:
            raise Spent
        self.run["steps"] += 1
        return super()._advance(command)

    def _outcome_of(self, report: Any, before: float) -> Any:
        rises = self.run["rises"]
        if not rises or report.score > rises[-1][1]:
            rises.append([self.run["steps"], report.score])
        outcome = super()._outcome_of(report, before)
        return (
            replace(outcome, admissible_commands=self.list_commands()) if self._listed else outcome
        )


class LateList(Sequence[str]):
    """The commands in a saved state of the engine, searched when they are first read."""

    def __init__(self, lister: JerichoEnv, state: bytes) -> None:
        self._commands = functools.cache(lambda: lister._engine.load(state).commands)

    def __len__(self) -> int:
        """Return the number of commands."""
        return len(self._commands())

    def __getitem__(self, index: Any) -> Any:
        """Return a command."""
        return self._commands()[index]


@contextlib.contextmanager
def late_lists(game: str, mode: Any) -> Iterator[None]:
    """Give ``mcts`` the lists of a mode, but search none for a state that it closes unread.

    That saves up to half of runs that take an hour.
    """
    from pz_agents.search import agent

    class Model(agent.SimulatorModel):
        def _commands(self, info: Any) -> Any:
            return LateList(lister, self._env._save())

        def _leads_on(self, node: int) -> bool:
            is_new = self._read.get(self._states[node].reading, math.inf) > self._depths[node]
            return is_new and super()._leads_on(node)

    lister = JerichoEnv(
        game, admissible_commands=True, admissible_mode=mode, isolated=False, timeout_s=3600
    )
    with lister, mock.patch.object(agent, "SimulatorModel", Model):
        lister.reset(seed=0)
        yield


TAUGHT = (
    *("zork2", "zork3", "enter", "dragon", "jewel", "karn", "library", "loose", "ludicorp"),
    *("murdac", "deephome", "advent", "adventureland", "inhumane", "temple", "night", "reverb"),
    *("awaken", "omniquest", "balances", "snacktime"),
)
"""Games whose walkthroughs teach the priors of ``prior_for``, half of them each."""


def games_here() -> list[str]:
    """Return the games whose story files are found."""
    return [game.name for game in GAMES if datasets.find_story(game.md5) is not None]


def prior_for(game: str) -> str:
    """Return the folder of a prior that has not seen this game; it is made once."""
    from walkthrough_prior import lessons_of, warm_up

    half = int(game in TAUGHT[::2])
    folder = datasets.cache_dir() / "priors" / f"walkthroughs-{half}"
    if not folder.exists():
        lessons = [
            each for name in TAUGHT[half::2] for each in lessons_of(env_id(name), 120, mode="quick")
        ]
        warm_up(
            folder, [replace(each, moment=replace(each.moment, history=())) for each in lessons]
        )
    return str(folder)


def play(player: str, game: str, seed: int, steps: int, seconds: float) -> Run:
    """Return the record of one run."""
    run = Counted.run = {"player": player, "game": game, "seed": seed, "steps": 0, "rises": []}
    prior = prior_for(game) if "prior" in player else None
    explores = player.startswith("explore")
    began = time.process_time()
    with contextlib.suppress(Spent), Counted(steps, seconds, not explores) as env:
        if explores:
            explore(env, run, prior)
        elif player.endswith("zero"):
            learn(run, prior, steps, began + seconds)
        elif env.mode:
            with late_lists(game, env.mode):
                act(env, run)
        else:
            act(env, run)
    return run | {"seconds": round(time.process_time() - began, 1)}


def explore(env: Counted, run: Run, prior: str | None) -> None:
    """Explore until the budget is spent, and keep the best script."""
    from pz_agents.explore import Explorer

    adviser = None
    if prior is not None:
        from pz_agents.explore.prior import Adviser

        adviser = Adviser(prior)
    env.reset(seed=run["seed"])
    explorer = Explorer(env, run["seed"], adviser)
    try:
        explorer.run(2**62)
    finally:
        run["commands"] = explorer.best.script()


def learn(run: Run, prior: str | None, steps: int, until: float) -> None:
    """Train a world model of the preset ``quick``; what it imagines is not counted."""
    from priorzero_learning import curve

    with tempfile.TemporaryDirectory() as folder:
        rounds = 0
        while run["steps"] < steps and time.process_time() < until:
            rounds += 1 + (steps - run["steps"]) // 1000
            curve(f"{__name__}:Counted", run["seed"], rounds, prior and Path(prior), Path(folder))


def act(env: Counted, run: Run) -> None:
    """Let an agent play episodes until the budget is spent."""
    seed, name = run["seed"], run["player"].partition("-")[0]
    agent = load_agent(name, kwargs={"seconds": None} if name == "mcts" else {})
    for number in itertools.count():
        text, info = env.reset(seed=seed)
        episode, reward = Episode(f"{number}", env_id(run["game"]), seed, env=env), 0.0
        for index in range(TURNS):
            turn_seed = derive_seed(seed, "turn", number, index)
            (action,) = agent.act([Turn(episode, index, text, info, reward, turn_seed)])
            text, reward, over, _, info = env.step(getattr(action, "text", action))
            if over:
                break


def mcts_speeds(steps: int) -> Iterator[float]:
    """Yield steps a CPU-second in Zork I with exact lists, then of the same run again."""
    for _ in range(1 + REPEATS):
        env = JerichoEnv("zork1", admissible_commands=True, isolated=False)
        agent = load_agent("mcts")
        text, info = env.reset(seed=0)
        episode, began, taken = Episode("", env_id("zork1"), 0, env=env), time.process_time(), 0
        for index in range(math.ceil(steps / 50)):
            (action,) = agent.act([Turn(episode, index, text, info, 0.0, index)])
            text, *_, info = env.step(action.text)
            taken += 1 + action.notes["simulations"]
        yield taken / (time.process_time() - began)


def explore_speeds(steps: int) -> Iterator[float]:
    """Yield steps a CPU-second in Zork I with quick lists, then with the lists of that run."""
    from pz_agents.explore import Explorer

    found = datasets.cache_dir() / "found.json"
    for _ in range(1 + REPEATS):
        env = JerichoEnv("zork1", isolated=False)
        env.reset(seed=0)
        began = time.process_time()
        explorer = Explorer.load(env, found) if found.exists() else Explorer(env)
        explorer.run(steps)
        yield steps / (time.process_time() - began)
        explorer.save(found)


def speed(steps: int, before: Path | None) -> None:
    """Print the speeds of ``explore`` and ``mcts``, and of ``mcts`` in an earlier checkout."""

    def measure(player: str, checkout: Path) -> tuple[float, float]:
        code = f"import planners; print(*planners.{player}_speeds({steps}))"
        with tempfile.TemporaryDirectory() as cache:
            env = os.environ | {"PZ_CACHE": cache, "PYTHONPATH": str(checkout.resolve())}
            printed = subprocess.check_output([sys.executable, "-c", code], env=env, cwd=HERE)
        searched, *cached = map(float, printed.split())
        return searched, statistics.median(cached)

    rows = {player: measure(player, HERE.parents[1]) for player in ("explore", "mcts")}
    if before is not None:
        rows["mcts before"] = measure("mcts", before)
    print("| player | lists searched | explore over it | lists cached | explore over it |")
    print("|---|---:|---:|---:|---:|")
    for player, rates in rows.items():
        pairs = zip(rates, rows["explore"], strict=True)
        print(f"| {player} |", *(f"{rate:.0f} | {ours / rate:.1f} |" for rate, ours in pairs))


def main() -> None:
    """Make the runs that are asked for and missing, then print the tables."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--games", nargs="+", help="short names; all whose files are here without")
    parser.add_argument("--players", nargs="+", default=(), choices=PLAYERS)
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--seeds", type=int, nargs="+", default=[0])
    parser.add_argument("--seconds", type=float, default=math.inf, help="CPU time a run")
    parser.add_argument("--store", type=Path, default=STORE)
    parser.add_argument("--replay", action="store_true")
    parser.add_argument("--speed", action="store_true")
    parser.add_argument("--before", type=Path, help="an earlier checkout, for --speed")
    options = parser.parse_args()
    if options.speed:
        speed(options.steps, options.before)
        return
    games = options.games or games_here()
    for seed, game, player in itertools.product(options.seeds, games, options.players):
        run = read(options.store).get((player, game, seed))
        if run is None or (run["steps"] < options.steps and run["seconds"] < options.seconds):
            run = play(player, game, seed, options.steps, options.seconds)
            with options.store.open("a") as file:
                file.write(json.dumps({"budget": options.steps, **run}) + "\n")
            print(
                f"{player} {game} seed {seed}: {run['rises'][-1][1]} points, "
                f"{run['steps']} steps, {run['seconds']} CPU-s",
                flush=True,
            )
    runs = list(read(options.store).values())
    if not options.replay:
        print(tables(runs))
        return
    scripts = [run for run in runs if "commands" in run and run["game"] in games]
    wrong = [(run["game"], run["seed"]) for run in scripts if replay(run) != run["rises"][-1][1]]
    print(f"{len(scripts) - len(wrong)} of {len(scripts)} scripts lead to their score", *wrong)
    raise SystemExit(bool(wrong))


if __name__ == "__main__":
    main()
