"""Decides how a trained policy is played: as its run did, but for what the user gives.

``eval``, ``load_agent``, ``pz_agents.evaluate`` and tables all begin with ``plan_evaluation``.
Nothing here loads weights.
"""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pz_agents.algorithms import ALGORITHMS, TRAINERS
from pz_agents.data import QUESTIONS_ENV
from pz_agents.evaluation.on_file import find_stored_reading
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.files.folders import holds_model
from pz_agents.policy_records.evaluation import evaluation_of_settings
from pz_agents.policy_records.play import PlayRecord, read_play_record, read_player_record
from pz_agents.policy_records.runs import read_run, read_run_settings
from pz_agents.rollout.evaluation import Evaluation, list_differences
from pz_agents.sdk.arguments import PLAY_SETTINGS, list_parameters, select_play_settings
from pz_agents.sdk.loading import BUILT_IN, complete_name, is_program, load_object, needs_model
from pz_agents.training.own_code import find_own_code, find_own_file
from pz_envs.errors import ConfigError


@dataclass(frozen=True, slots=True)
class Policy:
    """Who plays, and what is known of its training.

    Attributes:
        agent: a name for ``load_agent``, or one of ``TRAINERS`` for a run of that method.
        name: the language model, or the folder of the method's run; empty without either.
        record: how it was trained to play.
        run: the settings of the run that trained it; empty if there is none.
        is_runs_agent: ``agent`` is the one that played in that run.
    """

    agent: str
    name: str = ""
    record: PlayRecord = field(default_factory=PlayRecord)
    run: Mapping[str, Any] = field(default_factory=dict)
    is_runs_agent: bool = False

    @property
    def is_method(self) -> bool:
        """Whether a run of one of ``TRAINERS`` plays, and not a language model in an agent."""
        return self.agent in TRAINERS and bool(self.name)

    def read_replaced(self, agent_kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings of a search's run that its agent's arguments replace."""
        if not (self.is_method and (search := self.run.get("search"))):
            return {}
        stored = search if isinstance(search, Mapping) else self.run
        return {name: stored[name] for name in agent_kwargs if name in stored}


def read_policy(agent: str, name: str | None) -> Policy:
    """Return what the files say of ``agent`` with the model, or the method's folder, ``name``."""
    if not name:
        return Policy(agent)
    if agent in TRAINERS:
        settings = read_run_settings(name) or {}
        return Policy(agent, name, read_player_record(name), settings, is_runs_agent=True)
    run = read_run(strip_backend(name))
    if run.get("algorithm") in TRAINERS:  # the model was a part of that method
        run = {}
    elif run and run["algorithm"] not in ALGORITHMS:  # so that the user's file is not run
        run = {**run, "algorithm": ""}
    is_runs_agent = bool(run) and _is_same_agent(agent, str(run.get("agent", "zeroshot")), name)
    return Policy(agent, name, read_play_record(name), run, is_runs_agent)


def find_run_policy(folder: str, *, takes_own_agent: bool = False) -> Policy:
    """Return the policy of the run in ``folder``, in the agent that the run has trained.

    Raises:
        ConfigError: the folder holds no run, or the agent is a user's. With ``takes_own_agent``,
            only one that may have come with the run is refused.
    """
    settings = read_run_settings(folder)
    if settings is None:
        raise ConfigError(f"{folder} holds no run. Name a folder that was given to --out")
    if settings["algorithm"] in TRAINERS:
        return read_policy(settings["algorithm"], folder)
    agent = str(settings.get("agent", "zeroshot"))
    if agent in BUILT_IN:
        return read_policy(agent, folder)
    if takes_own_agent and (file := find_own_code(agent, folder)):
        return read_policy(complete_name(file), folder)
    raise ConfigError(
        f"{folder} was trained in the agent {agent}. Name that agent, with the run as its "
        f"model: {shlex.join(['--agent', agent, '--model', str(folder)])}"
    )


def check_tools(policy: Policy, given: Mapping[str, Any], *, takes_own_file: bool) -> None:
    """Raise ConfigError if the run's tools would be run, although the user has not named them."""
    tools = policy.run.get("agent_kwargs", {}).get("tools")
    if not tools or "tools" in given or policy.is_method or not policy.is_runs_agent:
        return
    if not (takes_own_file and find_own_code(str(tools), policy.name)):
        raise ConfigError(
            f"{policy.name} was trained with the tools {tools}. Their code is run only on request: "
            "give the agent the option `tools`, e.g. --set tools=./my_tools.py"
        )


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


def default_env(record: PlayRecord, policy: str = "", option: str = "") -> str:
    """Return the environment to evaluate where the user names none: the run's only one.

    ``option`` is how the caller's users name one; by default the error speaks of ``eval``.

    Raises:
        ConfigError: there is not exactly one, or it is code that may have come with ``policy``.
    """
    names = list(record.environments)
    if len(names) == 1 and (
        env := find_own_file(names[0], policy) if ":" in names[0] else names[0]
    ):
        return env
    if option:
        raise ConfigError(f"name the environment of {policy} with {option}: {' or '.join(names)}")
    example = " or ".join(f"--env {name}" for name in names or ["pz/Countdown-v0"])
    raise ConfigError(f"eval needs one of --env and --data, e.g. {example}")


def plan_evaluation(
    policy: Policy,
    env: str,
    default_turns: int,
    agent_kwargs: Mapping[str, Any] | None = None,
    env_kwargs: Mapping[str, Any] | None = None,
) -> Evaluation:
    """Return how ``policy`` plays ``env``: as in its run, but for the arguments that are given.

    The run's turn limit and ``env_kwargs`` hold only for the environment that it trained on. Any
    other has the ``default_turns``.
    """
    agent_kwargs, env_kwargs, record = agent_kwargs or {}, env_kwargs or {}, policy.record
    play, on_file = record.in_env(env), env == QUESTIONS_ENV
    for_env = record.file_kwargs(str(env_kwargs.get("path"))) if on_file else dict(play.env_kwargs)
    if on_file and policy.run and record.has_file(path := str(env_kwargs.get("path"))):
        for_env |= find_stored_reading(policy.run, path, for_env)
    if on_file and {"template", "instruction"} & {*agent_kwargs, *env_kwargs}:
        # A bare prompt is a template and an instruction together.
        on_file = False
        for_env.pop("instruction", None)
    decoding = {} if policy.is_method else record.agent_kwargs(on_file=on_file, evaluation=True)
    if policy.is_runs_agent:
        decoding, agent_kwargs = _plan_runs_agent(policy, decoding, agent_kwargs)
    else:
        decoding = select_decoding(policy.agent, decoding)
    values: dict[str, Any] = {
        "env": env,
        "env_kwargs": {**for_env, **env_kwargs},
        "turns": play.max_turns or default_turns,
        "decoding": decoding,
        "agent_kwargs": agent_kwargs,
    }
    return evaluation_of_settings(policy.run, **values) if policy.run else Evaluation(**values)


def pop_limits(policy: Policy, arguments: dict[str, Any]) -> dict[str, int]:
    """Take an episode's limits out of ``arguments``, unless the agent has a parameter so named."""
    limits = {}
    for name in sorted(arguments.keys() & {"max_repeats", "max_invalid_streak"}):
        if policy.is_method or name not in list_parameters(load_object(policy.agent)):
            value = arguments.pop(name)
            if type(value) is not int or value < 1:
                raise ConfigError(f"`{name}` is a number from 1; got {value!r:.40}")
            limits[name.removeprefix("max_")] = value
    return limits


def _plan_runs_agent(
    policy: Policy, recorded: Mapping[str, Any], given: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the decoding and the arguments of a run's own agent.

    Its decoding holds for each call of its model, also where its constructor does not take it.
    """
    agent, kwargs = policy.agent, dict(policy.run.get("agent_kwargs", {}))
    if policy.is_method or agent == "zeroshot":
        return dict(recorded), {**kwargs, **given}
    if isinstance(tools := kwargs.get("tools"), str):  # its path may need another working folder
        kwargs["tools"] = find_own_code(tools, policy.name) or tools
    target = load_object(agent)
    if is_program(agent) and not recorded.get("choose"):
        recorded = select_play_settings(target, recorded)
    named = {*kwargs, *(() if agent in BUILT_IN else list_parameters(target))}
    decoding = {**recorded, **{name: given[name] for name in PLAY_SETTINGS if name in given}}
    kwargs |= {name: given[name] for name in given if name in named or name not in PLAY_SETTINGS}
    return decoding, kwargs


def select_decoding(agent: str, recorded: Mapping[str, Any]) -> dict[str, Any]:
    """Return the recorded decoding that another agent than the run's takes.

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


def compare_with_run(policy: Policy, played: Evaluation) -> list[str]:
    """Return a phrase for each value of ``played`` that the policy's run had otherwise.

    Another game is compared only by how the agent plays. Of another agent than the run's, and of
    a model without a run, only what the record states is compared.
    """
    on_file = played.env == QUESTIONS_ENV
    path = {"path": played.env_kwargs.get("path")} if on_file else {}
    replaced = policy.read_replaced(played.agent_kwargs)
    own = plan_evaluation(policy, played.env, played.turns, replaced, env_kwargs=path)
    changes: dict[str, Any] = {}
    if not policy.run:
        changes = played.model_dump(exclude={"turns", "env_kwargs", "decoding", "agent_kwargs"})
    if not policy.is_runs_agent:
        changes["decoding"] = {**played.decoding, **played.agent_kwargs, **own.decoding}
    if on_file or not policy.run or policy.record.in_env(played.env).max_turns is None:
        changes["env_kwargs"] = {**played.env_kwargs, **own.env_kwargs}
    return list_differences(played, own.model_copy(update=changes))


def _is_same_agent(agent: str, trained: str, policy: str) -> bool:
    """Return whether ``agent`` is the one that the run of ``policy`` has ``trained`` in."""
    if agent == trained:
        return True
    path, _, name = agent.rpartition(":") if not agent.endswith(".py") else (agent, "", "")
    if not path.endswith(".py"):
        return False
    trained = find_own_code(trained, policy) or trained
    if trained.endswith(".py"):
        trained_path, trained_name = trained, name
    else:
        trained_path, _, trained_name = trained.rpartition(":")
    files = {Path(file).expanduser().resolve() for file in (path, trained_path)}
    return len(files) == 1 and trained_name == (name or trained_name)
