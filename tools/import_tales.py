"""Puts runs of the TALES suite among the published rows of the matrix `tales`.

    python tools/import_tales.py logs/tales_MyAgent ...
    pz-bench run --matrix tales --model MODEL -e family:jericho

TALES writes a JSON file a game and seed, ``FOLDER/JerichoEnvZork1/a0_s20241001_steps100.json``.
Finished games of 100 steps are taken, as means over seeds; a folder is a row under its name.
The rows replace those of an earlier import.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from pathlib import Path
from statistics import fmean
from typing import Any

from pz_envs.catalog import rows
from pz_envs.files import write_atomic

SOURCES = Path(__file__).parents[1] / "pz_bench" / "anchors.json"
KEY = "tales-runs"


def read_runs(folder: Path) -> dict[str, float]:
    """Return environment id -> percent of the points, mean over seeds."""
    known = {row.id for row in rows()}
    shares: defaultdict[str, list[float]] = defaultdict(list)
    for file in sorted(folder.glob("JerichoEnv*/*_steps100.json")):
        summary = json.loads(file.read_bytes())
        env_id = f"pz/{summary['env_name'].removeprefix('JerichoEnv')}-v0"
        if (
            summary["status"] == "finished"
            and env_id in known
            and summary["highscore"] <= summary["max_score"]
        ):
            shares[env_id].append(100 * summary["highscore"] / summary["max_score"])
    if not shares:
        sys.exit(f"{folder} has no finished game; expected are JerichoEnv*/*_steps100.json in it")
    return {env_id: round(fmean(values), 1) for env_id, values in shares.items()}


def write_source(source: dict[str, Any]) -> str:
    """Return a source's JSON with a line a row."""
    parts = [f"  {json.dumps(key)}: {json.dumps(source[key])}" for key in source if key != "rows"]
    lines = [f"   {json.dumps(name)}: {json.dumps(row)}" for name, row in source["rows"].items()]
    return " {\n" + ",\n".join([*parts, '  "rows": {\n' + ",\n".join(lines) + "\n  }"]) + "\n }"


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    source = {
        "key": KEY,
        "source": "runs of the TALES suite, read from its result files",
        "protocol": "best score within 100 steps, a finished game begins anew, mean over seeds",
        "other_measure": ["*"],
        "unit": "percent",
        "verified": "imported by tools/import_tales.py",
        "rows": {Path(name).name: read_runs(Path(name)) for name in sys.argv[1:]},
    }
    others = [other for other in json.loads(SOURCES.read_bytes()) if other["key"] != KEY]
    write_atomic(SOURCES, "[\n" + ",\n".join(map(write_source, [*others, source])) + "\n]\n")
    print(f"{SOURCES}: {len(source['rows'])} rows of {KEY}")
