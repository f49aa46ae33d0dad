"""Lets runs of 0.3.0 resume whose script or command now gives other settings.

That release took nothing from a starting model's play record in Python, and of several ``--env``
it took the last.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.policy_records.play import read_play_record
from pz_agents.training._run_files import read_json
from pz_agents.training.configure.inheritance import settings_of_record

_logger = logging.getLogger(__name__)


def keep_stored_play(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` without what they inherit from a record that the run did not take."""
    if settings.own_algorithm:
        return settings
    recorded = settings_of_record(read_play_record(settings.model), settings)
    inherited = {name for name in recorded if getattr(settings, name) == recorded[name]}
    kept = {name: saved[name] for name in inherited & saved.keys() if saved[name] != recorded[name]}
    if arguments := recorded.get("env_kwargs", {}).items():
        own = dict(settings.env_kwargs)
        stored = saved.get("env_kwargs", {})
        if own != stored and own == {**stored, **dict(arguments)}:
            kept["env_kwargs"] = stored
    if kept:
        _logger.warning(
            "the run goes on with the %s that it began with; a new run would play as %s does",
            ", ".join(f"`{name}`" for name in sorted(kept)),
            settings.model,
        )
    return settings.model_copy(update=kept)


def keep_last_env(options: Mapping[str, Any], out: Path | None) -> Mapping[str, Any]:
    """Return the options of ``train`` with only the last ``--env``, if the run in ``out`` had."""
    envs = options.get("env") or []
    if isinstance(envs, str) or len(set(envs)) < 2 or options.get("resume") == "never":
        return options
    if out is None or not (out / "config.json").is_file():
        return options
    saved = read_json(out / "config.json")
    mixed = {share.get("env") for share in saved.get("envs") or ()}
    if saved.get("env") != envs[-1] or mixed & (set(envs) - {envs[-1]}):
        return options
    _logger.warning("the run goes on in %s alone, as it began; a new run would mix them", envs[-1])
    return {**options, "env": [envs[-1]]}
