"""From a name to an agent: built in, installed, in a module, or in a file anywhere on the disk.

A target may be a class, an agent object, a factory, or a plain function ``(observation, info) ->
reply``. Every failure is an ``AgentError`` that says what is there instead.

The agents that need no language model are here too: a random player and the environment's own
expert. Their place in a table is the floor and the ceiling that other agents are read against.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
import os
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, cast

from pz_agents._interleave import await_in_owner
from pz_agents._user_code import describe_error, is_pz_module, is_pz_object
from pz_agents.config.keys import check_keys, keys_of_command
from pz_agents.errors import AgentError, WrongAgentError
from pz_agents.protocols import Agent, AgentFunction
from pz_agents.sdk._external import PREFIX as PREFIX
from pz_agents.sdk._external import PROGRAM, command_prefix
from pz_agents.sdk.arguments import PLAY_SETTINGS, convert_arguments, list_parameters
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.folder_files import check_files
from pz_agents.sdk.learning import list_missing_methods
from pz_agents.types import Action, Turn
from pz_envs import catalog
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError, PzError, did_you_mean
from pz_envs.seeding import generator
from pz_envs.textenv import known_commands

if TYPE_CHECKING:
    from pz_agents.models.protocol import LanguageModel


BUILT_IN: Mapping[str, str] = {
    "random": "pz_agents.sdk.loading:RandomAgent",
    "expert": "pz_agents.sdk.loading:ExpertAgent",
    "zeroshot": "pz_agents.prompting.agents:ZeroShot",
    "best-of-n": "pz_agents.prompting.agents:BestOfN",
    "mcts": "pz_agents.search.agent:MctsAgent",
    "explore": "pz_agents.baselines.explore:ExploreAgent",
    "few-shot": "pz_agents.prompting.agents:FewShot",
    "own-examples": "pz_agents.experience.own_examples:OwnExamples",
    "react": "pz_agents.prompting.agents:ReAct",
    "templated": "pz_agents.prompting.templated:TemplatedAgent",
    "reflexion": "pz_agents.prompting.reflexion:Reflexion",
    "self-consistency": "pz_agents.prompting.agents:SelfConsistency",
    "tools": "pz_agents.sdk.tool_agent:ToolAgent",
    "unizero": "pz_agents.unizero.agent:load_unizero",
    "priorzero": "pz_agents.priorzero.agent:load_priorzero",
    "planner": "pz_agents.planner.agent:PlannerAgent",
    "webshop-rule": "pz_envs.webshop.expert:rule_agent",
    "first": "pz_agents.baselines.first_entry:FirstEntryAgent",
    "hand-rule": "pz_agents.baselines.hand_rule:HandRuleAgent",
    "blind-search": "pz_agents.baselines.blind_search:BlindSearchAgent",
}
"""Agents that come with the package."""


_TRAINED = "pz_agents.evaluation.trained"
"""The module that loads trained runs. It builds on this one."""

_LEARNER = "pz_agents.sdk.frozen:Learner"
"""What freezes an agent that learns. It builds on this module too."""

_FUNCTION_ATTRIBUTES = (
    "needs_admissible_commands",
    "reset_options",
    "one_episode_at_a_time",
    "concurrent_calls",
)

_VERBS = ("look", "inventory", "wait", "north", "south", "east", "west", "up", "down")


ENTRY_POINT_GROUP = "pz_agents.agents"

_logger = logging.getLogger(__name__)


def agent_names() -> tuple[str, ...]:
    """Return the names that ``load_agent`` knows: built-in ones, then installed ones."""
    return (*BUILT_IN, *sorted(set(_installed()) - set(BUILT_IN)))


def installed_agent(name: str) -> EntryPoint | None:
    """Return the entry point that ``load_agent(name)`` would follow, None for any other name."""
    # Looking them up reads every installed distribution; a place in a file is none of them.
    return None if name in BUILT_IN or ":" in name else _installed().get(name)


def is_run(spec: str) -> bool:
    """Return whether ``spec`` is the folder of a training run, of its policy or of a checkpoint.

    The name of an agent or an algorithm wins over a folder of that name.
    """
    return os.path.isdir(os.path.expanduser(spec)) and _load(f"{_TRAINED}:names_run")(spec) is True


def load_agent(
    spec: str | os.PathLike[str],
    *,
    model: LanguageModel | None = None,
    kwargs: Mapping[str, Any] | None = None,
) -> Agent:
    """Return the agent that ``spec`` names.

    Unless it is of your own class, it is also a function: ``env.step(agent(observation, info))``.

    Args:
        spec: a name of ``agent_names()``, ``"package.module:Name"``, ``"path/file.py:Name"``, or
            a command line after ``"program:"`` (``sdk/program.py``) or ``"external:"``
            (``sdk/external.py``). A function with a parameter ``base_url`` is a program too.
            The folder of a training run gives the agent that the run has trained.
            A class or factory is called; a function whose two required parameters are the
            observation and the info dictionary is an agent by itself. ``:Name`` may be left out
            where the file has one agent.
        model: given to a class or factory that takes a parameter ``model``. If RL has trained it
            together with this agent's memory, the agent plays with that memory, frozen.
        kwargs: further arguments of the class or factory.

    Raises:
        AgentError: no such name, file or attribute; it fails when called; it has no usable
            ``act``; it needs a model and there is none.
    """
    with keys_of_command(kwargs):
        return open_agent(os.fspath(spec), model=model, kwargs=kwargs)


def open_agent(
    spec: str, *, model: LanguageModel | None = None, kwargs: Mapping[str, Any] | None = None
) -> Agent:
    """Do what ``load_agent`` does, for ``kwargs`` that may come from a stored file."""
    agent = construct_agent(spec, model=model, kwargs=kwargs)
    if not is_run(spec) and (memory := find_memory(model, agent)):
        agent = _load(_LEARNER)(spec, model, kwargs or {}).freeze(memory)
    return agent


def find_memory(model: LanguageModel | None, agent: Any) -> Path | None:
    """Return the folder of the memory that ``agent`` learned while ``model`` was trained."""
    memories = getattr(model, "memory_folder", None)
    if not isinstance(memories, Path) or not memories.is_dir():
        return None
    name = type(agent).__name__
    if (memories / name).is_dir() and not list_missing_methods(agent):
        return memories / name
    owners = ", ".join(folder.name for folder in memories.iterdir())
    warn_once(f"{memories.parent} has a memory of the agent {owners}, which {name} does not get")
    return None


def construct_agent(
    spec: str, *, model: LanguageModel | None = None, kwargs: Mapping[str, Any] | None = None
) -> Agent:
    """Return the agent of ``load_agent``, without a memory that was stored with ``model``."""
    target = load_object(spec)
    arguments = dict(kwargs or {})
    if "files" in arguments and not _takes_files(target):
        check_files(arguments.pop("files"))  # it only tells a table which files to watch
    if _is_factory(target):
        agent = _construct(spec, target, model, arguments)
    elif arguments:
        raise WrongAgentError(
            f"{spec} is no class and no factory, so it takes no {_listed(arguments)}"
        )
    else:
        agent = target
    if not hasattr(agent, "act") and callable(agent) and _is_plain(agent):
        has_model = _is_factory(target) and "model" in list_parameters(target)
        agent = _FunctionAgent(agent, model if has_model else None)
    _check_act(spec, agent)
    _ask_for_commands(agent)
    return agent  # type: ignore[no-any-return]  # _check_act saw to it


def complete_name(spec: str) -> str:
    """Return ``path/file.py`` with the name of its only agent or algorithm; else ``spec``.

    Raises:
        AgentError: the file cannot be loaded, or it has no agent or several.
    """
    if not spec.endswith(".py") or command_prefix(spec):
        return spec
    module = _load(f"{spec}:__dict__")
    defined = {
        name: value
        for name, value in module.items()
        if not name.startswith("_") and getattr(value, "__module__", None) == module["__name__"]
    }
    # A helper with two parameters is no agent beside a class with `act`, or beside one with `info`.
    functions = [name for name, f in defined.items() if inspect.isfunction(f) and _is_plain(f)]
    clear = [name for name, value in defined.items() if callable(getattr(value, "act", None))]
    clear += [name for name in functions if "info" in _required(defined[name])[1].name]
    programs = [name for name, value in defined.items() if _is_program_function(value)]
    algorithms = [name for name, v in module.items() if _is_algorithm(v) and not is_pz_object(v)]
    agents = clear or algorithms or programs or functions
    if len(agents) == 1:
        return f"{spec}:{agents[0]}"
    if agents:
        kind = "algorithms" if agents is algorithms else "agents"
        choices = " or ".join(f"{spec}:{name}" for name in agents)
        raise WrongAgentError(f"{spec} has several {kind}. Name one: {choices}")
    raise WrongAgentError(
        f"Name the agent: {spec}:NAME. The file has no class with `act` and no function "
        f"(observation, info). It has: {', '.join(defined) or 'no class or function'}"
    )


def _is_algorithm(value: Any) -> bool:
    """Return whether ``value`` is an ``Algorithm``, whose package builds on this one."""
    return isinstance(value, tuple) and hasattr(value, "credit") and hasattr(value, "loss")


def is_program(spec: str) -> bool:
    """Return whether the agent is a program, which calls its model through the proxy."""
    return bool(command_prefix(spec)) or _is_program_function(_load_named(spec))


def _is_program_function(target: Any) -> bool:
    """Return whether ``target`` is a function of a task and a required ``base_url``."""
    inner = target.func if isinstance(target, functools.partial) else target
    if not inspect.isfunction(inner):
        return False
    names = [parameter.name for parameter in _required(target)]
    # A factory of an API's agent takes its address too, but begins with no task.
    return "base_url" in names[1:] and names[0] not in ("model", "model_name", "api_key")


def needs_model(spec: str) -> bool:
    """Return whether the agent cannot be made without a language model.

    Raises:
        AgentError: ``spec`` names nothing.
    """
    target = load_object(spec)
    if not _is_factory(target):
        return False
    parameter = list_parameters(target).get("model")
    return parameter is not None and parameter.default is parameter.empty


class RandomAgent(CallableAgent):
    """Plays uniformly at random, each turn from the stream named by ``turn.seed``.

    It chooses among ``info["admissible_commands"]``; where there are none it asks the environment
    for a ``random_action`` (Countdown: a random legal expression), and where that gives none it
    takes one of a few verbs that text games know.
    """

    needs_admissible_commands: ClassVar[bool] = True
    _remembers_turns = False

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return a random action a turn."""
        return [Action(self._choose(turn)) for turn in turns]

    def _choose(self, turn: Turn) -> str:
        rng = generator(turn.seed)
        commands = known_commands(turn.info)
        if not commands:
            env = turn.episode.env
            action = None if env is None else env.random_action(rng)
            if action is not None:
                return action
            commands = _VERBS
        return str(commands[int(rng.integers(len(commands)))])


