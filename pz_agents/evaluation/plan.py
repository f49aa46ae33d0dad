"""Decides how ``eval`` plays: as the model's run did, but for what the user's flags say."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.algorithms import TRAINERS
from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.evaluation import read_run
from pz_agents.models import is_hub_id
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.files.folders import holds_model
from pz_agents.policy_records.play import (
    PlayRecord,
    describe_differences,
    read_play_record,
    read_player_record,
    spell_setting,
)
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.sdk.arguments import PLAY_SETTINGS, select_play_settings
from pz_agents.sdk.loading import BUILT_IN, complete_name, is_program, load_object, needs_model
from pz_agents.training.inputs import find_working_folder
from pz_envs.errors import ConfigError


@dataclass(frozen=True, slots=True)
class PlayPlan:
    """How an evaluation is played, and ``lines`` that tell the user what a record has decided.

    ``max_turns`` is None where the game decides it. ``trainee_play`` has the run's settings of play
    if the agent is the one that the run has trained in; they then hold for each call of its model.
    """

    agent_kwargs: dict[str, Any]
    env_kwargs: dict[str, Any]
    max_turns: int | None
    lines: list[str]
    trainee_play: dict[str, Any] | None = None


def find_trainer(agent: str, model: str) -> str | None:
    """Return who of ``TRAINERS`` plays the run or policy in the folder ``model``; None: ``agent``.

    The default agent plays the language model of a run of `priorzero` or `priorzero-ppo` that has
    trained one.
    """
    if agent not in ("zeroshot", *TRAINERS):
        return None
    algorithm = str((read_run_settings(model) or {}).get("algorithm"))
    if algorithm not in TRAINERS:
        return None
    if agent in TRAINERS:
        return agent
    return None if holds_model(Path(model).expanduser() / "policy/language") else algorithm


def find_record(agent: str, model: str, agent_kwargs: Mapping[str, Any]) -> tuple[str, PlayRecord]:
    """Return the name of the trained policy that ``agent`` plays with, if any, and its record."""
    if agent not in TRAINERS and needs_model(agent):
        return model, read_play_record(model)
    folder = str(agent_kwargs.get("folder", "")) if agent in TRAINERS else ""
    return folder, read_player_record(folder) if folder else PlayRecord()


def default_env(record: PlayRecord, policy: str = "") -> str:
    """Return the environment to evaluate where the user names none: the run's only one.

    Raises:
        ConfigError: there is not exactly one, or it is code that may have come with ``policy``.
    """
    names = list(record.environments)
    if len(names) == 1 and (
        env := _find_own_file(names[0], policy) if ":" in names[0] else names[0]
    ):
        return env
    example = " or ".join(f"--env {name}" for name in names or ["pz/Countdown-v0"])
    raise ConfigError(f"eval needs one of --env and --data, e.g. {example}")


def _find_own_file(env: str, policy: str) -> str | None:
    """Return the name by which the user's file ``env``, of the run in ``policy``, is found here.

    Code in a downloaded run is run only on request. So the file must lie outside the run's folder.
    """
    if is_hub_id(strip_backend(policy)):
        return None
    path, _, name = env.rpartition(":")
    folder = Path(policy).expanduser().resolve()
    run = folder.parent if folder.name == "policy" else folder
    if not (path.endswith(".py") and policy and os.path.isfile(run / "run.lock")):
        return None
    home = find_working_folder(run)
    file = (home or Path()) / Path(path).expanduser()
    if not file.is_file() or file.resolve().is_relative_to(run):
        return None
    return f"{file}:{name}" if home else env


def plan_play(
    policy: str,
    record: PlayRecord,
    *,
    agent: str,
    env: str,
    agent_kwargs: Mapping[str, Any],
    env_kwargs: Mapping[str, Any],
    max_turns: int | None,
) -> PlayPlan:
    """Return how ``agent`` plays ``env`` with ``policy``. The other arguments are the user's."""
    on_file, play = env == QUESTIONS_ENV, record.in_env(env)
    for_agent = accepted_kwargs(agent, record.agent_kwargs(on_file=on_file, evaluation=True))
    for_env = record.file_kwargs(str(env_kwargs.get("path"))) if on_file else play.env_kwargs
    if on_file and {"template", "instruction"} & {*agent_kwargs, *env_kwargs}:
        # A bare prompt is a template and an instruction together.
        given = {"instruction": None} | {**agent_kwargs, **env_kwargs}
        recorded = {**for_agent, **for_env}
        for_agent = accepted_kwargs(agent, record.agent_kwargs(evaluation=True))
        for_env = {name: value for name, value in for_env.items() if name != "instruction"}
    else:
        given = {**agent_kwargs, **env_kwargs}
        recorded = {**for_agent, **for_env, "max_turns": None if on_file else play.max_turns}
    given |= {} if max_turns is None else {"max_turns": max_turns}
    run, trainee_play = read_run(policy or None), None
    if _is_runs_agent(agent, str(run.get("agent", "")), policy):
        trainee_play = record.agent_kwargs(evaluation=True)
        trainee_play |= {name: agent_kwargs[name] for name in PLAY_SETTINGS if name in agent_kwargs}
        for_agent = dict(run.get("agent_kwargs", {}))
    played = {
        **(trainee_play or {}),
        **for_agent,
        **for_env,
        "max_turns": recorded.get("max_turns"),
    }
    taken = [
        spell_setting(name, value)
        for name, value in played.items()
        if value is not None and name not in given
    ]
    lines = [f"{policy} plays as in its run: {' '.join(taken)}"] if taken else []
    if on_file and for_env.get("instruction") == "":
        lines.append(
            f"{policy} learned its rows without an instruction, so it is asked without one"
        )
    if run.get("agent", "zeroshot") != "zeroshot" and agent == "zeroshot":
        # Code that a run names is run only on request.
        settings = (spell_setting(*pair) for pair in run.get("agent_kwargs", {}).items())
        flags = ["--agent", run["agent"], *(word for text in settings for word in ("--set", text))]
        lines.append(f"{policy} was trained in another agent. To play it: {shlex.join(flags)}")
    if differences := describe_differences(policy, recorded, given):
        lines.append(differences)
    return PlayPlan(
        {**for_agent, **agent_kwargs},
        {**for_env, **env_kwargs},
        max_turns or play.max_turns,
        lines,
        trainee_play,
    )


