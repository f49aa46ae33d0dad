r"""Measures the rows "restated" of the table `from-rewards`: the example agent and its control.

    pz-bench run --matrix from-rewards -a priorzero -e pz/ALFWorld-v0 \
        --set 'exclude=[{row_label: "SmolLM2*"}, {row_label: "*taught"}]'
    python benchmarks/studies/restated_goals.py runs restated
    pz-bench merge restated

Each seed's agent wraps that seed's PriorZero run, which a matrix file cannot name beforehand.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

import pz_bench
from pz_bench import store

AGENT = Path(__file__).resolve().parents[2] / "examples" / "restating_agent.py"
SUITE, COLUMN = "from-rewards", "ALFWorld, human goals"
ENCODERS = {
    "restated by MiniLM": "sentence-transformers/all-MiniLM-L6-v2",
    "restated by spelling": "spelling",
}
PROTOCOL = {"env_kwargs", "episodes", "max_turns", "max_repeats", "max_invalid_streak"}


def list_rows(runs: Path) -> list[dict[str, Any]]:
    """Return a matrix row for each encoder and each run that has played the human goals."""
    rows = []
    for cell in store.load_suite(runs, SUITE):
        if (cell.row_label, cell.column_label, cell.status) != ("priorzero", COLUMN, "done"):
            continue
        run = store.cell_folder(runs, cell.identity["spec"]["trained_on"]) / store.TRAIN
        row = cell.spec.model_dump(include=PROTOCOL) | {
            "algorithms": [f"{AGENT}:Restating"],
            "environments": [cell.spec.env],
            "seeds": [cell.spec.seed],
            "column_label": COLUMN,
        }
        for label, encoder in ENCODERS.items():
            rows.append(row | {"label": label, "agent_kwargs": {"run": run, "encoder": encoder}})
    return rows


def main() -> None:
    """Measure the rows, and print their table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("runs", type=Path, help="The store with the trained runs.")
    parser.add_argument("out", type=Path, help="Another folder, for the new cells.")
    given = parser.parse_args()
    if given.out.resolve() == given.runs.resolve():
        parser.error("name another folder: the new rows would replace this store's table")
    if not (rows := list_rows(given.runs)):
        parser.error(f"{given.runs} has no result of priorzero in `{COLUMN}`")
    matrix = {"name": SUITE, "rows": rows}
    print(pz_bench.run(matrix, runs=given.out, out=given.out / "leaderboards", jobs=1))


if __name__ == "__main__":
    main()
