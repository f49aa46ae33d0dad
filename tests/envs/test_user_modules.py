"""Users' files in several folders each import the modules beside them."""

import builtins
import pickle
import sys
from pathlib import Path

import pytest

from pz_envs.catalog import load_object
from pz_envs.user_modules import run_file

LAYOUTS = {
    "from": {"main.py": "from own import WORD\ndef say(): return WORD", "own.py": "WORD = {}"},
    "lazy and indirect": {
        "main.py": "import own_helper\ndef say(): return own_helper.say()",
        "own_helper.py": "def say():\n    import own as o\n    return o.WORD",
        "own.py": "WORD = {}",
    },
    "package": {
        "main.py": "import own.first\ndef say(): return own.first.WORD",
        "own/__init__.py": "",
        "own/first.py": "from own.second import WORD",
        "own/second.py": "from .third import WORD",
        "own/third.py": "WORD = {}",
    },
    "folder": {"main.py": "import own.a as a\ndef say(): return a.WORD", "own/a.py": "WORD = {}"},
    "path": {
        "main.py": "import sys\nsys.path.insert(0, __file__[:-7] + 'lib')\n"
        "import own\ndef say(): return own.WORD",
        "lib/own.py": "WORD = {}",
    },
}


@pytest.fixture(autouse=True)
def _forget_modules(monkeypatch, tmp_path_factory):
    """Begin without the folders and modules of earlier tests, and leave none."""

    def forget():
        for name in list(sys.modules):
            if name.partition(".")[0] in ("own", "own_helper"):
                del sys.modules[name]

    base = str(tmp_path_factory.getbasetemp())
    monkeypatch.setattr(sys, "path", [entry for entry in sys.path if not entry.startswith(base)])
    monkeypatch.setattr("pz_envs.user_modules._folders", {})
    forget()
    yield
    forget()


@pytest.mark.parametrize("layout", LAYOUTS)
def test_each_file_gets_the_modules_of_its_own_folder(tmp_path, layout):
    for folder in "abc":
        for name, text in LAYOUTS[layout].items():
            (tmp_path / folder / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / folder / name).write_text(text.format(repr(folder)))
    functions = [load_object(f"{tmp_path}/{folder}/main.py:say") for folder in "abc"]
    assert [say() for say in reversed(functions)] == ["c", "b", "a"]


@pytest.mark.parametrize("rival", ["own.py", "own/__init__.py"])
def test_a_folder_comes_before_an_unused_module_beside_an_earlier_file(tmp_path, rival):
    files = {"a/first.py": "X = 1", f"a/{rival}": ""}
    files |= {f"b/{name}": text.format("'b'") for name, text in LAYOUTS["folder"].items()}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    load_object(f"{tmp_path}/a/first.py:X")
    assert load_object(f"{tmp_path}/b/main.py:say")() == "b"


def test_a_module_is_shared_with_the_program_and_hides_no_library(tmp_path):
    (tmp_path / "main.py").write_text("import json, own")
    (tmp_path / "json.py").write_text("raise ValueError")
    (tmp_path / "own.py").write_text("")
    assert load_object(f"{tmp_path}/main.py:own") is sys.modules["own"]
    assert load_object(f"{tmp_path}/main.py:json") is sys.modules["json"]


def test_numpy_opens_files_from_a_users_module(tmp_path):
    source = "import numpy\nvalues = numpy.fromfile(__file__, 'u1')\n"
    (tmp_path / "raw.py").write_text(source)
    assert run_file(tmp_path / "raw.py").values.tobytes() == source.encode()


def test_variables_of_exec_can_be_pickled(tmp_path):
    (tmp_path / "coder.py").write_text("variables = {}\nexec('move = 3', variables)")
    variables = pickle.loads(pickle.dumps(run_file(tmp_path / "coder.py").variables))
    assert eval("abs(move)", variables) == 3


def test_a_users_file_sees_added_and_patched_built_ins(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    Path("asks.py").write_text(
        "import copy\ndef ask():\n    return _(input()), list(copy.copy(iter([len('ab')])))\n"
    )
    ask = load_object("./asks.py:ask")
    monkeypatch.setattr(builtins, "_", str.upper, raising=False)
    monkeypatch.setattr(builtins, "input", lambda: "yes")
    assert ask() == ("YES", [2])
