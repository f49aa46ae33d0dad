"""What differs between platforms, with macOS pretended where it matters."""

import os
import subprocess
import sys

import pytest

from pz_envs import platforms


def python(code):
    """Run code with the module ``platforms`` in a process whose limits may change."""
    start = "import platforms, resource, sys, time\n"
    folder = os.path.dirname(platforms.__file__)
    command = [
        sys.executable,
        "-I",
        "-c",
        f"import sys; sys.path.append({folder!r})\n{start}{code}",
    ]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


@pytest.fixture(autouse=True)
def cgroups(monkeypatch, tmp_path):
    """A machine without limits; what it returns writes this process's groups and their files."""
    monkeypatch.setattr(platforms, "_OWN_CGROUPS", tmp_path / "own")
    monkeypatch.setattr(platforms, "_CGROUPS", tmp_path)
    for name in [name for name in os.environ if name.startswith("SLURM_")]:
        monkeypatch.delenv(name)

    def write(files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)

    return write


@pytest.mark.parametrize(
    ("files", "variables"),
    [
        ({"own": "0::/\n", "memory.max": "8388608\n", "cpu.max": "250000 100000\n"}, {}),
        (
            {"own": "0::/job/step\n", "job/step/memory.max": "max", "job/memory.max": "8388608"}
            | {"job/step/cpu.max": "max 100000", "job/cpu.max": "300000 100000"},
            {},
        ),
        (
            {"own": "5:memory:/docker/a\n4:cpu,cpuacct:/docker/a\nodd line\n"}
            | {"memory/memory.limit_in_bytes": "8388608", "cpu,cpuacct/cpu.cfs_quota_us": "300"}
            | {"cpu,cpuacct/cpu.cfs_period_us": "100"},
            {},
        ),
        ({}, {"SLURM_MEM_PER_NODE": "8", "SLURM_CPUS_ON_NODE": "3"}),
    ],
)
def test_limits_of_containers_and_jobs_count(cgroups, monkeypatch, files, variables):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64), raising=False)
    assert (platforms.count_cores(), platforms.host_memory() > 2**28) == (64, True)
    cgroups(files)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert (platforms.count_cores(), platforms.host_memory()) == (3, 8 << 20)


def test_slurm_may_grant_all_memory_or_a_share_for_each_core(monkeypatch):
    whole = platforms.host_memory()
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "0")
    assert platforms.host_memory() == whole
    monkeypatch.setenv("SLURM_MEM_PER_CPU", "5")
    monkeypatch.setenv("SLURM_CPUS_ON_NODE", "2")
    assert platforms.host_memory() == 10 << 20


def test_cores_are_counted_without_the_call_that_macos_lacks(monkeypatch):
    monkeypatch.delattr(os, "sched_getaffinity", raising=False)
    monkeypatch.setattr(os, "cpu_count", lambda: 10)
    assert platforms.count_cores() == 10


@pytest.mark.parametrize(
    ("system", "program", "command"),
    [("linux", "gcc", "apt-get"), ("darwin", "make", "xcode-select"), ("darwin", "java", "brew")],
)
def test_advice_fits_the_platform(monkeypatch, system, program, command):
    monkeypatch.setattr(sys, "platform", system)
    assert command in platforms.install_program_command(program)


def test_more_files_than_macos_starts_with_can_be_opened():
    done = python(
        "resource.setrlimit(resource.RLIMIT_NOFILE, (256, 600))\n"
        "platforms.raise_open_file_limit()\n"
        "print(len([open('/dev/null') for _ in range(500)]))"
    )
    assert done.stdout == "500\n", done.stderr


def test_on_macos_a_process_ends_when_its_memory_passes_the_limit():
    done = python(
        "import types\n"
        "sys.platform, usage = 'darwin', types.SimpleNamespace(ru_maxrss=64 << 20)\n"
        "resource.getrusage = lambda who: usage\n"
        "platforms.limit_memory(64)\n"
        "time.sleep(0.3); print('within', flush=True)\n"
        "usage.ru_maxrss += 1; time.sleep(100)"
    )
    assert (done.returncode, done.stdout) == (1, "within\n")
    assert "more than 64 MiB" in done.stderr
