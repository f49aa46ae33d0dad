"""Sampling in rounds, so that a long ``max_new_tokens`` does not make batches small.

A batch must reserve memory for the longest reply that each row may have, but most replies are
short. So all requests are first sampled with a low limit. Those that reach it are sampled again
with a higher one. A sample depends on its seed alone, so it begins with the same tokens.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from pz_agents.models.protocol import Completion, GenerateRequest

FIRST_ROUND_TOKENS = 512
"""The limit on a reply in the first round."""

GROWTH = 4
"""Each round allows this many times the tokens of the one before."""


def sample_in_rounds(
    sample: Callable[[Sequence[GenerateRequest]], list[Completion]],
    requests: Sequence[GenerateRequest],
    batch_tokens: int,
) -> list[Completion]:
    """Return what ``sample(requests)`` returns; ``batch_tokens`` is the size of its batches."""
    completions: dict[int, Completion] = {}
    pending, limit = dict(enumerate(requests)), FIRST_ROUND_TOKENS
    while pending:
        width = max(len(each.prompt_ids) + each.max_new_tokens for each in pending.values())
        longest = max(request.max_new_tokens for request in pending.values())
        if len(pending) * width <= batch_tokens or longest <= 2 * limit:
            limit = longest  # another round would cost more than it saves
        limited = [
            replace(request, max_new_tokens=min(request.max_new_tokens, limit))
            for request in pending.values()
        ]
        completions.update(zip(pending, sample(limited), strict=True))
        pending = {
            index: request
            for index, request in pending.items()
            if completions[index].finish == "length" and request.max_new_tokens > limit
        }
        limit *= GROWTH
    return [completions[index] for index in range(len(requests))]