class ExpertAgent(CallableAgent):
    """Plays what the environment's expert says (a walkthrough, a solver).

    Where the expert has nothing to say in the middle of an episode, because the game left its path,
    the reply is empty: every environment counts that as invalid and leaves its engine alone,
    so that the episode ends at the limit on invalid actions, with the score it has.
    """

    reset_options: ClassVar[Mapping[str, Any]] = {"expert": True}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the expert's action a turn.

        Raises:
            AgentError: the environment has no expert.
        """
        return [self._ask(turn) for turn in turns]

    def _ask(self, turn: Turn) -> Action:
        env = turn.episode.env
        action = None if env is None else env.expert_action()
        if action is None and turn.index == 0:
            raise AgentError(
                f"{turn.episode.env_id} (seed {turn.episode.env_seed}) has no expert; "
                "choose another agent, or another environment"
            )
        return Action(action or "", notes={"off_path": action is None})


class _FunctionAgent(CallableAgent):
    """A plain function as an agent; it may have the optional attributes of an ``Agent``.

    It is told nothing of episodes, so its memory, if it has one, holds one episode at a time.
    One with ``concurrent_calls`` has none. ``model`` is what its factory was given.
    """

    one_episode_at_a_time = True
    concurrent_calls = False
    _gets_speed_hint = True

    def __init__(self, function: AgentFunction, model: LanguageModel | None = None) -> None:
        self._function = function
        if _is_async(function):
            self.concurrent_calls = True
        holders = (getattr(function, "func", None), function)  # a partial has its function's
        declared = {
            name: getattr(holder, name)
            for holder in holders
            for name in _FUNCTION_ATTRIBUTES
            if hasattr(holder, name)
        }
        vars(self).update(declared)
        if self.concurrent_calls is True:
            self.model = model
            self.one_episode_at_a_time = declared.get("one_episode_at_a_time", False)

    def act(self, turns: Sequence[Turn]) -> list[Action | str]:
        replies = (self._function(turn.observation, turn.info) for turn in turns)
        return [await_in_owner(reply) if inspect.isawaitable(reply) else reply for reply in replies]


def _is_async(function: Any) -> bool:
    return any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))


def wrap_function(function: AgentFunction) -> Agent:
    """Return a function ``(observation, info) -> reply`` as the agent that ``load_agent`` makes.

    Raises:
        AgentError: it takes other arguments.
    """
    is_plain = callable(function) and not inspect.isclass(function) and _is_plain(function)
    agent: Any = _FunctionAgent(function) if is_plain else function
    _check_act(getattr(function, "__name__", "the agent"), agent)
    _ask_for_commands(agent)
    return cast(Agent, agent)


def _ask_for_commands(agent: Any) -> None:
    """Ask for admissible commands on behalf of a user's agent that does not decline them."""
    if hasattr(agent, "needs_admissible_commands"):
        return
    code = agent._function if isinstance(agent, _FunctionAgent) else type(agent)
    if not is_pz_module(getattr(code, "__module__", None) or ""):
        with contextlib.suppress(AttributeError, TypeError):  # it has slots, and no room for it
            object.__setattr__(agent, "needs_admissible_commands", True)


