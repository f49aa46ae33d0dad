"""The agent of a trained run, whatever its method: what ``load_agent`` returns for a folder."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_agents.algorithms import ALGORITHMS, TRAINERS, find_trainer
from pz_agents.evaluation.plan import _find_own_file, accepted_kwargs
from pz_agents.methods import LEARN
from pz_agents.models import load_model
from pz_agents.policy_records.play import read_play_record, record_of_settings
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.sdk.calling import CallableAgent, get_episodes
from pz_agents.sdk.loading import BUILT_IN, agent_names, load_agent
from pz_envs.errors import ConfigError

if TYPE_CHECKING:
    from pz_agents.models import LanguageModel
    from pz_agents.protocols import Agent


def names_run(name: str) -> bool:
    """Return whether ``name`` is a run's folder, and no agent's or algorithm's name."""
    return (
        name not in (*agent_names(), *ALGORITHMS, *TRAINERS) and read_run_settings(name) is not None
    )


def load_trained(folder: str, model: LanguageModel | None = None, **kwargs: Any) -> Agent:
    """Return the agent that plays as the run in ``folder`` did in its evaluations.

    Args:
        folder: of a run, its policy or a checkpoint.
        model: the run's language model, where it is loaded already.
        kwargs: for the method's agent, such as ``simulations`` or ``temperature``.

    Raises:
        ConfigError: the folder holds no run, the agent does not take an argument, or the run
            played in a user's agent. Code that a run names is run only on request.
    """
    settings = read_run_settings(folder)
    if settings is None:
        raise ConfigError(f"{folder} holds no run. Name a folder that was given to --out")
    if settings["algorithm"] in TRAINERS:
        agent = _load_player(folder, settings, kwargs)
    else:
        agent = _load_language_agent(folder, settings, model, kwargs)
    if isinstance(agent, CallableAgent):
        # Without its algorithm, since a user's file is not run.
        games = record_of_settings({**settings, "algorithm": ""}).environments
        get_episodes(agent).run_kwargs = {env: play.env_kwargs for env, play in games.items()}
    return agent


def _load_player(folder: str, settings: Mapping[str, Any], kwargs: dict[str, Any]) -> Agent:
    trainer = find_trainer(settings)
    if settings["algorithm"] == LEARN and "agent" not in kwargs:
        kwargs["agent"] = find_learner(folder)
        if kwargs["agent"] is None:
            what = f"the agent that learned in {folder}"
            raise _not_requested(what, "agent", str(settings.get("agent")))
    for part in ("reader", "root_policy"):
        if ":" in (name := str(settings.get(part))) and part not in kwargs:
            kwargs[part] = _find_own_file(name, folder)
            if kwargs[part] is None:
                raise _not_requested(f"the {part} of {folder}", part, name)
    try:
        agent: Agent = trainer.player(Path(folder).expanduser(), **kwargs)
    except TypeError as error:
        if not any(f"'{name}'" in str(error) for name in kwargs):
            raise
        raise ConfigError(f"the agent of {folder}: {error}") from None
    return agent


def _not_requested(what: str, option: str, name: str) -> ConfigError:
    return ConfigError(
        f"the code of {what} is run only on request. Give the option `{option}`: "
        f"--set {option}={name} (pz-bench: --set agent_kwargs.{option}={name})"
    )


def find_learner(folder: str) -> str | None:
    """Return the agent of a run of `learn`; None for any other run, or if its code came with it."""
    settings = read_run_settings(folder) or {}
    agent = str(settings.get("agent"))
    if settings.get("algorithm") != LEARN:
        return None
    if agent in agent_names():
        return agent
    name = _find_own_file(f"{agent}:" if agent.endswith(".py") else agent, folder)
    return name and name.removesuffix(":")


def run_agent(folder: str) -> str:
    """Return the built-in agent in which the language model of a run was trained.

    Raises:
        ConfigError: it is a user's.
    """
    agent = str((read_run_settings(folder) or {}).get("agent", "zeroshot"))
    if agent not in BUILT_IN:
        raise ConfigError(
            f"{folder} was trained in the agent {agent}. Name that agent, with the run as its "
            f"model: --agent {agent} --model {folder}"
        )
    return agent


def _load_language_agent(
    folder: str, settings: Mapping[str, Any], model: LanguageModel | None, kwargs: dict[str, Any]
) -> Agent:
    from pz_agents.llm_rl.collector import take_precision

    agent = run_agent(folder)
    if (tools := settings.get("agent_kwargs", {}).get("tools")) and "tools" not in kwargs:
        raise ConfigError(
            f"{folder} was trained with the tools {tools}. Their code is run only on request: "
            "give the agent the option `tools`, e.g. --set tools=./my_tools.py"
        )
    record, model = read_play_record(folder), model or load_model(folder)
    if record.precision is not None:
        take_precision(model, record)
    recorded = record.agent_kwargs(on_file=bool(record.files), evaluation=True)
    arguments = accepted_kwargs(agent, recorded) | settings.get("agent_kwargs", {})
    return load_agent(agent, model=model, kwargs=arguments | kwargs)
