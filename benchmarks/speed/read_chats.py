"""Measure the time and memory that reading and checking a file of chats takes, at several sizes.

Each size is read in a new process, as `pz-agents train --algorithm sft --data FILE` reads it: every
row is parsed, its roles and fields are checked, and the file is split. With `--model`, every
training row is also written by that model's chat template and tokenized. Time is CPU seconds and
memory is the growth of the peak resident size, both without imports.

    python benchmarks/speed/read_chats.py
    python benchmarks/speed/read_chats.py --chats 10000 100000 --model tiny
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import resource
import tempfile
import time
from pathlib import Path


def write_chats(path: Path, count: int) -> None:
    """Write `count` different chats: a system text, and two questions with their replies."""
    with path.open("w") as file:
        for number in range(count):
            turns = (
                ("system", "You help with sums. Answer briefly."),
                ("user", f"A box holds {number} pens and gets 7 more. How many does it hold?"),
                ("assistant", f"{number} and 7 make {number + 7}."),
                ("user", "And how many after 2 are taken out?"),
                ("assistant", f"Then it holds {number + 5}."),
            )
            messages = [{"role": role, "content": text} for role, text in turns]
            file.write(json.dumps({"id": number, "messages": messages}) + "\n")


def measure(path: str, model: str | None) -> tuple[int, float, float]:
    """Return the training rows, the CPU seconds and the megabytes that reading `path` takes."""
    from pz_agents.data.mixture import load_mixture
    from pz_agents.data.settings import DataSource

    if model is not None:
        from pz_agents.data.checks import check_rows, load_reader

        load_reader(model)  # imports transformers
    peak, began = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss, time.process_time()
    mixture = load_mixture((DataSource(path=path, split="both"),), "train", 0, "imitate")
    if model is not None:
        check_rows(mixture, model, None)
    seconds = time.process_time() - began
    return len(mixture), seconds, (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - peak) / 1024


def main() -> None:
    """Print one line for each size."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--chats", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--model", help="also tokenize every training row for this model")
    arguments = parser.parse_args()
    print("    chats  file MB  training rows  CPU s  memory MB  us a chat  bytes a chat")
    for count in arguments.chats:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "chats.jsonl")
            write_chats(path, count)
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                rows, seconds, megabytes = pool.apply(measure, (str(path), arguments.model))
            size = megabytes * 2**20 / count
            print(
                f"{count:9,} {path.stat().st_size / 2**20:8.0f} {rows:14,} {seconds:6.1f} "
                f"{megabytes:10.0f} {seconds / count * 1e6:10.1f} {size:13.0f}",
                flush=True,
            )


if __name__ == "__main__":
    main()
