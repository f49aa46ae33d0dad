"""What holds for every row, without an expected number."""

import json
import os
import random
import re
import shlex
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
import torch
from factors import (
    CELL_KEYS,
    EPISODES,
    FACTORS,
    LEARNING,
    PLACEMENT,
    SEARCHES,
    build_matrix,
    build_values,
    name_row,
)
from typer.testing import CliRunner

from pz_agents.algorithms import imitates
from pz_agents.cli import app
from pz_agents.training.metrics import read_metrics
from pz_envs.errors import ConfigError

REFUSED, TERMINATED = 2, 143
NO_UPDATE = "no update"


@dataclass
class Trial:
    """A row, and the folder in which its commands run."""

    row: dict
    folder: Path

    def run(self, *words, codes=(0,), **variables):
        """Run a script of the project, and return what it printed."""
        options = {"cwd": self.folder, "env": os.environ | variables, "timeout": 300, "text": True}
        ended = subprocess.run(
            [sys.executable, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
        )
        with open(self.folder / "commands.log", "a") as log:
            log.write(f"$ python {shlex.join(words)}\n{ended.stdout}\n")
        is_expected = ended.returncode in codes and "Traceback" not in ended.stdout
        assert is_expected, f"`{shlex.join(words)}` exits {ended.returncode}: {ended.stdout[-400:]}"
        return ended.stdout

    def pz(self, line, **options):
        return self.run("launch.py", *shlex.split(line), **options)

    def train(self, out, without=(), seed=0, **options):
        values = build_values({name: self.row[name] for name in self.row if name not in without})
        values |= {"seed": seed} if seed else {}
        return self.pz(f"pz-agents train --config {self.write(out, values)} --out {out}", **options)

    def take_first_step(self, without):
        """Return the first step's metrics in a run without these factors."""
        out = "-".join(["without", *without])
        self.train(out, without, codes=(TERMINATED,), STOP_AFTER="2")
        return self.read_metrics(out)[0]

    def write(self, name, values):
        (self.folder / f"{name}.json").write_text(json.dumps(values))
        return f"{name}.json"

    def read(self, path):
        return json.loads((self.folder / path).read_text())

    def read_metrics(self, run):
        """Return a run's metrics without the bill, which has the API's first probe only once."""
        lines = read_metrics(self.folder / run / "metrics.jsonl")
        return [{name: line[name] for name in line if "api_" not in name} for line in lines]

    def read_weights(self, run):
        files = sorted((self.folder / run / "policy").rglob("*"))
        tensors = [repr(torch.load(file)) for file in files if file.suffix == ".pt"]
        return tensors + [file.read_bytes() for file in files if file.suffix == ".safetensors"]


def check_training(trial):
    """The row trains, and each of its settings leaves a sign. Returns what `train` printed."""
    row, said = trial.row, trial.train("run")
    lines, run = trial.read_metrics("run"), trial.folder / "run"
    for line in lines:
        undefined = set(line.get("nan", ())) - {"explained_variance"}  # of constant returns
        assert not undefined, f"not finite: {undefined}"
        failures = [line.get(name) for name in ("failed", "failed_episodes", "eval_failed")]
        assert not any(failures), "episodes have failed"
    if row.get("algorithm") != "sft":  # it samples nothing
        assert (lines[0].get("engine_gap") or 0) < 1e-3, "the sampler's log-probs are others"
    if "grad_norm" in lines[-1]:
        has_moved = any(line.get("grad_norm") for line in lines)
        assert has_moved != (NO_UPDATE in said), f"a gradient: {has_moved}, against its word"
    logs = " ".join(file.name for file in run.glob("logs/*"))
    rounds = trial.read("run/config.json").get("options", {}).get("max_rounds", 1)
    signs = {
        "algorithm=own": lines[-1].get("state/steps") == len(lines),
        "algorithm=dapo": rounds > 1 or "dynamic sampling is off" in said,
        "agent=memory": lines[-1].get("agent/steps") == len(lines),
        "weights=lora": any(run.glob("policy/**/adapter_config.json")),
        "returns=on": "archive/" in " ".join(lines[-1]),
        "returns=wins": "replayed_rows" in lines[-1],
        "eval=last": "eval_" in " ".join(lines[-1]),
        "eval=each": all("eval_" in " ".join(line) for line in lines),
        "stop=early": len(lines) == 3,
        "verdict=on": (run / "verdict.json").exists() or "no verdict" in said,
        "workers=2": "worker" in logs or "backend" in row,  # there the ranks play
        "ranks=2": "rank" in logs,
        "engines=1": "engine" in logs,
    }
    for factor, level in row.items():
        has_sign = signs.get(f"{factor}={level}", True)
        assert has_sign or is_named(factor, level, said), f"no sign of {factor}={level}"
    return said


def is_named(factor, level, said):
    """Return whether a warning names a setting of the level."""
    warnings = " ".join(re.findall(r"(?m)^warning: .*", said))
    return any(f"{name.split('.')[-1]}`" in warnings for name in FACTORS[factor][level])


def check_one_score(trial, said):
    """The run's evaluation, its verdict, Python, `eval` and a table play the same episodes."""
    printed = dict(re.findall(r"(?m)^([\w ]+): +(.*)", said))
    settings = trial.read("run/config.json")
    if settings.get("datasets") and imitates(settings["algorithm"]):  # it has only a loss
        trial.pz(printed["evaluate"])
        return
    trial.run("use_run.py", str(EPISODES))
    played, last = trial.read("played.json"), trial.read_metrics("run")[-1]
    assert played["is_alike"], "`load_agent` plays otherwise"
    assert max(played["transformers_gaps"], default=0) < 0.01, "transformers has other log-probs"
    if (trial.folder / "run/verdict.json").exists():
        after = next(iter(trial.read("run/verdict.json")["after"].values()))
        rewards = pytest.approx(after.get("return") or after["reward"], abs=1e-5)
        assert played["rewards"] == rewards, "the verdict has other episodes"

    agent = build_values(trial.row).get("agent", "")
    holds_agent = ":" not in agent or trial.row.get("algorithm") == "learn"
    player = "--agent run" if holds_agent else f"--agent {shlex.quote(agent)} --model run"
    game = "--env ./mine.py:Tolls" if trial.row.get("env") == "mixture" else ""
    command = printed.get("evaluate", f"pz-agents eval {player} {game}")
    output = trial.pz(f"{command} -n {EPISODES} --json")
    in_eval = json.loads(re.findall(r"(?m)^\{.*", output)[-1])
    # A mixture's evaluation has all its games, and that of `learn` has training tasks.
    has_same_tasks = not game and trial.row.get("algorithm") != "learn"
    has_same_tasks &= settings["eval_tasks"] == "held_out"
    names = ["score_norm", "turns", "sampled_tokens"]
    if "reward" not in trial.row:  # `eval` applies no reward function
        names.append("reward")
    for name in names:
        value = pytest.approx(played["metrics"].get(name), abs=1e-5)
        assert in_eval.get(name) == value, f"`eval` has another {name}"
        if f"eval_{name}" in last and has_same_tasks:
            assert last[f"eval_{name}"] == value, f"the run's evaluation has another {name}"

    if "compare" in printed:
        trial.pz(f"{printed['compare'].replace(' -a random', '')} -n {EPISODES} --jobs 1")
        tables = [read_actions(file) for file in trial.folder.glob("runs/*/episodes.jsonl")]
        assert played["actions"] in tables, f"a table plays {tables}, not {played['actions']}"


def read_actions(file):
    episodes = list(map(json.loads, file.read_text().splitlines()))
    episodes.sort(key=lambda episode: episode["episode"])
    return [[step["action"] for step in episode["steps"]] for episode in episodes]


def is_repeatable(row):
    """Timing decides the groups of a stale step, and an engine's rounding in a narrow model."""
    return "stale" not in row and not ("engines" in row and row.get("model") == "random")


def check_resume(trial, said):
    """A run that is stopped and resumed ends with the same metrics and weights."""
    trial.train("resumed", codes=(TERMINATED,), STOP_AFTER="1")
    trial.train("resumed")
    if is_repeatable(trial.row):
        assert trial.read_metrics("resumed") == trial.read_metrics("run"), "other metrics"
        assert trial.read_weights("resumed") == trial.read_weights("run"), "other weights"


def check_placement(trial, said):
    """One process takes the first step as several do."""
    if trial.row.keys().isdisjoint(PLACEMENT):
        return
    here, alone = trial.read_metrics("run")[0], trial.take_first_step([*PLACEMENT, "stale"])
    if "stale" in trial.row:  # there, the quicker worker decides a step's groups
        here = trial.take_first_step(["stale"])
    names = ["reward", "sampled_tokens", "played_turns"]
    if not (trial.row.get("weights") == "lora" and "backend" in trial.row):  # TRL draws its own
        names += ["grad_norm", "train/llm_grad_norm"]
    for name in filter(here.get, names):
        assert here[name] == pytest.approx(alone[name], rel=0.02), f"one process has another {name}"


def check_dynamic_sampling(trial):
    """DAPO replaces as many groups with staleness as without."""
    trial = Trial(trial.row | {"env": "countdown"}, trial.folder)  # where nearly all groups tie
    without = [*PLACEMENT, "reward", "returns"]  # with the last two it replaces none
    ahead = trial.take_first_step(without)["groups"]
    in_turn = trial.take_first_step([*without, "stale"])["groups"]
    assert ahead == in_turn, f"{ahead} groups, and {in_turn} without staleness"


def check_effect(trial, said):
    """Without one of its settings the row learns otherwise, or pz has named that setting."""
    factors = [factor for factor in LEARNING if factor in trial.row]
    if trial.row.get("env") in ("math", "countdown", "file"):  # they list no commands
        # In their one turn, `react` also replaces all in which templates differ.
        idle = ("choose", "template") if trial.row.get("agent") == "react" else ("choose",)
        factors = [factor for factor in factors if factor not in idle]
    if (trial.read("run/config.json").get("language") or {}).get("kind") == "learned":
        factors = [factor for factor in factors if factor != "template"]  # it has no prompt
    if not factors or NO_UPDATE in said or trial.row.get("algorithm") == "learn":
        return
    factor = random.Random(name_row(trial.row)).choice(factors)
    if is_named(factor, trial.row[factor], said):
        return
    for seed in range(3):  # the few draws of one short run may coincide
        whole, without = f"whole-{seed}" if seed else "run", f"without-{seed}"
        if seed:
            trial.train(whole, seed=seed)
        trial.train(without, [factor], seed=seed, codes=(0, REFUSED))
        if trial.read_weights(without) != trial.read_weights(whole):
            return
        if trial.read(f"{without}/config.json") == trial.read(f"{whole}/config.json"):
            return  # pz chooses that value by itself
    raise AssertionError(f"{factor} changes nothing")


def check_from(trial, said):
    """Another run begins with this one's weights."""
    kept = trial.row.keys() & {"env", "agent", "choose", "preset"}
    row = {factor: trial.row[factor] for factor in kept}
    if trial.row.get("algorithm") in (*SEARCHES, "learn"):
        row = trial.row
    values = build_values(row) | {"steps": 1}
    if row.get("algorithm") != "learn":
        values.pop("model", None)
    trial.pz(f"pz-agents train --config {trial.write('next', values)} --from run --out next")


def check_cell(trial, said):
    """A matrix trains the same run, with its further row, column or protocol, and only once."""
    level, matrix = trial.row["then"], trial.write("matrix", build_matrix(trial.row))
    trial.pz(f"pz-bench run --matrix {matrix} --runs cells --jobs 1")
    episodes = {file: file.read_text() for file in trial.folder.glob("cells/*/episodes.jsonl")}
    assert len(episodes) == (1 if level == "protocol" else 2), f"{len(episodes)} cells were played"
    [run] = trial.folder.glob("cells/*/train")
    if level != "protocol" and is_repeatable(trial.row):
        assert trial.read_weights(run) == trial.read_weights("run"), "the cell has other weights"
    trial.pz(f"pz-bench run --matrix {matrix} --runs cells --jobs 1")
    assert episodes == {file: file.read_text() for file in episodes}, "a cell was played again"


NEXT_CHECKS = {
    None: check_resume,
    "alone": check_placement,
    "without": check_effect,
    "from": check_from,
    **dict.fromkeys(CELL_KEYS, check_cell),
}
"""The check for each level of the factor `then`."""


def check_row(trial):
    said = check_training(trial)
    check_one_score(trial, said)
    if trial.row.get("algorithm") == "dapo" and "stale" in trial.row:
        check_dynamic_sampling(trial)
    NEXT_CHECKS[trial.row.get("then")](trial, said)


def check_plan(trial, refusal):
    """`plan` and `train` refuse what `check_start` does. These run in this process, to be quick."""
    config = trial.folder / trial.write("run", build_values(trial.row))
    flags = ["--config", str(config), "--out", str(trial.folder / "run")]
    error = CliRunner().invoke(app, ["plan", *flags]).exception
    if refusal is None:
        assert error is None or "no memory plan" in str(error), f"`plan` refuses: {error}"
        return
    assert isinstance(error, ConfigError), f"`plan` does not refuse this: {refusal}"
    error = CliRunner().invoke(app, ["train", *flags]).exception
    assert isinstance(error, ConfigError), f"`train` does not refuse this: {refusal}"
    assert not (trial.folder / "run/metrics.jsonl").exists(), "the refusal came after a step"
    if "unknown key" in str(error):
        method = trial.row.get("algorithm", "grpo")
        assert f"{method} " in str(error), f"the method is not named: {error}"
