"""Lets a TRL script of release 0.5.0 or earlier resume with the loss that it began with.

There ``epsilon`` set only the lower bound, CISPO's cap was 1 + ``epsilon_high``, the KL term had no
importance weight, and ``options`` replaced all loss arguments.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_json
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import PzError

_logger = logging.getLogger(__name__)


def translate_as_before(
    settings: TrainSettings, args: Any, given: Mapping[str, Any]
) -> TrainSettings:
    """Return ``settings`` with the options that those releases made of ``args`` and ``given``."""
    options = {k: v for k, v in settings.options.items() if k not in ("clip_high", "kl_correction")}
    if args.epsilon_high is not None:
        options["clip_high"] = args.epsilon_high
    return settings.model_copy(update={"options": given.get("options", options)})


def keep_stored_loss(
    settings: TrainSettings, earlier: TrainSettings, folder: Path, resume: str
) -> TrainSettings:
    """Return ``earlier`` if the run to resume has its options and not those of ``settings``."""
    for candidate in checkpoint.candidates(folder, resume):
        with contextlib.suppress(PzError, OSError):  # resuming reports a damaged checkpoint
            now, before = settings.resolved()["options"], earlier.resolved()["options"]
            stored = before | read_json(checkpoint.settings_path(candidate)).get("options", {})
            changed = {name: value for name, value in before.items() if now[name] != value}
            if not changed or any(stored[name] != value for name, value in changed.items()):
                break
            _logger.warning(
                "the run goes on with the options that it began with, %s; a new run would read "
                "GRPOConfig as TRL does",
                changed,
            )
            return earlier
    return settings
