"""Scoring of many prefixes in one call, for any language model."""

from collections.abc import Sequence

from pz_agents.models.protocol import LanguageModel
from pz_agents.types import Ids, LogProbs

LOGITS = 2**26
"""Most logits that a pass holds at a time."""

FUSED_CHUNKS = 4
"""So many times ``LOGITS`` take about the same memory in the learner's fused kernel."""

PASS_TOKENS = 8192
"""Most new tokens that the sampler reads in one pass on a GPU."""

MOST_ROWS = 512
"""Most replies that the sampler's torch runner samples together."""

PADDED_TOKENS = 32_768
"""Most tokens of prompts, replies and padding in a batch of a network that cannot be paged."""

PREFIX_BYTES = 2**31
"""The size of the sampler's KV cache on a CPU."""

ScoreRequest = tuple[Ids, Sequence[Ids]]
"""The arguments of one ``LanguageModel.score``: a prefix and its candidates."""


def score_batch(model: LanguageModel, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
    """Return ``model.score(prefix, candidates)`` for each request, in order.

    A model with a method ``score_batch`` gets all requests in one call. Any other model is asked
    once for each.
    """
    if requests and hasattr(model, "score_batch"):
        return list(model.score_batch(requests))
    return [model.score(prefix, candidates) for prefix, candidates in requests]
