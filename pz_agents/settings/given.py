"""Reads what a user gives: a file of settings, and classes or functions in place of names."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.algorithms import Algorithm, name_algorithm
from pz_agents.config.files import read_settings_file
from pz_agents.policy_records.runs import upgrade_config
from pz_agents.sdk.object_names import name_of
from pz_agents.settings.presets import NONE
from pz_agents.settings.trinity import explain_trinity_file
from pz_agents.training.settings import IN_EVERY_STORED_RUN
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.errors import ConfigError

_CODE = ("env", "agent", "reward_function", "eval_metrics")


def read_config(path: Path) -> dict[str, Any]:
    """Return the settings in a TOML, YAML or JSON file, by its suffix.

    Raises:
        ConfigError: there is no such file, or it is no table of settings. For a file of Trinity's
            the message has the nearest command, and what that leaves out.
    """
    values = read_settings_file(path)
    check_format(values.get(FORMAT_KEY), path)
    if values.keys() >= IN_EVERY_STORED_RUN and path.suffix == ".json":
        return {**upgrade_config(values, path.parent), "preset": NONE}
    values.pop(FORMAT_KEY, None)
    if isinstance(values.get("buffer"), dict):
        raise ConfigError(f"{path} is a file of Trinity's. {explain_trinity_file(values)}")
    return values


def name_objects(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with names in place of code, so that every process can load it."""

    def name(value: Any) -> Any:
        if isinstance(value, Mapping) and "env" in value:  # one of `envs`
            return {**value, "env": name(value["env"])}
        return name_of(value) if callable(value) else value

    if isinstance(functions := values.get("reward_function"), list | tuple):
        if len(functions) > 1:
            raise ConfigError(
                f"`reward_function` is one function; got {len(functions)}. Add them up in one: "
                "def reward(**given): return [sum(row) for row in zip(f(**given), g(**given))]"
            )
        values = {**values, "reward_function": functions[0] if functions else ""}
    named = {key: name(value) if key in _CODE else value for key, value in values.items()}
    if isinstance(named.get("envs"), list | tuple):
        named["envs"] = [name(share) for share in named["envs"]]
    if isinstance(kwargs := named.get("agent_kwargs"), Mapping) and "tools" in kwargs:
        tools = kwargs["tools"]
        listed = list(map(name, tools)) if isinstance(tools, list | tuple) else name(tools)
        named["agent_kwargs"] = {**kwargs, "tools": listed}
    if isinstance(named.get("algorithm"), Algorithm):
        named["algorithm"] = name_algorithm(named["algorithm"])
    return named