def _installed() -> dict[str, EntryPoint]:
    return {entry.name: entry for entry in entry_points(group=ENTRY_POINT_GROUP)}


def load_object(spec: str) -> Any:
    """Return what the name of an agent, of a class or of a function stands for, whatever it is.

    Raises:
        AgentError: there is no such module, file or name, or it could not be imported.
    """
    if spec.startswith(PREFIX):
        from pz_agents.sdk.external import ExternalAgent

        return functools.partial(ExternalAgent, spec.removeprefix(PREFIX))
    target = spec.removeprefix(PROGRAM) if command_prefix(spec) else _load_named(spec)
    if not (command_prefix(spec) or _is_program_function(target)):
        return target
    from pz_agents.sdk.program import ProgramAgent

    return functools.partial(ProgramAgent, target)


def _load_named(spec: str) -> Any:
    if is_run(spec):
        return functools.partial(_load(f"{_TRAINED}:load_trained"), spec)
    if spec in BUILT_IN:
        spec = BUILT_IN[spec]
    elif (installed := installed_agent(spec)) is not None:
        spec = installed.value
    spec = complete_name(spec)
    place, _, name = spec.rpartition(":")
    if not (place and name):
        known = agent_names()
        hint = f" For the folder, write ./{spec}." if os.path.isdir(spec) else ""
        raise WrongAgentError(
            f"No agent `{spec}`.{hint or did_you_mean(spec, known)} Known: {', '.join(known)}; "
            "or give a run's folder, package.module:Name, path/file.py:Name, program:COMMAND or "
            "external:COMMAND"
        )
    return _load(spec)


