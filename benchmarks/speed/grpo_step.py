"""A GRPO step of a real model on a CPU, against the plain way of taking it.

The plain way reads every conversation anew in each turn, in padded batches, and learns in a plain
torch loop over padded rows. Both ways play the same tasks with the same weights, then learn from
the same rows: those of all episodes, and those of the expert as ``sft`` does. The last line is for
CPUs that have bfloat16; it samples other tokens. One thread; CPU seconds; half an hour.

    python benchmarks/speed/grpo_step.py [--model FOLDER] [--tasks 2] [--attempts 4] [--turns 20]
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import torch
from conversations import ReadsAnew
from learner import plain_step

from pz_agents.algorithms.rows import TrainRow, rows_of
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.collector import Player
from pz_agents.training.settings import TrainSettings
from pz_agents.worldmodel.network import product_dtype

BUDGET = 2048


def timed(call: Callable[[], Any]) -> tuple[Any, float]:
    """Return what ``call`` returns, and its CPU seconds."""
    began = time.process_time()
    return call(), time.process_time() - began


def play(player: Player) -> list[TrainRow]:
    """Return the rows of the first step's episodes, whatever their rewards are."""
    return [row for episode in player.play(1) for row in rows_of(episode, 1.0)]


def prepare(settings: TrainSettings, plain: bool) -> tuple[Player, Callable[..., Any]]:
    """Return a player with fresh weights, and what takes one update of them on some rows."""
    player = Player(settings)
    network = player.policy.network
    if plain:
        player.policy.__class__ = ReadsAnew
        optimizer = torch.optim.AdamW(network.parameters(), lr=settings.learning_rate)
        return player, partial(plain_step, network, optimizer, budget=BUDGET)
    updater = PolicyUpdater(network, settings)
    return player, lambda rows: updater.take(updater.step_rows(rows))


def tokens_of(rows: Sequence[TrainRow]) -> list[list[int]]:
    """Return the ids of each row."""
    return [row.ids.tolist() for row in rows]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="smollm2")
    parser.add_argument("--env", default="pz/ALFWorld-v0")
    parser.add_argument("--tasks", type=int, default=2)
    parser.add_argument("--attempts", type=int, default=4)
    parser.add_argument("--turns", type=int, default=20)
    options = parser.parse_args()
    settings = partial(
        TrainSettings,
        env=options.env,
        model=options.model,
        steps=2,
        groups_per_step=options.tasks,
        group_size=options.attempts,
        max_turns=options.turns,
        max_new_tokens=16,
        max_tokens_per_microbatch=BUDGET,
    )
    ways = [("plain", "float32"), ("pz", "float32")]
    ways += [("pz", "bfloat16")] if product_dtype() is torch.bfloat16 else []
    shown, first = play(Player(settings(algorithm="sft"))), None
    print(f"{'way':<16}{'play':>16}{'update':>16}{'GRPO step':>16}{'SFT update':>16}  same tokens")
    for way, precision in ways:
        player, update = prepare(settings(precision=precision), way == "plain")
        rows, playing = timed(partial(play, player))
        first = first or rows
        _, learning = timed(partial(update, first))
        seconds = [playing, learning, playing + learning, timed(partial(update, shown))[1]]
        if way == "plain":
            plain = seconds
        cells = (
            f"{new:7.1f} s {old / new:4.1f} x" for new, old in zip(seconds, plain, strict=True)
        )
        same = "yes" if tokens_of(rows) == tokens_of(first) else "no"
        print(f"{way + ', ' + precision:<16}{''.join(cells)}  {same}", flush=True)


if __name__ == "__main__":
    main()
