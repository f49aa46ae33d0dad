"""The world model on one thread, beside LightZero 0.2.0: search, update, and what rounding changes.

Both have width 512, 2 layers and 20 commands. A search is a whole turn: a new observation at every
root, then 25 simulations. An update is of 64 windows of 10 steps, with targets and optimizer; ours
also draws its batch, from episodes of 50 steps, or of 5,000, where hardly a step is padding. Both
take turns, and the median of their CPU seconds is printed. Weights are random.

    python benchmarks/speed/worldmodel.py [--quick] [--lightzero PYTHON] [--run FOLDER]

``--lightzero`` is the Python that has LightZero; ``worldmodel_lightzero.py`` says how to make it.
``--run`` is the folder of a run of ``unizero``: its model searches the distinct positions of its
last episodes in 16-bit integers and in float32, and the most visited commands are compared.
"""

from __future__ import annotations

import argparse
import contextlib
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import torch
from worldmodel_lightzero import COMMANDS, SIMULATIONS

from pz_agents.search.planner import Planner, SearchSettings
from pz_agents.training import checkpoint
from pz_agents.unizero.policy_files import policy_folder, read_policy
from pz_agents.unizero.trainer import UniZeroTrainer
from pz_agents.worldmodel.imagination import Imagination
from pz_agents.worldmodel.learner import LearnerSettings, WorldModelLearner
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts, features

WARM_UP = 2
WORDS = [
    "the",
    "a",
    "north",
    "south",
    "east",
    "lamp",
    "sword",
    "house",
    "open",
    "grue",
    "you",
    "see",
]


def measure(work: Callable[[], object]) -> float:
    """Return the CPU seconds that ``work`` takes."""
    began = time.process_time()
    work()
    return time.process_time() - began


def measure_peer(peer: subprocess.Popen[str], task: str) -> float:
    """Return the CPU seconds that LightZero takes for a task."""
    print(task, file=peer.stdin, flush=True)
    answer = peer.stdout.readline()
    if not answer:
        raise SystemExit(f"LightZero failed. See why: echo {task} | {' '.join(peer.args)}")
    return float(answer)


def observation(random: np.random.Generator, words: int = 60) -> str:
    """Return a text as long as a game's."""
    return " ".join(random.choice(WORDS, words))


def prepare_search(roots: int) -> Callable[[], object]:
    """Return a turn: a new observation at every root, then the search."""
    random = np.random.default_rng(roots)
    torch.manual_seed(0)
    texts = Texts()
    imagined = Imagination(
        WorldModel(), texts, slots=roots, nodes_per_tree=SIMULATIONS + 1, branching=COMMANDS
    )
    commands = [
        texts.intern(f"take {number} {observation(random, 2)}") for number in range(COMMANDS)
    ]
    slots = list(range(roots))
    for turn in range(4):
        seen = [texts.intern(observation(random)) for _ in slots]
        imagined.observe(slots, seen, [commands[0] if turn else None] * roots)
    planner = Planner(SearchSettings(simulations=SIMULATIONS))

    def work() -> None:
        imagined.observe(slots, seen, [commands[0]] * roots)
        planner.search(imagined.roots(slots, [commands] * roots)[0], imagined)

    return work


