"""A trained run's folder in the place of an agent: it plays, and nothing is trained again."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pz_agents.algorithms import TRAINERS
from pz_agents.evaluation.plan import default_env, find_run_policy
from pz_agents.methods import method_name
from pz_agents.models.files.folders import holds_model
from pz_agents.policy_records.play import record_of_settings
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.policy_records.variant import describe_variant
from pz_agents.sdk.loading import BUILT_IN, is_run
from pz_bench.cell.contents import full_path
from pz_envs.errors import ConfigError


def run_values(name: str) -> dict[str, Any]:
    """Return the keys of a cell that the run in the folder ``name`` plays; empty for an agent.

    Raises:
        ConfigError: the run has trained in a user's agent that may have come with it.
    """
    if not is_run(name) or (settings := read_run_settings(name)) is None:
        return {}
    folder = full_path(name)
    values = {"algorithm": folder, "run_method": describe_variant(settings).name}
    if settings["algorithm"] in TRAINERS:
        return values
    agent = find_run_policy(name, takes_own_agent=True).agent
    if agent not in BUILT_IN:
        return {"algorithm": agent, "model": folder}
    return values | {"model": folder}


def has_no_language_model(model: str) -> bool:
    """Return whether ``model`` is a run that has trained only a world model."""
    settings = read_run_settings(model) or {}
    folder = Path(model).expanduser()
    places = (folder / "policy/language", folder / "language")
    return settings.get("algorithm") in TRAINERS and not any(map(holds_model, places))


def move_runs(agents: Sequence[str], models: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return ``-a`` and ``--model``, with the runs that are no language models among the agents.

    `-a planner --model RUN` and `-a zeroshot --model RUN` both mean `-a RUN`.
    """
    runs = list(filter(has_no_language_model, models))
    others = [model for model in models if model not in runs]
    stored = [read_run_settings(run) or {} for run in runs]
    spellings = {name for run in stored for name in (run["algorithm"], method_name(run))}
    spellings |= {"zeroshot"} if runs and not others else set()
    return [*(name for name in agents if name not in spellings), *runs], others


def tasks_of_runs(agents: Sequence[str]) -> list[dict[str, Any]]:
    """Return the keys of a matrix row for each environment that the runs among ``agents`` had.

    Raises:
        ConfigError: one is a user's file that may have come with the run, or there is none.
    """
    rows: list[dict[str, Any]] = []
    for run in filter(is_run, agents):
        settings = read_run_settings(run) or {}
        record = record_of_settings({**settings, "algorithm": ""})
        if record.files:
            option = shlex.join(["--data", min(record.files)])
            raise ConfigError(f"{run} learned from a file. Name it: {option}")
        for name, play in record.environments.items():
            alone = record.model_copy(update={"environments": {name: play}})
            try:
                env = default_env(alone, run)
            except ConfigError:
                option = shlex.join(["-e", name])
                raise ConfigError(f"name the environment of {run}: {option}") from None
            if (row := {"environments": [env]}) not in rows:
                rows.append(row)
    return rows
