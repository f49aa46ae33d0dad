"""Loads the agent that plays an evaluation, whatever its method and whoever asks for it."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_agents.algorithms import ALGORITHMS, TRAINERS, find_trainer
from pz_agents.config.keys import check_keys
from pz_agents.data import QUESTIONS_ENV
from pz_agents.evaluation.plan import (
    Policy,
    check_tools,
    find_run_policy,
    plan_evaluation,
)
from pz_agents.methods import LEARN
from pz_agents.models import open_model
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.rollout.evaluation import Evaluation, LoadedRun
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.loading import agent_names, open_agent
from pz_agents.training.own_code import find_own_code, find_own_file
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

if TYPE_CHECKING:
    from pz_agents.models import LanguageModel
    from pz_agents.protocols import Agent


def names_run(name: str) -> bool:
    """Return whether ``name`` is a run's folder, and no agent's or algorithm's name."""
    return (
        name not in (*agent_names(), *ALGORITHMS, *TRAINERS) and read_run_settings(name) is not None
    )


def load_player(
    policy: Policy, evaluation: Evaluation, model: LanguageModel | None = None, **options: Any
) -> Agent:
    """Return the agent that plays ``evaluation`` with ``policy``.

    Args:
        policy: who plays.
        evaluation: has the agent's decoding and arguments.
        model: the policy's language model; None for an agent without one.
        **options: further arguments of the agent that move no score, such as ``slots``.

    Raises:
        ConfigError: a method's agent does not take an argument, or needs code that is not named.
    """
    check_keys(evaluation.env_kwargs)  # a user's game may load a judge
    decoding, kwargs = dict(evaluation.decoding), {**options, **evaluation.agent_kwargs}
    if policy.is_method:
        return _load_method(policy, kwargs)
    if model is not None and policy.record.precision is not None:
        from pz_agents.llm_rl.collector import take_precision

        take_precision(model, policy.record)
    is_inherited = decoding.get("choose") is True and "choose" not in kwargs
    if is_inherited and not getattr(model, "can_choose", False):
        warn_once(f"{policy.name} cannot choose token by token as its run did: replies are free")
        decoding["choose"] = False
    if model is not None and policy.is_runs_agent:
        from pz_agents.sdk.trainee import load_trainee

        trainee: Agent = load_trainee(policy.agent, model, decoding, kwargs)
        return trainee
    return open_agent(policy.agent, model=model, kwargs=decoding | kwargs)


def load_trained(folder: str, model: LanguageModel | None = None, **kwargs: Any) -> Agent:
    """Return the agent that plays as the run in ``folder`` did: ``load_agent`` of a folder.

    Args:
        folder: of a run, its policy or a checkpoint.
        model: the run's language model, where it is loaded already.
        kwargs: for the method's agent, such as ``simulations`` or ``temperature``.

    Raises:
        ConfigError: the folder holds no run, the agent does not take an argument, or the run
            played in a user's agent. Code that a run names is run only on request.
    """
    from pz_agents.sdk.trainee import RecordedAgent

    policy = find_run_policy(folder)
    check_tools(policy, kwargs, takes_own_file=False)
    if not policy.is_method:
        model = model or open_model(folder)
    games = policy.record.environments
    agent = load_player(
        policy, plan_evaluation(policy, next(iter(games), QUESTIONS_ENV), 1, kwargs), model
    )
    if isinstance(agent, RecordedAgent):  # its model keeps the run's decoding without the recorder
        agent = agent._agent
    if isinstance(agent, CallableAgent):
        replaced = policy.read_replaced(kwargs)
        evaluations = tuple(plan_evaluation(policy, env, 1, replaced) for env in games)
        agent.loaded_run = LoadedRun(folder, evaluations, kwargs)
    return agent


def _load_method(policy: Policy, kwargs: dict[str, Any]) -> Agent:
    folder, run = policy.name, policy.run
    if run.get("algorithm") == LEARN and "agent" not in kwargs:
        kwargs["agent"] = find_learner(folder)
        if kwargs["agent"] is None:
            what = f"the agent that learned in {folder}"
            raise _not_requested(what, "agent", str(run.get("agent")))
    # The agent `priorzero` has only the latent model's options.
    is_own = policy.agent == run.get("algorithm") or (policy.agent, run.get("world_model")) == (
        "priorzero",
        "text",
    )
    if not is_own and policy.agent in agent_names():  # such as `unizero` with a run of PriorZero
        return open_agent(policy.agent, kwargs={"folder": folder, **kwargs})
    if not run:
        raise ConfigError(f"{folder} holds no run. Name a folder that was given to --out")
    for part in ("reader", "root_policy"):
        if ":" in (name := str(run.get(part))) and part not in kwargs:
            kwargs[part] = find_own_file(name, folder)
            if kwargs[part] is None:
                raise _not_requested(f"the {part} of {folder}", part, name)
    try:
        agent: Agent = find_trainer(run).player(Path(folder).expanduser(), **kwargs)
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
    return agent if agent in agent_names() else find_own_code(agent, folder)
