"""Copies into a cell what a table says of the training of a run's folder that plays in it.

A table is made from the store alone, and the run may be trained on, moved or deleted. So the cell
keeps the run's metrics up to the step that played, where a cell that trains has its own.
"""

import json
import math
from pathlib import Path
from typing import Any

from pz_agents.data import QUESTIONS_ENV
from pz_agents.policy_records.play import record_of_settings
from pz_agents.policy_records.runs import find_run_folder, read_run_settings
from pz_agents.policy_records.variant import RL_ADDITIONS
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_agents.training.verdict import match_env
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_envs.files import write_atomic

_SETTINGS = ("algorithm", "groups_per_step", "group_size", "max_turns", *RL_ADDITIONS)


def copy_training(spec: CellSpec, folder: Path) -> dict[str, Any]:
    """Return ``CellResult.run``, and write the run's metrics into the cell's ``folder``.

    The metrics are left out in a game that the run was not trained in.
    """
    name = spec.algorithm if spec.run_method else spec.model
    settings = None if spec.is_trained or not name else read_run_settings(name)
    if not (name and settings and (spec.run_method or _is_runs_agent(spec, settings))):
        return {}
    record = record_of_settings({**settings, "algorithm": ""})
    if record.files if spec.env == QUESTIONS_ENV else match_env(record.environments, spec.env):
        last = _find_step(Path(name).expanduser())
        lines = read_metrics(find_run_folder(name) / "metrics.jsonl")
        text = "".join(json.dumps(line) + "\n" for line in lines if line["step"] <= last)
        write_atomic(folder / store.TRAIN / "metrics.jsonl", text)
    model = (settings.get("language") or settings).get("model") or None
    return {key: settings[key] for key in _SETTINGS if key in settings} | {"model": model}


def _is_runs_agent(spec: CellSpec, settings: dict[str, Any]) -> bool:
    """Return whether the cell's agent is the user's own, in which its model was trained."""
    agent = str(settings.get("agent", ""))
    return ":" in spec.algorithm and Path(spec.algorithm).name == Path(agent).name


def _find_step(path: Path) -> float:
    """Return the step whose weights play, given the folder of a run, a policy or a checkpoint."""
    path = path.absolute()
    holder = path.parent if path.name == "policy" else path
    if holder.parent.name == "checkpoints" and holder.name.startswith("step_"):
        return checkpoint.step_of(holder)
    return checkpoint.policy_step(holder / "policy") or math.inf
