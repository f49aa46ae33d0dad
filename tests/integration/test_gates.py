"""A gate's slow tests run when one of its inputs has changed, and only a full pass is recorded."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import gates
import pytest
from gates import GATES, Gate

TOY_GATES = {
    "one": Gate(("test_one.py",), ("code", "!code/other", "code/other/used.py"), ("*always",)),
    "two": Gate(("test_two.py::*[ray",), ("code/other",)),
}
TOY_FILES = {
    ".gitignore": "__pycache__/\n*.pyc\n",
    "constraints.txt": "",
    "pyproject.toml": "# It names the plugin: gates",
    "pytest.ini": "[pytest]\npythonpath = tests/support\naddopts = -p gates",
    **dict.fromkeys(("code/main.py", "code/other/used.py", "code/other/unused.py"), ""),
    "tests/conftest.py": "",
    "tests/support/direct.py": "import indirect",
    "tests/support/indirect.py": "",
    "tests/support/stranger.py": "",
    "tests/test_one.py": """
import os, direct, pytest
pytestmark = pytest.mark.slow
def test_first(): pass
def test_second(): exec(os.environ.get("SECOND", ""))
def test_always(): pass
""",
    "tests/test_two.py": """
import pytest
@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["local", "ray"])
def test_runtime(runtime): pass
""",
}


@pytest.fixture
def toy(tmp_path, monkeypatch):
    """A project outside git, with two gates."""
    for name, text in TOY_FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    script = Path(shutil.copy(gates.__file__, tmp_path / "tests/support"))
    changes = f"GATES = {TOY_GATES}\n_OPTIONAL_LIBRARIES = ()\nif __name__"
    script.write_text(script.read_text().replace("if __name__", changes))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PZ_DATA", "data")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)


def run(*words, code=0):
    command = [sys.executable, "tests/support/gates.py", *words]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def list_recorded():
    record = Path(gates.RECORD)
    return list(json.loads(record.read_text())) if record.exists() else []


@pytest.mark.parametrize(
    ("path", "changed"),
    [
        ("code/main.py", ["one"]),
        ("code/new.py", ["one"]),
        ("code/other/used.py", ["one", "two"]),
        ("code/other/unused.py", ["two"]),
        ("code/main.pyc", []),
        ("constraints.txt", ["one", "two"]),
        ("tests/conftest.py", ["one", "two"]),
        ("tests/test_two.py", ["two"]),
        ("tests/support/indirect.py", ["one"]),
        ("tests/support/gates.py", ["one", "two"]),
        ("tests/support/stranger.py", []),
    ],
)
def test_hash_follows_the_inputs(toy, monkeypatch, path, changed):
    monkeypatch.setattr(gates, "ROOT", Path.cwd())
    before = {name: gates.hash_inputs(gate) for name, gate in TOY_GATES.items()}
    Path(path).write_text("# changed")
    assert [
        name for name in before if gates.hash_inputs(TOY_GATES[name]) != before[name]
    ] == changed


def test_gate_runs_again_after_a_change_or_by_name(toy, no_forks):
    assert "3 passed" in run()
    assert run() == "one: has passed with these inputs\ntwo: has passed with these inputs\n"
    Path("code/main.py").rename("code/moved.py")
    assert "2 passed" in run()
    assert "1 passed" in run("two")


@pytest.mark.parametrize(
    ("second", "code", "recorded"),
    [
        ("1 / 0", 1, ["two"]),
        ("open('code/new.py', 'w')", 0, ["two"]),
        ("raise KeyboardInterrupt", 2, []),
    ],
    ids=["failure", "edit", "interrupt"],
)
def test_record_leaves_out_a_gate_that_has_not_passed(
    toy, no_forks, monkeypatch, second, code, recorded
):
    monkeypatch.setenv("SECOND", second)
    run(code=code)
    assert list_recorded() == recorded


def test_record_needs_all_tests_and_the_data(toy, no_forks, monkeypatch):
    assert "`-k` may leave tests out" in run("--", "-k", "first")
    monkeypatch.delenv("PZ_DATA")
    assert "PZ_DATA is not set" in run()
    assert list_recorded() == []


@pytest.mark.parametrize("name", GATES)
def test_table_names_paths_and_tests_that_exist(name):
    for path in GATES[name].inputs:
        assert (gates.ROOT / path.removeprefix("!")).exists(), path
    for pattern in GATES[name].tests:
        path, _, test = pattern.partition("::")
        assert (gates.ROOT / "tests" / path).exists(), pattern
        if test.startswith("test_"):
            assert f"def {test}" in (gates.ROOT / "tests" / path).read_text("utf-8"), pattern


@pytest.mark.parametrize("name", GATES)
def test_gated_file_imports_no_test_file_outside_its_inputs(name):
    inputs = gates.list_inputs(GATES[name])
    for path in inputs:
        if path.startswith("tests/") and path.endswith(".py"):
            text = (gates.ROOT / path).read_text("utf-8")
            for module in re.findall(r"from (tests\.[\w.]*test_\w+) import", text):
                assert f"{module.replace('.', '/')}.py" in inputs, path
