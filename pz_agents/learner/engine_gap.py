"""Judges how far the sampler's log-probs were from the learner's, and names the likely cause."""

import logging

import torch

from pz_agents.algorithms import ALGORITHMS
from pz_agents.errors import EngineFailureError
from pz_agents.training.settings import TrainSettings

ENGINE_GAP = {None: 1e-3, torch.bfloat16: 1.0}
"""Log-probs of a sampler with the learner's weights should agree to this, in nats. Rounding to
bfloat16 alone parts those of smollm2 by up to 0.5."""

ROUNDING_KL = 0.01
"""Nats a token, on average, that an engine's rounding to 16 bits explains; about 0.001 is usual."""

MOST_MISMATCH_KL = 1.0
"""Nats a token. Beyond it an engine samples from another model; rounding gives about 0.001."""

_logger = logging.getLogger(__name__)


def check_engines(settings: TrainSettings, mismatch_kl: float, is_first: bool) -> None:
    """Stop a run whose engines should have had the learner's weights, and sampled from others.

    A user's algorithm is not judged: it may train on rows after other prompts on purpose.

    Raises:
        EngineFailureError: they did.
    """
    is_on_policy = is_first or not settings.max_staleness
    judged = settings.engines and is_on_policy and settings.algorithm in ALGORITHMS
    if judged and mismatch_kl > MOST_MISMATCH_KL:
        raise EngineFailureError(
            f"an engine was sent the learner's weights but does not sample with them: its "
            f"log-probs are {mismatch_kl:.2g} nats a token away. vLLM may have "
            "skipped some weights, or lost them in its sleep; see the run's logs/engine-0.log. "
            "Set `colocate_all=false`, or `engines=0`"
        )


def is_engine_rounding(
    settings: TrainSettings, mismatch_kl: float, autocast: torch.dtype | None
) -> bool:
    """Return whether 16-bit engines agree with the learner on average.

    Single tokens are then still far apart in healthy runs.
    """
    return settings.engines > 0 and autocast is not None and mismatch_kl < ROUNDING_KL


def warn_of_gap(settings: TrainSettings, gap: float, autocast: torch.dtype | None) -> None:
    """Warn that a log-prob differed by ``gap`` nats, with the cause that the settings suggest."""
    if settings.max_staleness:
        cause = "Older weights sampled (`max_staleness`): set `correction`"
    elif settings.engines:
        cause = "An engine sampled, which rounds in its own way: set `correction`"
    elif autocast is not None:
        cause = "The likely cause is rounding to bfloat16: set `precision=float32`, or `correction`"
    else:
        cause = (
            "Both had the same weights, so the algorithm changed the prompts or the model's "
            "answers depend on its cache: set `correction`, or train another model"
        )
    _logger.warning(
        "the learner's log-probs differ from the sampler's by up to %.2g nats. %s", gap, cause
    )
