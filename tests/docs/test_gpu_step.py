"""The benchmark of a step on a GPU runs to its end on a CPU, with equal work for all."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[2] / "benchmarks" / "speed" / "gpu_step.py"
SMALL = "--model test --tokenizer tiny --groups 2 --group-size 2 --tokens 16 --turns 2 --steps 1"
FORKING = f"""
import multiprocessing, sys
sys.path.insert(0, {str(SCRIPT.parent)!r})
import gpu_step
gpu_step._SPAWN = multiprocessing.get_context("fork")
sys.exit(gpu_step.main())
"""
"""The script, with processes that need not import torch again."""

pytestmark = pytest.mark.slow


def run_benchmark(words: str, start: str = "fork") -> subprocess.CompletedProcess[str]:
    program = ["-c", FORKING] if start == "fork" else [str(SCRIPT)]
    command = [sys.executable, *program, *SMALL.split(), *words.split()]
    variables = os.environ | {"CUDA_VISIBLE_DEVICES": ""}
    return subprocess.run(command, capture_output=True, text=True, env=variables)


def read_counts(table: str, name: str) -> list[str]:
    """Return the sampled tokens, the rows' tokens and the prompts' checksum of a row."""
    (row,) = [line for line in table.splitlines() if line.startswith(f"{name} ")]
    return row.split()[-5:-2]


@pytest.mark.data
def test_gpu_step_gives_trl_the_prompts_and_token_counts_of_pz():
    done = run_benchmark("--profile --trl-tokens 2000")
    assert done.returncode == 0, done.stdout + done.stderr
    for work in ("countdown", "alfworld", "unequal"):
        ours, theirs = (read_counts(done.stdout, f"{work}, {name}") for name in ("pz", "trl"))
        assert ours == theirs
        assert f"pz, {work}, sampling: " in done.stdout
        assert f"pz, {work}, learning: " in done.stdout
    assert int(read_counts(done.stdout, "unequal, pz")[0]) < 2 * 2 * 16
    assert "trl-vllm is skipped: vLLM needs a GPU" in done.stdout


@pytest.mark.sweep_all_but("fork")
@pytest.mark.parametrize("start", ["fork", "spawn"])
def test_gpu_step_reports_a_failed_contender_and_times_the_next(start):
    done = run_benchmark("--contenders pz:countdown trl:unequal --set no_such_setting=1", start)
    assert done.returncode == 1
    assert "pz has failed" in done.stdout
    assert "no_such_setting" in done.stdout
    assert read_counts(done.stdout, "unequal, trl")
