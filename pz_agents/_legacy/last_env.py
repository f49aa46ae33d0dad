"""Of several ``--env``, release 0.3.0 took the last. Its runs go on with that one."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.training._run_files import read_json

_logger = logging.getLogger(__name__)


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
