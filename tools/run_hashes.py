"""Prints hashes of short runs of UniZero, PriorZero, the planner, Go-Explore and GRPO.

A change that is to keep results must print the same lines as the commit before it, on one machine:

    python tools/run_hashes.py [NAME ...]

A line has the hashes of the episodes, the scores and the weights, and then of all metrics and
the whole last checkpoint. Timings, format numbers and the records of settings are left out.

It needs Zork I and ALFWorld (`pz-envs data get jericho alfworld`).
"""

from __future__ import annotations

import hashlib
import importlib
import json
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

import pz_agents
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.unizero.replay_files import read_episodes
from pz_envs._formats import FORMAT_KEY

SHORT = {"steps": 2, "max_turns": 12, "eval_episodes": 1, "eval_every": 2, "verdict_episodes": 0}
ZORK = {
    "env": "pz/Zork1-v0",
    "env_kwargs": {"admissible_mode": "fast"},
    "turns_per_step": 96,
    "max_updates": 6,
}
TASKS = {"env": "pz/NumberLine-v0", "episodes_per_step": 4, "max_updates": 4}
LEARNED = {"model": "mini", "kind": "learned"}
OVERLAP = {"overlap": True, "phase": "parallel", "wm_llm_ratio": 0.5}
PLANNER = {"env": "lamps:DarkLamps", "max_turns": 4, "width": 8, "layers": 1, "updates": 2}
GUIDED = {"algorithm": "priorzero-planner", "preset": "none"}
WARM = {"steps": 4, "episodes_per_step": 10, "warm_start": {"steps": 2}}
RUNS: dict[str, dict[str, Any]] = {
    "unizero": {**ZORK, "algorithm": "unizero", "preset": "none,cpu"},
    "cpu": {**ZORK, "preset": "none,cpu"},
    "exploring": {**ZORK, "preset": "none,exploring", "wm_llm_ratio": 0.5},
    "adventure": {**ZORK, "preset": "none,adventure", "search": {"value_floor": 0.001}},
    "frontier": {**ZORK, "preset": "none,frontier", "llm_every": 1},
    "tasks": {**TASKS, "preset": "tasks"},
    "reader": {**TASKS, "preset": "reader"},
    "paper": {
        **TASKS,
        "preset": "paper,debug",
        "text_encoder": "mini",
        "phase": "sequential",
        "language": {"max_new_tokens": 6},
        "max_turns": 4,
    },
    "proposals": {**ZORK, "preset": "none,exploring", "env_kwargs": {"admissible_commands": False}},
    "priorzero-ppo": {
        **ZORK,
        "algorithm": "priorzero-ppo",
        "preset": "none,exploring",
        "wm_llm_ratio": 0.5,
        "sft_weight": 0.5,
        "rewards": {"search": 1.0},
    },
    # Long enough for the advantage head to earn trust.
    "recommended": {
        "env": "pz/ALFWorld-v0",
        "steps": 5,
        "max_updates": 2,
        "loop_trial": False,
        "improve": {"tree_share": 1.0, "win_bonus": 0.0, "quotes": False},
    },
    "learned": {**TASKS, "preset": "none,cpu", "turns_per_step": 0, "language": LEARNED},
    "guided-planner": {**GUIDED, "env": "pz/NumberLine-v0", "updates": 4},
    "overlap": {**TASKS, "preset": "none,cpu", "turns_per_step": 0, "steps": 3, **OVERLAP},
    "warm-latent": {**TASKS, **WARM, "preset": "none,cpu", "turns_per_step": 0, "language": "none"},
    "warm-text": {**PLANNER, **WARM, **GUIDED, "language": "none"},
    "planner": {**PLANNER, "algorithm": "planner", "preset": "none"},
    "fine-tuned": {
        **PLANNER,
        **GUIDED,
        "language": LEARNED,
        "language_learner": {"updates": 1},
    },
    # Long enough for two validations of the prior.
    "text": {**PLANNER, "variant": "text", "steps": 6, "episodes_per_step": 12},
    "zork": ZORK,
    "countdown": {"env": "pz/Countdown-v0", "episodes_per_step": 4, "max_updates": 2},
}
GO_EXPLORE = {"algorithm": "go-explore", "env": "pz/Zork1-v0", "steps": 3, "turns_per_step": 200}
POLICY_RUNS: dict[str, dict[str, Any]] = {
    "grpo": {"env": "pz/Sokoban-v0", "model": "mini", "choose": True, "max_turns": 6},
    "grpo-whole": {"env": "pz/Sokoban-v0", "model": "mini", "choose": "whole", "max_turns": 6},
    "grpo-free": {"env": "pz/Countdown-v0", "model": "mini-countdown"},
}
TEACHING_RUNS: dict[str, dict[str, Any]] = {
    "taught": {"steps": 8, "eval_episodes": 2, "eval_every": 1},
    "tutored": {},
}
"""The functions of `tests/support/lamps.py` that make these runs' settings, with arguments."""

