"""Writes the stored samples of this release.

    python tests/releases/make_samples.py RELEASE [PART ...]

The parts are `runs`, `envs`, `project` (each a file ``PART-RELEASE.tar.xz`` beside this one) and
`cells` (the folder ``cells/RELEASE``). RELEASE is ``format-N``; the tests find it by that name.
The untrained model, the reward function, the shop and most settings are those of the samples of
bd5dc47. Never write the samples of a release again after it is published.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import gymnasium
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.training._run_files import read_config_json
from pz_agents.training.run import settings_of, train
from pz_bench.cli import main as bench

HERE = Path(__file__).resolve().parent
AGENT = 'def up(observation, info):\n    return "+"\n'
COUNTER = """
class Counter:
    seen = 0
    def act(self, turns): return ["+"] * len(turns)
    def learn(self, trajectories): self.seen += len(trajectories)
    def save(self, folder): (folder / "seen").write_text(str(self.seen))
    def load(self, folder): self.seen = int((folder / "seen").read_text())
"""
STATEFUL = """
from counter import Counter
from pz_agents.algorithms import grpo
from pz_agents.prompting import ZeroShot

class Counting(ZeroShot, Counter):
    def __init__(self, model, **options): super().__init__(model, **options)

MINE = grpo.GRPO._replace(state=Counter)
"""
MATRIX = """
name: mine
defaults: {episodes: 3, max_turns: 4}
rows:
  - {algorithms: [random, "./mine.py:up"], environments: [pz/NumberLine-v0]}
"""
FRONTIER = {
    **{"algorithm": "unizero", "preset": "frontier", "env": "pz/NumberLine-v0", "steps": 2},
    **{"turns_per_step": 20, "max_turns": 5, "eval_episodes": 1, "keep_checkpoints": 1},
    "network": {"embed": 8, "layers": 1, "heads": 2, "buckets": 64},
}
SHORT = {
    **{"env": "pz/NumberLine-v0", "steps": 2, "episodes_per_step": 4, "max_turns": 5},
    **{"verdict_episodes": 0, "keep_checkpoints": 1},
}
IMPROVE = SHORT | {"algorithm": "priorzero", "variant": "improve", "max_updates": 4}
IMPROVE |= {"network": FRONTIER["network"]}
SMALL_TEXT_MODEL = {"width": 8, "layers": 1, "updates": 2}
PLANNER = {
    **{
        "algorithm": "planner",
        "warm_start": "none",
        "steps": 2,
        "width": 8,
        "layers": 1,
        "learning_rate": 0.02,
        "updates": 8,
    },
    **{"max_turns": 6, "expansions": 8, "verdict_episodes": 4, "keep_checkpoints": 1},
}
PLANNERS = {
    "search": PLANNER | {"env": "pz/NumberLine-v0"},
    "memory": PLANNER | {"env": "pz/Blackjack-v0", "memory": "always"},
}
PLAY = "-n 12 --json --set search=none"
PROJECT = {
    "two.yaml": """
demonstrations: [{env: pz/NumberLine-v0, episodes: 20}]
epochs: 1
layers: 1
width: 16
heads: 1
vocabulary: 300
phrases: 8
context: 512
batch_tokens: 512
""",
    "knobs.py": 'STEP = "?"\nOTHER = {"step": "-"}\n',
    "exp.py": """
import knobs
import pz_bench
from knobs import OTHER

knobs.STEP = "+"


class Down:
    def __call__(self, observation, info):
        return OTHER["step"]


