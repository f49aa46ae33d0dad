"""Judges how far the sampler's log-probs were from the learner's, and names the likely cause."""

import logging

import torch

from pz_agents.algorithms import ALGORITHMS
from pz_agents.errors import EngineFailureError, ModelError
from pz_agents.models._cpu import SWITCH
from pz_agents.training.settings import TrainSettings

ENGINE_GAP = {None: 1e-3, torch.bfloat16: 1.0}
"""Log-probs of a sampler with the learner's weights should agree to this, in nats. Rounding to
bfloat16 alone parts those of smollm2 by up to 0.5."""

ROUNDING_KL = 0.01
"""Nats a token, on average, that an engine's rounding to 16 bits explains; about 0.001 is usual."""

MOST_EXACT_KL, MOST_MISMATCH_KL = 1e-4, 0.05
"""Nats a token between sampler and learner that stop a run, in float32 and in 16 bits. With the
same weights they are about 1e-10 and 0.001 apart."""

MOST_EXPECTED_KL = 1.0
"""The same where a gap is expected. Beyond it the sampler has another model."""

_SPARE_TOKENS = 40
"""The limit is that of so many more tokens, since one outlier decides the mean of a few."""

_logger = logging.getLogger(__name__)


def check_sampler(
    settings: TrainSettings, gap: float, tokens: float, *, is_exact: bool, is_expected: bool
) -> None:
    """Stop a run whose sampler should have had the learner's weights, and sampled from others.

    A user's algorithm is not judged: it may train on rows after other prompts on purpose.

    Args:
        settings: of the run.
        gap: the mean distance of the two, in nats a token.
        tokens: how many the mean is over.
        is_exact: both compute in float32.
        is_expected: there is a known cause of a small gap, such as one that `correction` is for.

    Raises:
        EngineFailureError: rounding cannot explain the gap, and an engine sampled.
        ModelError: likewise, and pz's own sampler did.
    """
    limit = MOST_EXACT_KL if is_exact else MOST_MISMATCH_KL
    # A low temperature enlarges the rounding of logits, and the KL grows with its square.
    limit *= (1 + _SPARE_TOKENS / max(tokens, 1)) / min(settings.temperature, 1) ** 2
    limit = max(limit, MOST_EXPECTED_KL * is_expected)
    if not (gap > limit and settings.algorithm in ALGORITHMS):
        return
    distance = (
        f"log-probs are {gap:.2g} nats a token from the learner's, and at most {limit:.2g} are "
        "allowed"
    )
    otherwise = "" if is_expected else ". If a gap is meant, set `correction`"
    if settings.engines:
        raise EngineFailureError(
            f"an engine was sent the learner's weights but does not sample with them: its "
            f"{distance}. vLLM may have skipped some weights, or lost them in its sleep; see the "
            f"run's logs/engine-0.log. Set `colocate_all=false`, or `engines=0`{otherwise}"
        )
    raise ModelError(
        f"the sampler should have the learner's weights but does not sample with them: its "
        f"{distance}. Set the environment variable {SWITCH}=transformers for the plain kernels, "
        f"or `precision=float32`{otherwise}"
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