UNHASHED_FILES = ("manifest.json", "inputs.json", "config.json", "generation_config.json")


def digest(data: bytes) -> str:
    """Return a short hash."""
    return hashlib.sha256(data).hexdigest()[:12]


def read_replay(folder: Path) -> list[Any]:
    """Return a run's training episodes."""
    if of_planner := sorted(folder.glob("checkpoints/*/replay.json")):
        episodes = json.loads(of_planner[-1].read_text())["episodes"]
        added = ("env", "seed", "search")  # 0.8.0 stored none of them
        return [{key: one[key] for key in one if key not in added} for one in episodes]
    return [(episode["actions"], episode["visits"]) for episode in read_episodes(folder)]


def make_comparable(value: Any) -> Any:
    """Return stored values with hashes for tensors, and without format numbers."""
    if isinstance(value, torch.Tensor):
        return digest(value.detach().flatten().contiguous().view(torch.uint8).numpy().tobytes())
    if isinstance(value, Mapping):
        return [(key, make_comparable(item)) for key, item in value.items() if key != FORMAT_KEY]
    if isinstance(value, list | tuple):
        return [make_comparable(item) for item in value]
    return value


def hash_file(path: Path) -> str:
    """Return the hash of what a checkpoint's file holds."""
    if path.suffix == ".json":
        content = json.loads(path.read_bytes())
    elif path.suffix == ".pt":
        content = torch.load(path, weights_only=True)
    elif path.suffix == ".safetensors":
        content = dict(sorted(load_file(path).items()))
    else:
        content = path.read_bytes()
    return digest(repr(make_comparable(content)).encode())


def hash_checkpoint(folder: Path) -> str:
    """Return one hash of the names and contents of the files in a run's last checkpoint."""
    last = max(folder.glob("checkpoints/step_*"))
    paths = [path for path in last.rglob("*") if path.is_file() and path.name not in UNHASHED_FILES]
    hashes = sorted((path.relative_to(last).as_posix(), hash_file(path)) for path in paths)
    return digest(repr(hashes).encode())


def hash_metrics(folder: Path) -> str:
    """Return the column of a run's metrics, without timings."""
    lines = read_metrics(folder / "metrics.jsonl")
    untimed = [{key: line[key] for key in sorted(line) if "second" not in key} for line in lines]
    return f"metrics={digest(repr(make_comparable(untimed)).encode())}"


def hash_run(folder: Path) -> list[str]:
    """Return the columns of a run's line."""
    lines = read_metrics(folder / "metrics.jsonl")
    scores = [line[key] for line in lines for key in sorted(line) if "reward_mean" in key]
    trust = [item for line in lines for item in line.items() if item[0] == "trust/head"]
    weights = torch.load(folder / "policy/model.pt", weights_only=True)
    language = sorted(folder.glob("policy/language/*.safetensors"))
    return [
        digest(repr(read_replay(folder)).encode()),
        digest(repr(scores).encode()),
        digest(b"".join(tensor.numpy().tobytes() for tensor in weights.values())),
        *(digest(file.read_bytes()) for file in language),
        *(f"{key}={value:.3f}" for key, value in trust[-1:]),
        hash_metrics(folder),
        f"checkpoint={hash_checkpoint(folder)}",
    ]


def hash_policy_run(name: str, folder: Path) -> list[str]:
    """Train the GRPO run ``name``; return the hashes of its metrics and of its weights."""
    sizes = {"steps": 3, "groups_per_step": 6, "group_size": 4, "verdict_episodes": 0}
    pz_agents.train(algorithm="grpo", **sizes, **POLICY_RUNS[name], out=folder)
    return [hash_metrics(folder), hash_file(folder / "policy/model.safetensors")]


def hash_go_explore_run(folder: Path) -> list[str]:
    """Train Go-Explore, which has no weights; return the hashes of its metrics and its graph."""
    pz_agents.train(**GO_EXPLORE, verdict_episodes=0, out=folder)
    return [hash_metrics(folder), f"checkpoint={hash_checkpoint(folder)}"]


def train_run(name: str, folder: Path) -> None:
    """Train the run ``name`` in ``folder``."""
    if name in TEACHING_RUNS:
        build_settings = getattr(importlib.import_module("lamps"), name)
        train(build_settings(**TEACHING_RUNS[name]), folder)
    else:
        pz_agents.train(**{"algorithm": "priorzero", **SHORT, **RUNS[name]}, out=folder)


if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parents[1] / "tests/support"))
    for name in sys.argv[1:] or [*RUNS, *TEACHING_RUNS, *POLICY_RUNS, "go-explore"]:
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary) / "run"
            if name in POLICY_RUNS:
                print(name, *hash_policy_run(name, folder), flush=True)
            elif name == "go-explore":
                print(name, *hash_go_explore_run(folder), flush=True)
            else:
                train_run(name, folder)
                print(name, *hash_run(folder), flush=True)