def _load(spec: str) -> Any:
    try:
        return catalog.load_object(spec)
    except ConfigError as error:
        raise WrongAgentError(str(error)) from error
    except PzError as error:
        raise AgentError(str(error)) from error


def _required(target: Callable[..., Any]) -> list[inspect.Parameter]:
    kinds = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    parameters = list_parameters(target).values()
    return [item for item in parameters if item.default is item.empty and item.kind not in kinds]


def _is_factory(target: Any) -> bool:
    """Return whether ``target`` is called to make the agent."""
    inner = target.func if isinstance(target, functools.partial) else target
    return inspect.isclass(inner) or (inspect.isroutine(inner) and not _is_plain(target))


def _takes_files(target: Any) -> bool:
    """Return whether the class or factory of an agent has an argument ``files`` of its own."""
    parameters = list_parameters(target).values() if _is_factory(target) else ()
    return any(item.name == "files" or item.kind is item.VAR_KEYWORD for item in parameters)


def _is_plain(function: Callable[..., Any]) -> bool:
    """Return whether a function is an agent itself: two required parameters, none the model."""
    required = _required(function)
    positional = all(item.kind is not item.KEYWORD_ONLY for item in required)
    return len(required) == 2 and positional and all(item.name != "model" for item in required)


def check_argument_names(spec: str, target: Any, names: Iterable[str]) -> None:
    """Raise a ``WrongAgentError`` if an agent's class or factory lacks one of these parameters."""
    parameters = list_parameters(target)
    if any(item.kind is item.VAR_KEYWORD for item in parameters.values()):
        return
    if unknown := [name for name in names if name not in parameters]:
        takes = [name for name in parameters if name != "model"]
        raise WrongAgentError(
            f"agent {spec} takes no {_listed(unknown)}.{did_you_mean(unknown[0], takes)} "
            f"It takes: {', '.join(takes) or 'nothing'}"
        )


