"""The memory plan against the bytes that pz's updaters hold, in the shapes of Qwen2.5.

    python benchmarks/studies/memory.py meta      all 28 layers; tensors have sizes and no values
    python benchmarks/studies/memory.py real      few layers, real tensors; takes 11 GB of memory
    python benchmarks/studies/memory.py meta 0 3  only these cases

This process is the first learner rank; torch's fake process group stands for the others. It takes
an update of two micro-batches, after a short one that makes AdamW's moments. Every storage that an
operation returns is counted until it is freed. Kernels' own scratch memory is not, so the real
cases also show by how much the process grew. Exit status 1: a plan is off by more than 10 %.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path

from pz_agents.learner.memory import SHAPES, change_text

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from memory_cases import KL, PPO, Case, measure

LARGE, SMALL = SHAPES["qwen2.5-7b"], SHAPES["qwen2.5-1.5b"]

CASES = {
    "meta": [
        Case("7B", LARGE, 20_480, {"learner_ranks": 4, **KL}),
        Case("7B", LARGE, 2048, {"learner_ranks": 8}),
        Case("7B", LARGE, 4096, {"learner_ranks": 4, "gradient_checkpointing": False}),
        Case("7B", LARGE, 16_384, {"lora_rank": 32}),
        Case("7B", LARGE, 8192, {"learner_ranks": 4, **PPO}),
        Case("1.5B", SMALL, 20_480, {"learner_ranks": 2, **KL}),
        Case("1.5B", SMALL, 8192, KL),
    ],
    "real": [
        Case("7B, 1 layer", replace(LARGE, layers=1), 64, {"learner_ranks": 8}),
        Case(
            "7B, 2 layers, 8k words",
            replace(LARGE, layers=2, vocabulary=8192),
            256,
            {"learner_ranks": 4, **KL},
        ),
    ],
}


def main(kind: str = "meta", *numbers: str) -> int:
    """Print a table in GB."""
    print("| model | tokens | settings | at rest: plan | measured | peak: plan | measured | off |")
    print("|---" * 8 + "|")
    worst = 0.0
    for case in [CASES[kind][int(number)] for number in numbers] or CASES[kind]:
        sizes = measure(case, meta=kind == "meta")
        off = sizes.planned_peak / sizes.peak - 1
        worst = max(worst, abs(off), abs(sizes.planned_rest / sizes.rest - 1))
        settings = dict(case.settings)
        settings |= settings.pop("options", {})
        cells = [f"{size / 1e9:.2f}" for size in sizes[:4]]
        if kind == "real":
            cells[-1] += f" (process: {sizes.growth / 1e9:.2f})"
        cells = [case.name, f"{case.tokens:,}", change_text(settings), *cells, f"{off:+.1%}"]
        print(f"| {' | '.join(cells)} |", flush=True)
    return int(worst > 0.1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
