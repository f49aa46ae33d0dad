"""Tests are marked as slow by the record of their times."""

import json
import shutil
import subprocess
import sys

import durations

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