def prepare_update(steps: int) -> Callable[[], object]:
    """Return an update from episodes of that many steps, in which all observations differ."""
    random = np.random.default_rng(0)
    texts = Texts()
    replay = Replay(texts)
    commands = tuple(texts.intern(f"take {number}") for number in range(COMMANDS))
    for _ in range(5_000 // steps):
        replay.add(
            Segment(
                tuple(texts.intern(observation(random)) for _ in range(steps + 1)),
                tuple(int(random.choice(commands)) for _ in range(steps)),
                tuple(float(value) for value in random.integers(0, 2, steps)),
                (commands,) * steps,
                (np.full(COMMANDS, 1 / COMMANDS),) * steps,
                terminated=True,
            )
        )
    torch.manual_seed(0)
    learner = WorldModelLearner(WorldModel(), LearnerSettings())
    return lambda: learner.learn(replay, random)


def compare_precisions(folder: Path, episodes: int = 64) -> None:
    """Print how often a trained model's search in integers agrees with that in float32."""
    settings, _ = read_policy(policy_folder(folder))
    trainer = UniZeroTrainer(settings, folder, checkpoint.newest(folder / "checkpoints"))
    trainer.close()
    segments, planner = list(trainer.replay.segments)[-episodes:], Planner(settings.search)

    def search(dtype: torch.dtype) -> list[np.ndarray]:
        imagined = Imagination(
            trainer.learner.model,
            trainer.texts,
            slots=len(segments),
            nodes_per_tree=planner.nodes_per_tree,
            branching=settings.branching,
            discount=settings.learner.discount,
            dtype=dtype,
        )
        imagined.learn_commands(trainer.games[0].commands)
        visits = []
        for turn in range(max(len(segment.actions) for segment in segments)):
            alive = {
                n: segment for n, segment in enumerate(segments) if turn < len(segment.actions)
            }
            imagined.observe(
                list(alive),
                [segment.observations[turn] for segment in alive.values()],
                [segment.actions[turn - 1] if turn else None for segment in alive.values()],
            )
            distinct = {segment.actions[:turn]: slot for slot, segment in alive.items()}
            if slots := [slot for slot in distinct.values() if len(alive[slot].lists[turn]) > 1]:
                roots, _ = imagined.roots(slots, [alive[slot].lists[turn] for slot in slots])
                result = planner.search(roots, imagined)
                visits += [result.visits[result.at(tree)].copy() for tree in range(len(slots))]
        return visits

    pairs = list(zip(search(torch.int16), search(torch.float32), strict=True))
    best = np.mean([rounded.argmax() == exact.argmax() for rounded, exact in pairs])
    equal = np.mean([np.array_equal(*pair) for pair in pairs])
    print(
        f"\n{settings.env}, width {settings.network.embed}, {trainer.learner.updates} updates, "
        f"{len(pairs)} roots with a choice, int16 against float32:\n"
        f"same most visited command {best:.1%}, same visits of all commands {equal:.1%}"
    )


def print_speeds(peer: subprocess.Popen[str] | None, repeats: int) -> None:
    """Print the table; without a peer, only our column."""
    print(f"{'CPU milliseconds':28}      pz" + ("  LightZero   ratio" if peer else ""))
    for name, prepare, task in (
        ("search, 1 root", partial(prepare_search, 1), "1"),
        ("search, 8 roots", partial(prepare_search, 8), "8"),
        ("search, 64 roots", partial(prepare_search, 64), "64"),
        ("update, episodes of 50", partial(prepare_update, 50), "update"),
        ("update, episodes of 5,000", partial(prepare_update, 5_000), "update"),
    ):
        work = prepare()
        times = [
            (measure(work), measure_peer(peer, task) if peer else 0.0)
            for _ in range(WARM_UP + repeats)
        ]
        ours, theirs = 1e3 * np.median(times[WARM_UP:], axis=0)
        beside = f"{theirs:11.0f} {theirs / ours:7.2f}" if peer else ""
        print(f"{name:28}{ours:8.0f}{beside}", flush=True)


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer repeats")
    parser.add_argument("--lightzero", metavar="PYTHON", help="a Python that has LightZero 0.2.0")
    parser.add_argument("--run", type=Path, metavar="FOLDER", help="a run of unizero")
    options = parser.parse_args()
    torch.set_num_threads(1)
    command = [options.lightzero, str(Path(__file__).with_name("worldmodel_lightzero.py"))]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with (
        subprocess.Popen(command, text=True, **pipes)
        if options.lightzero
        else contextlib.nullcontext() as peer
    ):
        print_speeds(peer, 5 if options.quick else 15)
    text = observation(np.random.default_rng(0), 80)
    seconds = measure(lambda: [features(text) for _ in range(200)]) / 200
    print(f"\nreading one observation of 80 words: {1e3 * seconds:.3f} ms")
    if options.run:
        compare_precisions(options.run)


if __name__ == "__main__":
    main()
