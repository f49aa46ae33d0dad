"""Tests of learning run with the seeds that are asked for, and report their smallest margins."""

import shutil
import subprocess
import sys

import margins

TESTS = """
import pytest

@pytest.mark.parametrize("name", ["a"])
def test_gain(name, seed, expect):
    expect(5 - seed, ">", 2)

def test_other(): pass
"""


def test_further_seeds_are_a_sweep_unless_they_are_named(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    shutil.copy(margins.__file__, tmp_path)
    (tmp_path / "test_toy.py").write_text(TESTS)

    def run(*options):
        words = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "margins"]
        words += ["-v", "-m", "learning and not sweep", *options]
        return subprocess.run(words, cwd=tmp_path, capture_output=True, text=True).stdout

    usual, named = run(), run("--seeds", "0,1,4")
    assert "test_gain[a] PASSED" in usual
    assert "1 passed, 3 deselected" in usual
    assert "1 failed, 2 passed" in named
    assert "-1.000  1 > 2 (seed 4)  test_toy.py:6 test_gain[a]" in named
