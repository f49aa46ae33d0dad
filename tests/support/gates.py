"""Runs groups of slow tests only when their inputs have changed since they last passed.

    python tests/support/gates.py [GATE ...] [-- FLAGS OF PYTEST]

``GATES`` has the tests and inputs of each group, and ``tests/gates.json`` the hash of the inputs
with which it last passed. Without a name, the gates whose hash differs are run. Quick tests are
never gated.

This is also a pytest plugin. It sets the mark ``gated``, which ``make test-slow`` leaves out.
"""

import argparse
import fnmatch
import hashlib
import importlib.util
import json
import os
import re
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
RECORD = "tests/gates.json"


@dataclass(frozen=True, slots=True)
class Gate:
    """Slow tests, and the files on which their result depends.

    Attributes:
        tests: how their ids begin, after ``tests/``; a ``*`` stands for any text.
        inputs: files and folders. A path decides for all that is in it, unless a longer one
            does; one that begins with ``!`` is left out. ``list_inputs`` adds the tests' code.
        ungated: those of ``tests`` that run other code than ``inputs``, and so always run.
    """

    tests: tuple[str, ...]
    inputs: tuple[str, ...]
    ungated: tuple[str, ...] = ()


_SEARCH_SIDE = "acting baselines go_explore planner priors priorzero search unizero worldmodel"
_LANGUAGE_RL = (
    *("pz_envs", "pz_agents"),
    *(f"!pz_agents/{folder}" for folder in _SEARCH_SIDE.split()),
    *("pz_agents/acting/settings.py", "pz_agents/priors/served.py"),  # `train` always asks these
)

GATES = {
    "published": Gate(
        tests=("envs/", "bench/test_leaderboards.py::test_a_committed_table_has_the_numbers"),
        inputs=(
            *("pz_envs", "benchmarks/games", "leaderboards", "tools/leaderboards.py"),
            *(f"pz_bench/{name}" for name in ("cell", "matrices", "matrix", "report")),
            *(f"pz_bench/{name}" for name in ("scores", "stats", "store")),
            *("pz_agents/rollout", "pz_agents/sdk"),  # they play the games of other libraries
        ),
    ),
    "ray": Gate(
        tests=(
            "agents/cluster/test_faults_ray.py",
            "agents/cluster/test_engines.py::*[ray",
            "agents/llm_rl/test_run_state.py::*[ray",
            "agents/llm_rl/test_train_agent.py::*[ray",
            "agents/runtime/test_child_logs.py::*[ray",
            "agents/runtime/test_ray_addresses.py",
            "agents/runtime/test_ray_start.py",
            "agents/runtime/test_runtime.py::*[ray",
            "agents/runtime/test_runtime.py::test_a_search_that_sigterm_ends",
            "agents/test_tune.py::test_a_search_whose_trials_all_fail",
            "docs/test_examples.py::test_two_workers_play_on_ray",
        ),
        inputs=(*_LANGUAGE_RL, "examples/workers_on_ray.py"),
    ),
    "ray-cells": Gate(
        tests=("bench/test_ray_cells.py", "integration/test_two_nodes.py"),
        inputs=(*_LANGUAGE_RL, "pz_bench"),
    ),
    "ranks": Gate(
        tests=(
            "agents/learner/test_ranks.py",
            "agents/cluster/test_engines.py::test_ranks_and_an_engine",
            "agents/llm_rl/test_run_state.py::test_trl_ranks",
            "agents/llm_rl/test_trl_backend.py::test_lost_rank",
            "agents/llm_rl/test_trl_backend.py::test_checkpoint_moves_between_one_process_and_fsdp",
            "agents/llm_rl/test_trl_gradients.py::test_two_ranks",
        ),
        inputs=_LANGUAGE_RL,
        ungated=("*priorzero",),
    ),
    "triton": Gate(
        tests=(
            "agents/learner/test_fast_passes.py",
            "agents/learner/test_fused_log_probs.py",
            "agents/models/test_gpu_kernels.py",
        ),
        inputs=_LANGUAGE_RL,
    ),
    "installs": Gate(
        tests=("docs/test_installs.py",),
        inputs=(
            *("constraints-gpu.txt", "tools/constraints-vllm.txt", "tools/install-vllm.sh"),
            *(f"{package}/pyproject.toml" for package in ("pz_envs", "pz_agents", "pz_bench")),
            *(f"{package}/README.md" for package in ("pz_envs", "pz_agents", "pz_bench")),
            *("README.md", "README.zh.md", "benchmarks/README.md", "docs"),
        ),
    ),
    "releases": Gate(
        tests=("releases/",),
        inputs=("pz_envs", "pz_bench", "pz_agents", "!pz_agents/priorzero"),
        ungated=("*priorzero", "*-recommended]", "*-warm-latent]"),
    ),
}

_ALWAYS = ("constraints.txt", ".python-version", "pyproject.toml")
_OPTIONAL_LIBRARIES = ("jericho", "minigrid", "ray", "textworld", "triton", "trl")
"""Without one of these, some gated tests are skipped."""


def _matches(test_id, patterns):
    expressions = (re.escape(f"tests/{pattern}").replace(r"\*", ".*") for pattern in patterns)
    return any(re.match(expression, test_id) for expression in expressions)


def find_gate(test_id):
    """Return the name of the gate that a test is in; None if it always runs."""
    for name, gate in GATES.items():
        if _matches(test_id, gate.tests) and not _matches(test_id, gate.ungated):
            return name
    return None


