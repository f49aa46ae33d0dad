"""Names for classes, functions and values: the object that was given is the one that loads."""

import ast
import linecache
import os
import pickle
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from pz_agents.sdk.loading import RandomAgent, load_agent
from pz_agents.sdk.object_names import name_of
from pz_agents.sdk.sources import source_files, source_hash
from pz_agents.training.moves import align_paths
from pz_envs.catalog import load_object, make_env
from pz_envs.errors import ConfigError

SETUP = """
import abc, enum, functools, math as m, typing
import numpy as np
from dataclasses import dataclass, field
from os.path import join
from random import choice
from pz_agents.config import Settings
LIMITS = {"a": {"x", "y", "z"}, "b": (m.inf,)}
WEIGHTS = np.arange(3)
unrelated = 1 / 1
"""
CODE = """
class Side(enum.Enum):
    LEFT = 1

class Options(Settings):
    bonus: float = 0.5

class Pair(typing.NamedTuple):
    first: int = 1

@functools.lru_cache
def factorial(n):
    return n * factorial(n - 1) if n else 1

def scale(x, by):
    return by * m.sqrt(x)

def adder(n):
    return lambda x: x + n

class Base(abc.ABC):
    level = 0

@dataclass
class Game(Base):
    size: int = 4
    seen: list = field(default_factory=list)
    @functools.cached_property
    def area(self):
        return self.size**2
    def play(self):
        parts = Side.LEFT.value, Options().bonus, Pair().first, factorial(3), choice([1])
        return triple(self.size), add(self.level), self.area, int(WEIGHTS.sum()), LIMITS, parts

triple, add = functools.partial(scale, by=3), adder(1)
"""
PLAYERS = """
def first(observation, info, index=0):
    return info["admissible_commands"][index]

class Callable:
    def __call__(self, observation, info):
        return first(observation, info, 1)

class Actor:
    def __init__(self, word):
        self.word = word
    def act(self, turns):
        return [self.word for _ in turns]
"""


@pytest.fixture
def notebook(monkeypatch, tmp_path):
    """Return what runs a cell as IPython does, and returns the notebook's variables."""
    main = ModuleType("__main__")
    main._ih = [""]
    monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    before = set(sys.modules)

    def run(cell):
        main._ih.append(cell)
        file = f"<cell {len(main._ih)}>"
        monkeypatch.setitem(linecache.cache, file, (0, None, cell.splitlines(True), file))
        exec(compile(cell, file, "exec"), vars(main))
        return main

    run(SETUP)
    run(CODE)
    yield run
    for name in set(sys.modules) - before:
        if name.startswith("named_"):
            del sys.modules[name]


def elsewhere(code, folder="/", seed="0"):
    """Return what ``code`` prints in a process of its own."""
    command = [sys.executable, "-c", f"from pz_envs.catalog import load_object\n{code}"]
    env = os.environ | {"PYTHONHASHSEED": seed}
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize(
    "cell",
    [
        "for level in (1, 2):\n    Base.level = level",
        "if True:\n    add = adder(5)",
        "WEIGHTS[0] = 7",
        "LIMITS['a'].add('w')",
        "triple = functools.partial(triple, by=4)",
        "def factorial(n):\n    return 0",
        "class Options(Settings):\n    bonus: float = 0.25",
    ],
)
def test_a_changed_object_has_another_name_and_loads_as_it_is(notebook, tmp_path, cell):
    game = notebook("").Game
    before, played = name_of(game, tmp_path), repr(game().play())
    assert repr(load_object(before)().play()[:4]) == repr(game().play()[:4])
    after = name_of(notebook(cell).Game, tmp_path)
    assert after != before
    assert repr(game().play()) != played
    assert load_object(after)().play() == game().play()


def test_the_same_code_has_the_same_name_in_other_lines_and_processes(notebook, tmp_path):
    name = name_of(notebook("").Game, tmp_path)
    assert name.endswith("/notebook.py:Game")
    assert name_of(notebook("unrelated = 2\n# a remark\n" + CODE).Game, tmp_path) == name
    with pytest.raises(ZeroDivisionError):
        notebook("1 / 0\nWEIGHTS = None")
    code = "from pathlib import Path\nfrom pz_agents.sdk.object_names import name_of\n"
    code += f"{SETUP}{CODE}print(name_of(Game, Path.cwd()), load_object({name!r})().play()[0])"
    assert elsewhere(code, tmp_path, seed="1") == f"{name} 6.0"


def test_a_loaded_class_can_be_pickled_by_name(notebook, tmp_path):
    game = load_object(name_of(notebook("").Game, tmp_path))(9)
    assert pickle.loads(pickle.dumps(game)) == game


