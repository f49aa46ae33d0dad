"""``tools/install.sh`` on pretended machines whose programs only note how they were called."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

PROGRAMS = {
    "uname": "echo Darwin",
    "python3": "exit 1",  # Apple's 3.9
    "python3.14": 'if [ "$2" = venv ]; then mkdir -p .venv/bin; cp stubs/* .venv/bin; fi',
}
IN_VENV = {
    "python": "exit 0",
    "uv": 'case "$*" in *jericho|*textworld) exit 1 ;; esac; echo "$*" >> installed',
}


@pytest.fixture
def install(tmp_path):
    for folder, programs in (("bin", PROGRAMS), ("stubs", IN_VENV)):
        (tmp_path / folder).mkdir()
        for name, body in programs.items():
            (tmp_path / folder / name).write_text(f"#!/bin/sh\n{body}\n")
            (tmp_path / folder / name).chmod(0o755)
    for name in ("cp", "cut", "dirname", "du", "grep", "id", "mkdir"):
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    (tmp_path / "tools").mkdir()
    for name in ("constraints.txt", ".python-version"):
        shutil.copy(ROOT / name, tmp_path)
    script = shutil.copy(ROOT / "tools" / "install.sh", tmp_path / "tools")

    def run(scope, **variables):
        environment = {"PATH": str(tmp_path / "bin"), **variables}
        command = [shutil.which("bash"), script, scope]
        return subprocess.run(command, env=environment, capture_output=True, text=True)

    return run


@pytest.mark.parametrize("scope", ["bench", "all"])
def test_it_finds_a_newer_python_and_goes_on_without_engines(install, tmp_path, scope):
    done = install(scope)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "-e ./pz_bench" in (tmp_path / "installed").read_text()
    assert "Jericho could not be installed" in done.stdout
    assert "xcode-select --install" in done.stdout
    assert "apt-get" not in done.stdout
    for text in ("TextWorld could not be installed", "brew install --cask temurin"):
        assert (text in done.stdout) == (scope == "all")


def test_a_missing_engine_is_an_error_where_all_are_demanded(install):
    done = install("all", PZ_ALL_ENGINES="1")
    assert done.returncode == 1
    assert "installing pz-envs" in done.stdout


def write_program(path, body):
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.mark.parametrize("scope", ["bench", "all"])
@pytest.mark.parametrize("system", ["Darwin", "Linux"])
def test_tests_get_triton_on_linux(install, tmp_path, system, scope):
    write_program(tmp_path / "bin/uname", f"echo {system}")
    assert install(scope).returncode == 0
    installed = (tmp_path / "installed").read_text()
    assert (" triton\n" in installed) == ((system, scope) == ("Linux", "all"))
    assert "uninstall" not in installed


def test_gpu_gets_cudas_torch_triton_and_what_compiles_its_kernels(install, tmp_path):
    programs = {"uname": "echo Linux", "nvidia-smi": "exit 0", "apt-get": 'echo "$*" >> apt'}
    (tmp_path / "bin/id").unlink()
    programs["id"] = "echo 0"
    programs["python3.14"] = f'case "$2" in *get_*) echo 3.14 ;; esac; {PROGRAMS["python3.14"]}'
    for name, body in programs.items():
        write_program(tmp_path / "bin" / name, body)
    write_program(tmp_path / "stubs/python", 'echo "$*" >> pip; [ "${2#*is_available}" = "$2" ]')
    done = install("bench")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "gcc g++ make python3.14-dev" in (tmp_path / "apt").read_text()
    assert "--index-url" not in (tmp_path / "pip").read_text()
    removed, triton, *_ = (tmp_path / "installed").read_text().splitlines()
    assert ("uninstall" in removed, triton.split()[-1]) == (True, "triton")
    assert "torch cannot use the GPU" in done.stdout


@pytest.mark.parametrize("program", ["bin/python3.14", ".venv/bin/python"])
def test_an_earlier_python_is_refused(install, tmp_path, program):
    python = tmp_path / program
    python.parent.mkdir(parents=True, exist_ok=True)
    code = "import sys, ensurepip; sys.version_info = (3, 13, 0); $2"
    python.write_text(f'#!/bin/sh\nexec "{sys.executable}" -c "{code}"\n')
    python.chmod(0o755)
    script = tmp_path / "tools" / "install.sh"  # the machine's own Pythons are not to be found
    script.write_text(script.read_text().replace("/bin/python3", "/bin/absent"))
    done = install("bench")
    assert done.returncode == 1
    assert "pz needs Python 3.14 or newer" in done.stdout


@pytest.mark.parametrize("file", ["constraints-gpu.txt", "tools/constraints-vllm.txt"])
@pytest.mark.parametrize("pin", ["accelerate==", "datasets==", "pyarrow=="])
def test_gpu_pin_is_the_tested_one(file, pin):
    """No test runs with these files, and other versions of these libraries broke training."""
    ours, theirs = (
        next(line for line in (ROOT / name).read_text().split() if line.startswith(pin))
        for name in ("constraints.txt", file)
    )
    assert ours == theirs
