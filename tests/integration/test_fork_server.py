"""A process from the tests' fork server behaves like one that was started anew."""

import json
import os
import signal
import subprocess
import sys

import pytest
from startup import fork_server

PROGRAM = """
import json, os, subprocess, sys
seen = {
    "preloaded": "torch" in sys.modules,
    "has_pz": "pz_envs" in sys.modules,
    "parent": os.getppid(),
    "folder": os.getcwd(),
    "arguments": sys.argv[1:],
    "variable": os.environ["GIVEN"],
    "input": sys.stdin.read(),
}
print(json.dumps(seen), flush=True)
if sys.argv[1:] == ["outer"]:
    print(os.getpid(), flush=True)
    subprocess.run([sys.executable, __file__, "inner"], input=b"")
sys.exit(3)
"""


@pytest.fixture(autouse=True)
def _needs_server():
    if fork_server.VARIABLE not in os.environ:
        pytest.skip("the fork server is not used here")


def run_program(folder, *arguments, **variables):
    (folder / "program.py").write_text(PROGRAM)
    done = subprocess.run(
        [sys.executable, "program.py", *arguments],
        cwd=folder,
        env={**os.environ, "GIVEN": "yes", **variables},
        input="typed",
        capture_output=True,
        text=True,
    )
    assert (done.returncode, done.stderr) == (3, "")
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_a_fork_is_its_callers_child_and_has_what_it_was_given(tmp_path):
    outer, pid, inner = run_program(tmp_path, "outer")
    same = {"preloaded": True, "has_pz": True, "folder": str(tmp_path), "variable": "yes"}
    assert outer == {**same, "parent": os.getpid(), "arguments": ["outer"], "input": "typed"}
    assert inner == {**same, "parent": pid, "arguments": ["inner"], "input": ""}


def test_a_variable_that_is_read_at_import_gives_a_new_python(tmp_path):
    (seen,) = run_program(tmp_path, PYTHONHASHSEED="17")
    assert not seen["preloaded"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_signal_to_its_group_ends_a_fork(number):
    code = "import time; print(flush=True); time.sleep(600)"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code], start_new_session=True, **pipes) as process:
        process.stdout.readline()
        os.killpg(process.pid, number)
        process.communicate(timeout=120)
    assert process.returncode == -number


def test_a_fork_ends_after_its_threads_and_handlers_and_closes_its_files(tmp_path):
    (tmp_path / "notes.py").write_text("file = open('notes', 'w')\nfile.write('kept')")
    code = "import atexit, notes, threading; atexit.register(print, 'handler');"
    code += "threading.Timer(0.05, print, ['thread']).start()"
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True)
    assert (done.returncode, done.stdout.split()) == (0, [b"thread", b"handler"])
    assert (tmp_path / "notes").read_text() == "kept"