@pytest.mark.parametrize(
    ("player", "name", "reply"),
    [
        ("functools.partial(first, index=2)", "first", "c"),
        ("functools.partial(Actor, 'x')", "Actor", "x"),
        ("lambda observation, info: first(observation, info)", "lambda_", "a"),
        ("Callable()", "Callable", "b"),
        ("Actor('y')", "Actor", "y"),
    ],
)
def test_any_callable_or_instance_is_an_agent(notebook, tmp_path, player, name, reply):
    spec = name_of(notebook(f"{PLAYERS}\n_player = {player}")._player, tmp_path)
    turn = ModuleType("turn")
    turn.observation, turn.info = "", {"admissible_commands": "abc"}
    agent = load_agent(spec)
    assert (spec.rpartition(":")[2], agent.act([turn])) == (name, [reply])
    assert agent.needs_admissible_commands


def test_a_partial_environment_keeps_its_split_and_an_instance_is_copied(notebook, tmp_path):
    main = notebook("""
from pz_envs.textenv import Outcome, TextEnv
class Plain(TextEnv):
    family = "plain"
    def __init__(self, size=1, split="train"):
        super().__init__()
        self.given = size, split
    def _start(self, seed, options): ...
    def _advance(self, command): ...
class Split(Plain):
    eval_kwargs = {"split": "test"}
large, made, unsplit = functools.partial(Split, size=5), Plain(7), Split()
""")
    assert make_env(name_of(main.large, tmp_path), purpose="eval").given == (5, "test")
    first, second = (make_env(name_of(main.made, tmp_path)) for _ in range(2))
    assert (first.given, first is second) == ((7, "train"), False)
    with pytest.raises(ConfigError, match=r"functools.partial\(Split"):
        make_env(name_of(main.unsplit, tmp_path))


def test_what_cannot_be_pickled_is_refused_by_name(notebook, tmp_path):
    with pytest.raises(ConfigError, match=r"`Game` cannot be sent.*It uses `WEIGHTS`"):
        name_of(notebook("WEIGHTS = (n for n in range(3))").Game, tmp_path)


WORLD = """
import queue, random, threading
from concurrent.futures import ThreadPoolExecutor
import numpy as np
pool, guard, jobs = ThreadPoolExecutor(1), threading.RLock(), {"todo": queue.Queue()}
noise, fixed = [np.random.default_rng()], (1, 2)
"""
USER = """
import threading
from named_world import fixed, guard, jobs, noise, pool
class User:
    lock = threading.Lock()
    def __call__(self):
        import named_world as w
        with self.lock:
            return [pool is w.pool, guard is w.guard, jobs is w.jobs, noise is w.noise, fixed]
"""


def test_imported_pools_locks_and_unseeded_generators_go_by_their_name(notebook, tmp_path):
    Path("named_world.py").write_text(WORLD)
    name = name_of(notebook(USER).User, tmp_path)
    assert elsewhere(f"print(load_object({name!r})()())") == "[True, True, True, True, (1, 2)]"
    del sys.modules["named_world"]  # as at another start
    assert name_of(notebook(USER).User, tmp_path) == name


def test_a_connection_that_the_script_has_put_into_a_module_is_refused(notebook, tmp_path):
    Path("named_world.py").write_text("database = None\ndef ask():\n    return database\n")
    main = notebook("import sqlite3, named_world\nnamed_world.database = sqlite3.connect('')")
    with pytest.raises(ConfigError, match="It uses `database`"):
        name_of(main.named_world.ask, tmp_path)


@pytest.mark.parametrize(
    "cell",
    [
        "named_knobs.CFG.door = 'blue'",
        "from named_knobs import RATES\nRATES[1] = 2",
        "from named_knobs import RATES\nRATES *= 2",
        "cfg = named_knobs.CFG\nfor key in ['door']:\n    setattr(cfg, key, 1)",
        "named_knobs.CFG.rooms.append('hall')",
        "named_knobs.Maze.shape.size += 1",
        "named_knobs.CFG = named_knobs.Box(door='blue')\nnamed_knobs.CFG.rooms = []",
    ],
)
def test_a_change_inside_an_imported_object_goes_along(notebook, tmp_path, cell):
    Path("named_knobs.py").write_text(
        "import numpy as np\nfrom types import SimpleNamespace as Box\n"
        "CFG, RATES = Box(door='red', rooms=[]), np.ones(3)\n"
        "class Maze:\n    shape = Box(size=3)\n"
        "def read():\n    return CFG, RATES, Maze.shape\n"
    )
    read = notebook("import named_knobs\nown = named_knobs.Box()\nown.door = 1").named_knobs.read
    assert name_of(read, tmp_path) == f"{tmp_path}/named_knobs.py:read"
    before = repr(read())
    notebook(cell)
    code = f"print(load_object({name_of(read, tmp_path)!r})())"
    assert elsewhere(code) == repr(read()) != before


def test_a_changed_object_that_cannot_be_pickled_is_refused_by_name(notebook, tmp_path):
    Path("named_world.py").write_text("state = {'n': (n for n in ())}\ndef ask(): return state\n")
    main = notebook("import named_world\nnamed_world.state['size'] = 5")
    with pytest.raises(ConfigError, match="It uses `state`"):
        name_of(main.named_world.ask, tmp_path)


