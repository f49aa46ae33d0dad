"""Objects that another version of Python stored get their code from the script again."""

import sys
from types import ModuleType

import pytest

from pz_agents.sdk.object_names import name_of
from pz_envs.catalog import load_object
from pz_envs.errors import PzError

SCRIPT = '''
from pz_agents.config import Settings

LEVEL = 1

class Options(Settings):
    bonus: float = 0.5

class Base:
    def pay(self):
        return LEVEL

class Game(Base):
    def pay(self):
        """Return
        the reward."""
        return [add(super().pay()) + Options().bonus for _ in "ab"], left(), right()

def adder(n):
    return lambda x: x + n

left, right, add = lambda: "left", lambda: "right", adder(10)
first, second = lambda: 1, lambda: 2
LEVEL = 2
open("starts.txt", "a").write("x")
'''


@pytest.fixture
def store(tmp_path, monkeypatch):
    """Return a function that stores a variable of ``SCRIPT`` as another Python would."""
    script, main = tmp_path / "experiment.py", ModuleType("__main__")
    script.write_text(SCRIPT)
    main.__file__ = str(script)
    monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.chdir(tmp_path)
    exec(compile(SCRIPT, script, "exec"), vars(main))

    def store(variable):
        with monkeypatch.context() as patch:
            patch.setattr("pz_agents.sdk.stored_objects._PYTHON", "3.11")
            return name_of(getattr(main, variable), tmp_path)

    return store


def test_object_keeps_its_values_and_the_script_is_not_run(store, tmp_path):
    name = store("Game")
    (tmp_path / "experiment.py").write_text("# an edit elsewhere\n" + SCRIPT + "LEVEL = 3\n")
    assert load_object(name)().pay() == ([12.5, 12.5], "left", "right")
    assert (tmp_path / "starts.txt").read_text() == "x"


@pytest.mark.parametrize(
    ("variable", "script", "cause"),
    [
        ("left", SCRIPT.replace('"left"', '"up"'), "`<lambda>` is not found again"),
        ("Game", SCRIPT.replace("return LEVEL", "return 0.0"), "`Base.pay` is not found again"),
        ("first", SCRIPT, "`<lambda>` is not found again"),
        ("left", "def broken(", "experiment.py cannot be compiled"),
    ],
    ids=["text", "name", "ambiguous", "syntax"],
)
def test_changed_function_is_refused(store, tmp_path, variable, script, cause):
    name = store(variable)
    (tmp_path / "experiment.py").write_text(script)
    with pytest.raises(PzError, match=f"{cause}.* Run the script or notebook again"):
        load_object(name)
