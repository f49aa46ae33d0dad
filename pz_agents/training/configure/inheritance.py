"""A run that starts from a trained policy plays as that policy did, unless told otherwise."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import imitates
from pz_agents.config.differences import compare_settings, describe_other_play
from pz_agents.data import QUESTIONS_ENV
from pz_agents.policy_records.play import PlayRecord
from pz_agents.training.configure.origins import Origin, Source
from pz_agents.training.settings import TrainSettings

PLAY_RECORD = Origin("model", "the model's play record")

_logger = logging.getLogger(__name__)


def inherit_play(record: PlayRecord, settings: TrainSettings, chosen: Mapping[str, Any]) -> Source:
    """Return the settings that a run takes over from its starting model.

    Args:
        record: how that model plays.
        settings: of the run, before it has taken over anything.
        chosen: the user's own settings and those of the named presets. They stay.
    """
    recorded = _settings_of_record(record, settings)
    inherited = {name: value for name, value in recorded.items() if name not in chosen}
    if recorded:
        arguments, fixed = recorded.get("env_kwargs", {}), chosen.get("env_kwargs", {})
        inherited["env_kwargs"] = {key: arguments[key] for key in arguments if key not in fixed}
    return Source(PLAY_RECORD, inherited)


def warn_of_other_play(
    record: PlayRecord, settings: TrainSettings, chosen: Mapping[str, Any]
) -> None:
    """Warn once if ``chosen`` settings differ from how the starting model was trained to play."""
    recorded, given = _flatten(_settings_of_record(record, settings)), _flatten(chosen)
    names = [name for name in recorded if name in given and recorded[name] is not None]
    if differences := compare_settings(given, recorded, names):
        _logger.warning("%s", describe_other_play(settings.model, differences))


def _settings_of_record(record: PlayRecord, settings: TrainSettings) -> dict[str, Any]:
    """Return the settings of a run that ``record`` decides."""
    on_file = bool(settings.datasets) or settings.env == QUESTIONS_ENV
    recites = bool(settings.datasets) and imitates(settings.algorithm)  # always bare
    values = record.agent_kwargs(on_file=on_file and not recites)
    values.pop("stop_scores", None)  # a new run looks for more
    play = record.in_env(settings.env)
    env_kwargs = dict(play.env_kwargs)
    if on_file and not recites and record.instruction is not None:
        env_kwargs["instruction"] = record.instruction
    known = {"max_turns": play.max_turns, "env_kwargs": env_kwargs}
    return values | {name: value for name, value in known.items() if value}


def _flatten(values: Mapping[str, Any]) -> dict[str, Any]:
    arguments = values.get("env_kwargs") or {}
    flat = {name: value for name, value in values.items() if name != "env_kwargs"}
    return flat | {f"env_kwargs.{name}": value for name, value in arguments.items()}