def test_the_files_that_an_object_names_count_in_its_hash(notebook, tmp_path):
    main = notebook("def read():\n    return open('a.txt').read()")
    hashes = []
    for file in ("other.txt", "more.txt", "a.txt"):
        Path(file).write_text("")
        place = name_of(main.read, tmp_path).rpartition(":")[0]
        hashes.append(source_hash(place, lambda _: False))
    assert hashes[0] == hashes[1] != hashes[2]


def test_stored_options_gain_the_fields_that_their_base_has_now(notebook, tmp_path):
    base = "from pz_agents.config import Settings\nclass Base(Settings):\n    old: int = 1\n"
    Path("named_base.py").write_text(base)
    main = notebook("import named_base\nclass Mine(named_base.Base):\n    bonus: int = 2")
    name = name_of(main.Mine, tmp_path)
    Path("named_base.py").write_text(f"{base}    new: int = 3\n")
    assert elsewhere(f"print(load_object({name!r})().new)") == "3"


def test_imported_code_is_named_by_its_file_or_module(notebook, tmp_path, caplog):
    helper = tmp_path / "named_helper.py"
    helper.write_text("CACHE = {}\ndef one():\n    return CACHE.setdefault(1, 1)\n")
    main = notebook("from named_helper import one\ndef two():\n    return 2 * one()\ntwo()")
    assert name_of(main.one) == f"{helper}:one"
    assert name_of(RandomAgent) == "pz_agents.sdk.loading:RandomAgent"
    before = name_of(main.two, tmp_path)
    assert not caplog.text
    helper.write_text("CACHE = {}\ndef one():\n    return CACHE.setdefault(1, 10)\n")
    assert name_of(main.two, tmp_path) != before
    assert "was edited after it was imported" in caplog.text


def test_an_imported_class_of_options_is_named_by_its_file(notebook, tmp_path):
    file = tmp_path / "named_options.py"
    file.write_text(
        "from pz_agents.config import Settings\nclass Mine(Settings):\n    n: int = 1\n"
    )
    assert name_of(notebook("from named_options import Mine").Mine, tmp_path) == f"{file}:Mine"


def test_values_set_in_imported_modules_go_along_also_after_a_move(notebook, tmp_path):
    Path("named_lab").mkdir()
    Path("named_lab/sizes.py").write_text("WIDTH = 1\nDEPTH = 2 * 1\n")
    Path("named_box.py").write_text(
        "from named_lab import sizes\nclass Box:\n    height = 1\n"
        "    def volume(self):\n        return self.height * sizes.WIDTH * sizes.DEPTH\n"
    )
    main = notebook("""
import named_lab.sizes
from named_box import Box
setattr(Box, "height", 3)
named_lab.sizes.WIDTH, volume = 5, lambda: Box().volume() + named_lab.sizes.WIDTH
named_lab.sizes.DEPTH = 7
""")
    box, volume = (name_of(item, tmp_path / "runs" / "code") for item in (main.Box, main.volume))
    assert box.endswith("/named_box.py:Box")
    moved = tmp_path.rename(tmp_path.with_name(f"{tmp_path.name}-moved"))
    code = f"print(load_object({box!r})().volume(), load_object({volume!r})())"
    assert elsewhere(code.replace(str(tmp_path), str(moved))) == "105 110"


def test_a_source_is_parsed_again_only_after_an_edit(tmp_path, monkeypatch):
    main, parse, parsed = tmp_path / "main.py", ast.parse, []
    main.write_text(f"import one  # {tmp_path}")
    first = source_hash(str(main), lambda path: False)
    monkeypatch.setattr(ast, "parse", lambda *args: parsed.append(args) or parse(*args))
    assert (source_hash(str(main), lambda path: False), parsed) == (first, [])

    stamp = main.stat()
    main.write_text(f"import two  # {tmp_path}")
    os.utime(main, ns=(stamp.st_atime_ns, stamp.st_mtime_ns))
    assert source_files(str(main)) == [main]
    (tmp_path / "two.py").write_text("")
    assert source_files(str(main)) == [main, tmp_path / "two.py"]


def test_the_second_name_of_a_script_owns_no_variable(notebook, tmp_path, monkeypatch):
    Path("named_world.py").write_text(WORLD)
    main = notebook("from named_world import guard\ndef locked():\n    return guard.locked()")
    main.__file__ = str(tmp_path / "script.py")
    world = sys.modules.pop("named_world")
    monkeypatch.setitem(sys.modules, "__second_main__", main)  # as multiprocessing does
    sys.modules["named_world"] = world
    assert elsewhere(f"print(load_object({name_of(main.locked, tmp_path)!r})())") == "False"


def test_new_python_replaces_stored_object(notebook, tmp_path, monkeypatch):
    def store(size):
        return {"env": name_of(notebook(f"def game():\n    return {size}").game, tmp_path)}

    with monkeypatch.context() as patch:
        patch.setattr("pz_agents.sdk.stored_objects._PYTHON", "3.11")
        earlier = store(1)
    now, edited = store(2), store(3)
    assert align_paths(earlier, now, tmp_path) == now
    assert align_paths(now, edited, tmp_path) == now
