"""``train`` leaves its caller's process as it was. Each test has a new Python."""

import json
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_forks")]

OWN_GAME = """
import gc, sys
changes = []

def watch(event, arguments):
    if event == "sys.addaudithook":
        changes.append(sys._getframe(1).f_globals["__name__"])
    elif event == "ctypes.dlsym" and str(arguments[1]).startswith("mallo"):
        changes.append(arguments[1])

def read_state():
    return gc.get_threshold(), gc.isenabled(), gc.get_freeze_count(), sys.stdout, sys.stderr

sys.addaudithook(watch)
before = read_state()
import pz_agents
given = dict(env="pz/NumberLine-v0", preset="recommended,smoke", steps=2)
pz_agents.train(algorithm="grpo", model="mini", **given)
pz_agents.train(algorithm="priorzero", **given)
assert read_state() == before, (before, read_state())
assert not changes, changes
"""

USERS_GAME = """
import gymnasium, pz_agents

def make_game(**kwargs):
    open("RULES".lower()).close()
    return gymnasium.make("pz_envs:pz/NumberLine-v0", **kwargs)

pz_agents.train(algorithm="drrn", env=make_game, preset="smoke", steps=1, out="run")
"""


def run_script(source, folder):
    (folder / "script.py").write_text(source)
    return subprocess.run([sys.executable, "script.py"], cwd=folder, capture_output=True, text=True)


def test_train_leaves_no_hook_or_setting(tmp_path):
    done = run_script(OWN_GAME, tmp_path)
    assert done.returncode == 0, done.stderr


def test_train_observes_a_users_game(tmp_path):
    (tmp_path / "rules").write_text("none")
    done = run_script(USERS_GAME, tmp_path)
    assert done.returncode == 0, done.stderr
    inputs = max(tmp_path.glob("run/checkpoints/*/inputs.json"))
    assert "rules" in json.loads(inputs.read_text())["files"]
