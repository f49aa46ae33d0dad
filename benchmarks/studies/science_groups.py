"""Prints the scores and wins of the table `from-rewards` in each group of ScienceWorld's tasks.

    python benchmarks/studies/science_groups.py

It reads the committed store, and measures nothing. The groups are those of ScienceWorld's paper,
but electricity is split, because a guess can win only half of it.
"""

from __future__ import annotations

import tempfile
from collections import defaultdict
from fnmatch import fnmatchcase
from pathlib import Path
from statistics import fmean

from pz_bench import store
from pz_bench.store.pack import unpack
from pz_envs.scienceworld.tasks import TASKS

ARCHIVE = Path(__file__).resolve().parents[2] / "leaderboards" / "from-rewards.tar.xz"
COLUMN = "ScienceWorld, experiments"
ROWS = {"priorzero": "Trained", "word-overlap rule": "Untrained", "random": "Random"}
# By a glob over the tasks' numbers: the group, and the guess that can win it.
GROUPS = {
    "1-*": ("Changes of state", "None"),
    "3-[12]": ("Circuits", "None"),
    "6-*": ("Mixtures", "None"),
    "2-*": ("Measurement", "One of two boxes"),
    "3-[34]": ("Conductivity", "One of two boxes"),
    "4-*": ("Finding", "A thing in sight"),
    "5-*": ("Growing", "The orange in the inventory"),
    "7-*": ("Life spans", "One of three animals"),
    "8-*": ("Life stages", "An order of things in sight"),
    "9-*": ("Inclined planes", "One of two planes"),
    "10-*": ("Genetics", "One of two boxes"),
}


def read_episodes() -> dict[tuple[str, str], list[store.EpisodeRecord]]:
    """Return the column's episodes of all seeds, by their group's glob and their row."""
    with tempfile.TemporaryDirectory() as runs:
        unpack(ARCHIVE, Path(runs))
        cells = store.load_suite(Path(runs), "from-rewards")
    episodes = defaultdict(list)
    for cell in cells:
        if cell.column_label == COLUMN:
            for episode in cell.episodes:
                task = TASKS[episode.task_id.split("/")[1]]
                (glob,) = (glob for glob in GROUPS if fnmatchcase(task.number, glob))
                episodes[glob, cell.row_label].append(episode)
    return episodes


def build_table() -> str:
    """Return a Markdown table with each row's wins, and its mean score in parentheses."""
    episodes = read_episodes()
    lines = [
        f"| Tasks | Guess that can win | Episodes | {' | '.join(ROWS.values())} |",
        "|---|---|---:|" + "---:|" * len(ROWS),
    ]
    for glob, names in GROUPS.items():
        texts = [*names, str(len(episodes[glob, "random"]))]
        for row in ROWS:
            wins = sum(bool(episode.success) for episode in episodes[glob, row])
            score = 100 * fmean(episode.score for episode in episodes[glob, row])
            texts.append(f"{wins} ({score:.0f})")
        lines.append(f"| {' | '.join(texts)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    print(build_table())