def list_test_paths(gate):
    """Return the files and folders that have a gate's tests."""
    return {f"tests/{pattern.partition('::')[0]}".rstrip("/") for pattern in gate.tests}


def _list_files(path):
    """Return the files at a path that ``.gitignore`` does not name, be they tracked or not."""
    ignored = [line.rstrip("/") for line in (ROOT / ".gitignore").read_text().split()]

    def walk(entry):
        if any(fnmatch.fnmatchcase(entry.name, pattern) for pattern in ignored):
            return []
        if entry.is_dir():
            return [file for child in entry.iterdir() for file in walk(child)]
        return [entry] if entry.is_file() else []

    return set(walk(ROOT / path))


def _add_support(files):
    """Return the files, and all of ``tests/support`` that they name, directly or not."""
    unnamed = set((ROOT / "tests/support").iterdir())
    files, unread = set(files), list(files)
    while unread:
        words = set(re.findall(r"\w+", unread.pop().read_text("utf-8")))
        for entry in [entry for entry in unnamed if entry.stem in words]:
            unnamed.remove(entry)
            files |= (added := _list_files(entry))
            unread += added
    return files


def list_inputs(gate):
    """Return a gate's inputs, with its test files, their ``conftest.py`` and their support."""
    files = set()
    for path in sorted(gate.inputs, key=lambda path: len(path.removeprefix("!"))):
        listed = _list_files(path.removeprefix("!"))
        files = files - listed if path.startswith("!") else files | listed
    code = set().union(*map(_list_files, _ALWAYS))
    for path in list_test_paths(gate):
        files |= (listed := _list_files(path))
        code |= {file for file in listed if file.suffix == ".py"}
        code = code.union(*(_list_files(folder / "conftest.py") for folder in Path(path).parents))
    return sorted(file.relative_to(ROOT).as_posix() for file in files | _add_support(code))


def hash_inputs(gate):
    """Return one hash of the names and contents of a gate's inputs."""
    digest = hashlib.sha256()
    for path in list_inputs(gate):
        digest.update(path.encode() + hashlib.sha256((ROOT / path).read_bytes()).digest())
    return digest.hexdigest()[:32]


def pytest_addoption(parser):
    parser.addoption("--gate", action="append", choices=list(GATES), help="keep only its tests")


def pytest_itemcollected(item):
    if find_gate(item.nodeid):
        item.add_marker(pytest.mark.gated)


def pytest_collection_modifyitems(config, items):
    if names := config.getoption("gate"):
        items[:] = [item for item in items if find_gate(item.nodeid) in names]


class Outcomes:
    """Notes in which gates a test has passed or failed."""

    def __init__(self):
        self.passed, self.failed = set(), set()

    def pytest_collectreport(self, report):
        if report.failed:
            self.failed.update(GATES)

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self.failed.add(find_gate(report.nodeid))
        elif report.passed and report.when == "call":
            self.passed.add(find_gate(report.nodeid))

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            self.failed.update(GATES)  # some tests have not run


def explain_partial_run(flags):
    """Return why a run with these flags may leave tests out; None if it runs all."""
    if not os.environ.get("PZ_DATA"):
        return "PZ_DATA is not set"
    if absent := [name for name in _OPTIONAL_LIBRARIES if not importlib.util.find_spec(name)]:
        return f"{absent[0]} is not installed"
    for flag in (*flags, *os.environ.get("PYTEST_ADDOPTS", "").split()):
        if not re.fullmatch(r"--record-durations|--durations=\d+|-[qv]+|-n\w+|--dist=\w+", flag):
            return f"`{flag}` may leave tests out"
    return None


def run_gates(names, flags):
    """Run these gates, or else the changed ones; record each that passes; return the exit code."""
    record = json.loads((ROOT / RECORD).read_text()) if (ROOT / RECORD).exists() else {}
    hashes = {name: hash_inputs(gate) for name, gate in GATES.items()}
    names = names or [name for name in GATES if record.get(name) != hashes[name]]
    for name in GATES:
        if name not in names and record.get(name) == hashes[name]:
            print(f"{name}: has passed with these inputs")
    if not names:
        return 0

    print(f"running {', '.join(names)}", flush=True)
    reason, outcomes = explain_partial_run(flags), Outcomes()
    paths = sorted(set().union(*(list_test_paths(GATES[name]) for name in names)))
    selection = ["-m", "slow and not sweep", *(f"--gate={name}" for name in names)]
    code = pytest.main([*paths, *selection, *flags], plugins=[outcomes])
    if reason:
        print(f"{RECORD} stays as it is: {reason}")
        return code
    for name in sorted(outcomes.passed - outcomes.failed):
        if hash_inputs(GATES[name]) == hashes[name]:
            record[name] = hashes[name]
            print(f"{name}: passed; commit {RECORD}")
        else:
            print(f"{name}: passed, but an input has changed meanwhile; run it again")
    kept = {name: record[name] for name in GATES if name in record}
    (ROOT / RECORD).write_text(json.dumps(kept, indent=0) + "\n")
    return code


def main():
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("names", nargs="*", choices=list(GATES), help="run even if unchanged")
    os.chdir(ROOT)
    return run_gates(parser.parse_args(words[:end]).names, words[end + 1 :])


if __name__ == "__main__":
    sys.exit(main())
