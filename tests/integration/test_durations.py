"""Tests are marked as slow by the record of their times, and as sweeps by their ids."""

import json
import shutil
import subprocess
import sys

import durations
import pytest
import sweeps

TESTS = """
import time
import pytest

@pytest.fixture(scope="module")
def shared():
    time.sleep(1.2)

def test_one(shared): pass
def test_other(shared): pass
def test_long(): pass
@pytest.mark.quick
def test_kept(): pass
@pytest.mark.network
def test_download(): pass
"""


def test_the_record_decides_what_is_slow_and_shares_a_fixtures_time(tmp_path):
    (tmp_path / "support").mkdir()
    shutil.copy(durations.__file__, tmp_path / "support")
    (tmp_path / "test_toy.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\npythonpath = support\naddopts = -p durations")
    record = tmp_path / "durations.json"
    record.write_text(json.dumps({"test_toy.py::test_long": 9, "test_toy.py::test_kept": 9}))
    words = [sys.executable, "-m", "pytest", "-m", "not slow", "--record-durations"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True)
    assert "3 passed, 2 deselected" in done.stdout
    seconds = json.loads(record.read_text())
    assert seconds["test_toy.py::test_long"] == 9
    assert seconds.get("test_toy.py::test_kept", 0) < 9
    assert min(seconds["test_toy.py::test_one"], seconds["test_toy.py::test_other"]) >= 0.6


CASES = """
import pytest

@pytest.mark.sweep_all_but({})
@pytest.mark.parametrize("letter", "ab")
@pytest.mark.parametrize("number", [1, 2, 3])
def test_pair(letter, number): pass
"""


@pytest.mark.parametrize(
    ("kept", "printed"),
    [('"1-a", "3-b"', "2 passed, 4 deselected"), ('"1-a", "4-b"', "test_pair[4-b], which is no")],
    ids=["known", "misspelt"],
)
def test_all_but_the_named_cases_are_a_sweep(kept, printed, tmp_path):
    shutil.copy(sweeps.__file__, tmp_path)
    (tmp_path / "test_toy.py").write_text(CASES.format(kept))
    words = [sys.executable, "-m", "pytest", "-p", "sweeps", "-m", "not sweep"]
    assert printed in subprocess.run(words, cwd=tmp_path, capture_output=True, text=True).stdout