up, down = lambda observation, info: knobs.STEP, Down()
row = {"algorithms": [up, down], "environments": ["pz/NumberLine-v0"], "episodes": 3}
pz_bench.run({"name": "live", "rows": [row | {"max_turns": 4}]}, runs="live", jobs=1)
""",
}


def unpack(name):
    with tarfile.open(HERE / name) as archive:
        archive.extractall()


def pack(name, paths):
    """Write an archive without logs, locks, plots, times and owners."""

    def clean(member):
        member.mtime = member.uid = member.gid = 0
        member.uname = member.gname = ""
        left_out = ("/logs", "/__pycache__", ".lock", ".log", ".png", ".svg")
        return None if member.name.endswith(left_out) else member

    with tarfile.open(HERE / name, "w:xz") as archive:
        for path in paths:
            archive.add(path, filter=clean)


def write_runs(release):
    unpack("runs-bd5dc47.tar.xz")
    runs = {
        name: read_config_json(Path(name, "config.json")) | {"preset": "none"}
        for name in ("grpo", "ppo-lora", "priorzero")
    }
    runs["grpo"] |= {"env": "pz/NumberLine-v0", "envs": ["pz/Sokoban-v0"], "choose": True}
    runs["frontier"] = FRONTIER
    runs["tasks"] = FRONTIER | {"preset": "tasks", "eval_episodes": 0}
    runs["exploring"] = FRONTIER | {"preset": "exploring", "max_updates": 2}
    Path("counter.py").write_text(COUNTER)
    runs["learn"] = {"algorithm": "learn", "agent": "./counter.py", "env": "pz/NumberLine-v0"}
    runs["learn"] |= {"steps": 2, "episodes_per_step": 3, "verdict_episodes": 0}
    runs["recommended"] = IMPROVE | {"model": runs["priorzero"]["language"]["model"]}
    runs["warm-text"] = SHORT | SMALL_TEXT_MODEL | {"algorithm": "planner", "episodes_per_step": 5}
    Path("stateful.py").write_text(STATEFUL)
    runs["state"] = runs["grpo"] | {"algorithm": "stateful:MINE", "agent": "stateful:Counting"}
    sys.path.insert(0, "")
    runs["muon"] = runs["grpo"] | {"optimizer": "muon", "verdict_episodes": 4}
    for name, values in runs.items():
        shutil.rmtree(name, ignore_errors=True)
        train(settings_of(values, name), Path(name))
    pack(f"runs-{release}.tar.xz", [*runs, "micro", *map(str, Path().glob("*.py"))])


def write_snapshots(release):
    unpack("envs-bd5dc47.tar.xz")
    cases = json.loads(Path("snapshots.json").read_text())
    for case in cases:
        if case["env"] == "pz/WebShop-v0":  # the tests run without the published shop
            case["kwargs"].setdefault("source", "builtin")
        env = gymnasium.make(case["env"], **case["kwargs"])
        case["observation"] = env.reset(seed=1)[0]
        case["snapshot"] = base64.b64encode(env.snapshot()).decode()
        case["then"], is_over = [], False
        while not is_over and len(case["then"]) < 5:
            action = env.expert_action()
            observation, reward, is_over, *_ = env.step(action)
            case["then"].append([action, observation, reward, is_over])
    Path("snapshots.json").write_text(json.dumps(cases))
    pack(f"envs-{release}.tar.xz", ["shop", "snapshots.json"])


def write_cells(release):
    Path("mine.py").write_text(AGENT)
    Path("mine.yaml").write_text(MATRIX)
    assert bench(["run", "--matrix", "mine.yaml", "-j", "1"]) == 0
    target = HERE / "cells" / release
    shutil.rmtree(target, ignore_errors=True)
    for path in Path("runs").glob("*/*.json*"):
        copy = target / path.relative_to("runs")
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(path.read_text().replace(os.getcwd(), "/elsewhere"))


def write_project(release):
    """Write planner runs with their play, a recipe's model, live objects and a packed store."""
    from pz_agents.models import model_folder

    for name, text in PROJECT.items():
        Path(name).write_text(text)
    for name, values in PLANNERS.items():
        train(settings_of(values, name), Path(name))
        played = CliRunner().invoke(app, f"eval --model {name} {PLAY}", catch_exceptions=False)
        given = {"settings": values, "flags": PLAY, "played": json.loads(played.stdout)}
        Path(f"{name}.json").write_text(json.dumps(given))
    kept = model_folder("recipe:./two.yaml").parent
    shutil.copytree(kept, Path("cache/recipes", kept.name))
    subprocess.run([sys.executable, "exp.py"], check=True)
    packing = ["pack", "packed.tar.xz", "--suite", "live", "--runs", "live", "--transcripts", "1"]
    assert bench(packing) == 0
    runs = [f"{name}{suffix}" for name in PLANNERS for suffix in ("", ".json")]
    pack(f"project-{release}.tar.xz", [*PROJECT, *runs, "cache", "live", "packed.tar.xz"])


PARTS = {"runs": write_runs, "envs": write_snapshots, "cells": write_cells}
PARTS |= {"project": write_project}

if __name__ == "__main__":
    release, *parts = sys.argv[1:]
    for part in parts or PARTS:
        with tempfile.TemporaryDirectory() as folder:
            os.chdir(folder)
            PARTS[part](release)
