"""Builds a run's untrained policy again, so that the verdict can play it after the training.

That needs a start which follows from the settings alone: a seed, and models that come with pz.
A user's model, run or code may change before the run ends, so it plays before the first step.
"""

import contextlib
import logging
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pz_agents._user_code import is_pz_module
from pz_agents.models._specs import PRETRAINED
from pz_agents.training.inputs import hash_texts, list_file_texts, list_models
from pz_agents.training.trainer import Trainer

SMALL_BUNDLED = frozenset({"tiny", "mini-prior", *PRETRAINED})
"""Models whose weights never change, and of which a second copy costs little memory."""

_SLOW_OR_FOREIGN = ("start_from", "engines", "workers", "sharded")
_TASK_SETTINGS = ("env", "datasets")


def can_rebuild(settings: Any, kind: type[Trainer]) -> bool:
    """Return whether a new trainer of this ``kind`` is cheap, and plays as the run's start did."""
    if any(getattr(settings, name, None) for name in _SLOW_OR_FOREIGN):
        return False
    if not is_pz_module(kind.__module__) or getattr(settings, "agent", "zeroshot") != "zeroshot":
        return False
    texts = [pair for pair in list_file_texts(settings) if not pair[0].startswith(_TASK_SETTINGS)]
    return SMALL_BUNDLED.issuperset(list_models(settings)) and not hash_texts(texts)


@contextlib.contextmanager
def rebuild(settings: Any, kind: type[Trainer]) -> Iterator[Trainer]:
    """Yield an untrained trainer, whose folder is a temporary one."""
    with tempfile.TemporaryDirectory(prefix="pz-start-") as folder:
        disabled = logging.root.manager.disable
        logging.disable(max(disabled, logging.WARNING))  # the run has given these warnings
        try:
            trainer = kind(settings, Path(folder), None)
        finally:
            logging.disable(disabled)
        with contextlib.closing(trainer):
            yield trainer
