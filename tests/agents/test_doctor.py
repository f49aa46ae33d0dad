"""The doctor goes on after a part that fails or hangs, and its report can be made public."""

import getpass
import platform

import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.commands import doctor
from pz_agents.commands.bug_report import redact, write_report
from pz_envs.errors import ConfigError

PARTS = """
import time

class Trials:
    def __init__(self, number):
        pass

    def gpu(self, part, folder):
        if part == "sampler":
            time.sleep(600)
        if part == "learner":
            print(f"reading {folder}/weights on node7", flush=True)
            raise ValueError(f"no room for {folder}/weights | twice")
        return ["fine", "", 10**9]
"""


@pytest.fixture(autouse=True)
def _names(monkeypatch):
    """The machine's own may be equal, missing, or words of these tests."""
    monkeypatch.setattr(platform, "node", lambda: "node7")
    monkeypatch.setattr(getpass, "getuser", lambda: "grace")


def test_a_part_that_hangs_or_fails_hides_no_other(tmp_path, monkeypatch):
    (tmp_path / "toy_parts.py").write_text(PARTS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(doctor, "_TRIALS", "toy_parts:Trials")
    try_part = doctor._try

    def try_briefly(part, folder):
        monkeypatch.setitem(doctor.SECONDS, "gpu", 0.5 if part == "sampler" else 120)
        return try_part(part, folder)

    monkeypatch.setattr(doctor, "_try", try_briefly)
    words = ["doctor", "sampler", "learner", "unizero", "--report", str(tmp_path / "gpu.md")]
    done = CliRunner().invoke(app, words)
    assert done.exit_code == 1
    assert "ok      gpu    unizero: on the CPU: fine" in done.output
    report = (tmp_path / "gpu.md").read_text()
    rows = [line.split(" | ") for line in report.splitlines() if line.startswith("| ")][1:]
    assert [row[:2] for row in rows] == [
        ["| sampler", "broken"],
        ["| learner", "broken"],
        ["| unizero", "ok"],
    ]
    assert rows[2][3] == "1.0 GB"
    assert {len(row) for row in rows} == {5}
    assert "reading <path> on <host>" in report
    assert str(tmp_path) not in report


@pytest.mark.parametrize(
    ("text", "public"),
    [
        ("see /home/ada/runs/log.txt, or ~/x", "see <path>, or <path>"),
        ('File "/opt/ada/lib/site-packages/vllm/llm.py", line 3', 'File "vllm/llm.py", line 3'),
        ("/home/ada/pz/pz_agents/cli.py:12", "pz_agents/cli.py:12"),
        ("tcp://10.1.2.3:80 and 10.1.2.3", "<url> and <address>"),
        ("GPU-5c1d8f0a-1b2c-3d4e-5f60-0123456789ab", "<id>"),
        ("key hf_abcdefghijk", "key <key>"),
        ("4 GB free in /dev/shm; 3 TFLOP/s, torch 2.13.0", None),
    ],
)
def test_what_identifies_a_machine_is_taken_out(text, public, monkeypatch):
    monkeypatch.setenv("HF_TOKEN", "hf_abcdefghijk")
    assert redact(text) == (public or text)


def test_the_names_of_host_and_user_are_taken_out():
    assert redact("grace@node7") == "<user>@<host>"


def test_a_report_that_cannot_be_written_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="cannot be written"):
        write_report(tmp_path, [])


@pytest.mark.usefixtures("nested_forks")
@pytest.mark.slow
@pytest.mark.parametrize("part", ["all-reduce", "actors"])
def test_a_part_with_several_processes_runs_without_a_gpu(part):
    (finding,) = doctor.examine([part])
    assert finding.state == "ok", finding.detail
    assert finding.peak_bytes > 0
