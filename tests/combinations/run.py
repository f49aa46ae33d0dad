"""Trains the rows of a pairwise covering array, and checks the invariants of each.

    python tests/combinations/run.py --seed 7 [--rows 200]
    python tests/combinations/run.py algorithm=ppo,ranks=2

A failing row keeps its folder, with the log of its commands. Each command is a fork of a process
that has imported pz; PZ_TEST_FORKS=0 confirms a finding in new processes.
"""

import argparse
import contextlib
import gc
import itertools
import logging
import os
import random
import re
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE.parent), str(HERE.parent / "support")]

import conftest  # noqa: F401  (sets the tests' cache, and keeps them offline)
import invariants
import torch
from factors import CELL_KEYS, FACTORS, build_matrix, build_values, name_row
from pairwise import draw_rows, list_pairs
from startup import fork_server
from strict_server import StrictServer

import pz_agents
from pz_agents.commands.start_check import check_start
from pz_agents.training.run import settings_of
from pz_bench.matrix import Matrix, expand
from pz_bench.runner.refusals import explain_refusal
from pz_envs.errors import ConfigError
from pz_envs.platforms import count_cores

CONTEXT = re.compile(r'("max_position_embeddings"|"model_max_length"): \d+')


def write_project(folder):
    """Write the user's files. Two bundled models are among them, with room for long prompts."""
    shutil.copytree(HERE / "project", folder)
    sums = "".join(f"What is {number} + 1?,{number + 1}\n" for number in range(60))
    (folder / "sums.csv").write_text(f"question,answer\n{sums}")
    for name, spec in {"random-weights": "tiny", "teacher": "mini-math"}.items():
        pz_agents.load_model(spec).save(folder / name)
        for file in (folder / name).glob("*config.json"):
            file.write_text(CONTEXT.sub(r"\1: 8192", file.read_text()))


def find_refusal(row):
    """Return why pz would refuse the row before any work; None if it may start."""
    try:
        check_start(settings_of(build_values(row)))
    except ConfigError as error:
        return str(error)
    return None


def draw_array(seed, count):
    """Return the rows that may start, and one row for each distinct refusal on the way."""
    refused = {}

    def may_start(row):
        if refusal := find_refusal(row):
            refused.setdefault(refusal, row)
            return False
        return row.get("then") not in CELL_KEYS or may_run_cell(row)

    rows = list(itertools.islice(draw_rows(FACTORS, may_start, random.Random(seed)), count))
    return rows, refused


def may_run_cell(row):
    try:
        return not any(map(explain_refusal, expand(Matrix(**build_matrix(row)))))
    except ConfigError:
        return False


def report(project, row, check, *arguments):
    """Run a check in a copy of the project, print any failure, and return whether it passed."""
    folder = Path(tempfile.mkdtemp(prefix="pz-combination-"))
    shutil.copytree(project, folder, dirs_exist_ok=True)
    try:
        check(invariants.Trial(row, folder), *arguments)
    except Exception as error:  # the other rows go on
        print(f"FAILED {name_row(row)}\n    {error!r}\n    see {folder}/commands.log", flush=True)
        return False
    shutil.rmtree(folder)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("named", nargs="*", help="rows to train in place of an array")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--rows", type=int, default=26, help="the array ends after so many")
    parser.add_argument("--jobs", type=int, default=count_cores())
    arguments = parser.parse_args()
    os.environ["COLUMNS"] = "400"
    gc.enable()
    logging.disable(logging.WARNING)
    torch.set_printoptions(precision=10, threshold=sys.maxsize)
    with contextlib.ExitStack() as stack:
        if fork_server.is_available():
            socket = stack.enter_context(fork_server.run_server(preload=HERE / "preload.py"))
            os.environ.update({fork_server.VARIABLE: socket, fork_server.NESTED: "1"})
        api = stack.enter_context(StrictServer(message={"content": "<action>go east</action>"}))
        FACTORS["model"]["api"]["model"] = api.spec
        project = Path(stack.enter_context(tempfile.TemporaryDirectory()), "project")
        write_project(project)
        stack.enter_context(contextlib.chdir(project))
        rows = [dict(item.split("=") for item in row.split(",")) for row in arguments.named]
        refused = {}
        if not rows:
            rows, refused = draw_array(arguments.seed, arguments.rows)
        plans = [*((row, None) for row in rows), *((row, text) for text, row in refused.items())]
        passed = [report(project, row, invariants.check_plan, text) for row, text in plans]
        with ThreadPoolExecutor(arguments.jobs) as pool:
            passed += pool.map(lambda row: report(project, row, invariants.check_row), rows)
    pairs = set().union(*(list_pairs(row, FACTORS) for row in rows))
    print(f"{len(rows)} rows with {len(pairs):,} pairs, and {len(refused)} refusals")
    print(f"{passed.count(False)} failed")
    return not all(passed)


if __name__ == "__main__":
    sys.exit(main())
