"""Notices a run whose defaults cannot work, and writes its command with `recommended`."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from pz_agents.algorithms import imitates
from pz_agents.methods import method_name
from pz_agents.models._specs import PRETRAINED
from pz_agents.training.configure.advised_command import advise_command
from pz_agents.training.configure.origins import DEFAULT, flatten_settings, replace_value
from pz_agents.training.configure.presets import RECOMMENDED, names_computed
from pz_agents.training.configure.remarks import TRIAL_STEPS, describe_low_rate, describe_toy
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs.catalog import find, find_family
from pz_envs.errors import ConfigError

_CONFLICTING = (
    *("start_from", "exploring", "frontier", "tasks"),
    *("overlap", "off_policy", "search_prior", "root.mode"),
)
"""Settings of a tree search that may not go with the root or the sizes of `recommended`."""


def suggest_command(settings: RunSettings, flags: Sequence[str] = ()) -> str:
    """Return a line with a command that works if this run's defaults hardly can; else nothing.

    The command keeps all that the user has set, and ends with ``flags``.
    """
    if not _has_poor_defaults(settings):
        return ""
    values = settings.resolved()
    presets = [RECOMMENDED]
    if settings.origin_of("preset").kind == "user":
        presets += dict.fromkeys(o.name for o in settings.origins.values() if o.kind == "preset")
    given = {"algorithm": settings.algorithm, "preset": ",".join(presets)}
    for path, value in flatten_settings(values):
        if settings.origin_of(*path).kind == "user" and path[0] not in ("algorithm", "preset"):
            given = replace_value(given, path, value)
    command = shlex.join(advise_command(given, flags))
    return f"the defaults are not fitted to this game and model. Better: {command}"


def _has_poor_defaults(settings: RunSettings) -> bool:
    is_stored = any(origin.is_stored for origin in settings.origins.values())
    if is_stored or names_computed(settings.preset) or settings.steps <= TRIAL_STEPS:
        return False
    if not isinstance(settings, TrainSettings):
        if any(settings.origin_of(*name.split(".")).kind == "user" for name in _CONFLICTING):
            return False
        is_mcts = method_name(settings.resolved()) in ("unizero", "priorzero", "priorzero-ppo")
        has_size = "user" in (settings.origin_of(name).kind for name in ("preset", "network"))
        return is_mcts and (not has_size or bool(describe_toy(settings)))
    if describe_toy(settings):
        return not settings.datasets  # no bundled model is better at a user's questions
    return bool(describe_low_rate(settings)) or _writes_unaided(settings)


def _writes_unaided(settings: TrainSettings) -> bool:
    """Return whether a bundled model has to spell out commands that it could choose."""
    if settings.model not in PRETRAINED or settings.datasets or imitates(settings.algorithm):
        return False
    try:
        lists_commands = find_family(find(settings.env).family).lists_commands
    except ConfigError:  # the run's own check names the nearest id
        return False
    return lists_commands and settings.origin_of("choose") == DEFAULT