def _is_runs_agent(agent: str, trained: str, policy: str) -> bool:
    """Return whether ``agent`` is the user's own that the run of ``policy`` has ``trained`` in."""
    if not (":" in agent or agent.endswith(".py")) or is_program(agent):
        return False
    agent = complete_name(agent)
    path, _, name = agent.rpartition(":")
    if not path.endswith(".py"):
        return agent == trained
    trained = f"{trained}:{name}" if trained.endswith(".py") else trained
    trained_path, _, trained_name = (_find_own_file(trained, policy) or trained).rpartition(":")
    files = {Path(file).expanduser().resolve() for file in (path, trained_path)}
    return name == trained_name and len(files) == 1


def accepted_kwargs(agent: str, recorded: Mapping[str, Any]) -> dict[str, Any]:
    """Return the recorded arguments that ``agent`` takes.

    All but ``zeroshot``, ``tools`` and programs keep their own temperature: some need several
    different replies.
    """
    if agent == "zeroshot" or not recorded:
        return dict(recorded)
    uses_model = agent not in TRAINERS and needs_model(agent)
    takes = select_play_settings(load_object(agent), recorded) if uses_model else {}
    own = () if agent == "tools" or (uses_model and is_program(agent)) else ("temperature",)
    if takes.get("choose") == "whole" and agent not in BUILT_IN:  # it draws the command itself
        own = ()
    return {name: value for name, value in takes.items() if name not in own}
