"""Counts how many WebShop test goals a trainer also trains on when its workers order them apart.

    python benchmarks/studies/webshop_overlap.py

The scheme is that of published training code: each worker shuffles all goals with a seed of its
own, testing takes places 0 to 499 of that order, training draws from the places behind them, one
goal a worker and step. With one seed for all workers the two are apart.
"""

from __future__ import annotations

import argparse

import numpy as np

GOALS, TEST_PLACES = 6910, 500


def orders(seeds: range, *, shared: bool) -> list[np.ndarray]:
    """Return each worker's order of the goals."""
    return [np.random.default_rng(0 if shared else seed).permutation(GOALS) for seed in seeds]


def main() -> None:
    """Print both ways of seeding."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--steps", type=int, default=150)
    parser.add_argument("--tasks", type=int, default=16, help="Tasks a step, each with a worker.")
    given = parser.parse_args()
    print("seeds of workers | test goals training can draw | drawn by the last step")
    for shared in (False, True):
        training = orders(range(given.tasks), shared=shared)
        testing = orders(range(1000, 1128), shared=shared)
        tested = np.unique([order[:TEST_PLACES] for order in testing])
        can_draw = np.unique([order[TEST_PLACES:] for order in training])
        rng = np.random.default_rng(0)
        drawn = [
            order[place]
            for _ in range(given.steps)
            for order, place in zip(
                training,
                rng.choice(np.arange(TEST_PLACES, GOALS), given.tasks, replace=False),
                strict=True,
            )
        ]
        shares = [np.isin(tested, goals).mean() for goals in (can_draw, drawn)]
        name = "one for all" if shared else "one each"
        print(f"{name:<16} | {shares[0]:>27.1%} | {shares[1]:>21.1%}")


if __name__ == "__main__":
    main()