def _construct(
    spec: str, target: Callable[..., Any], model: LanguageModel | None, arguments: dict[str, Any]
) -> Any:
    parameters = list_parameters(target)
    if "model" in parameters:
        if model is not None:
            arguments.setdefault("model", model)
        elif parameters["model"].default is inspect.Parameter.empty and "model" not in arguments:
            raise WrongAgentError(
                f"agent {spec} needs a language model; give one, e.g. model `tiny`"
            )
    check_argument_names(spec, target, arguments)
    missing = [item.name for item in _required(target) if item.name not in arguments]
    if missing:
        kind = "class" if inspect.isclass(target) else "factory"
        raise WrongAgentError(
            f"agent {spec} is a {kind} that also needs {_listed(missing)}; give them as agent "
            "arguments (a function that is the agent itself takes (observation, info))"
        )
    arguments, problems = convert_arguments(parameters, arguments)
    check_keys(arguments)
    try:
        agent = target(**arguments)
    except AgentError:
        raise
    except Exception as error:  # foreign code: whatever it raises, there is no agent
        passed_on = [name for name in arguments if name in PLAY_SETTINGS and name not in parameters]
        if passed_on and isinstance(error, TypeError):  # as where the class sets one itself
            rest = {name: value for name, value in arguments.items() if name not in passed_on}
            agent = _construct(spec, target, model, rest)
            warn_once(f"agent {spec} does not get {_listed(passed_on)}: {error}")
            return agent
        message = f"agent {spec} could not be made: {'. '.join([*problems, describe_error(error)])}"
        raise (WrongAgentError if problems else AgentError)(message) from error
    for problem in problems:
        _logger.warning("agent %s: %s", spec, problem)
    return agent


def _check_act(spec: str, agent: Any) -> None:
    if _is_algorithm(agent):
        raise WrongAgentError(
            f"{spec} is an algorithm, not an agent. Train it: pz-agents train --algorithm "
            f"{shlex.quote(spec)} --env ID; "
            "then play with the result: --model RUN"
        )
    act = getattr(agent, "act", None)
    if not callable(act):
        raise AgentError(
            f"{spec} gave {agent!r:.200}, which is no agent: an agent has act(turns) -> actions, "
            "or is a function (observation, info) -> reply"
        )
    if _is_async(act):
        raise AgentError(
            f"{spec}: act is asynchronous. Give an async function (observation, info), or a plain "
            "act with the attribute concurrent_calls = True"
        )
    required = len(_required(act))
    accepts = list_parameters(act)
    if required > 1 or (not accepts and inspect.ismethod(act)):
        signature = ", ".join(accepts)
        raise AgentError(f"{spec}: act({signature}) must take one argument, the list of turns")


def _listed(names: Sequence[str] | Mapping[str, Any]) -> str:
    return ", ".join(f"`{name}`" for name in names)
