"""The tokens that may come next when a reply must be one of several token sequences.

The sequences form a trie. At each position the policy is renormalised over the children of the
current node, so a reply's log-prob is the sum of these restricted log-probs.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from pz_agents.types import Ids

Choices = tuple[tuple[int, ...], ...]
"""The replies that may be sampled, as token ids; each ends with the end-of-turn token."""


def allowed_next(choices: Choices, tokens: Sequence[int]) -> Ids:
    """Return the sorted ids that may follow ``tokens``; none once a choice is complete."""
    start, count = tuple(tokens), len(tokens)
    following = {ids[count] for ids in choices if len(ids) > count and ids[:count] == start}
    return np.array(sorted(following), np.int32)


def allowed_along(choices: Choices, reply: Ids) -> tuple[Ids, ...]:
    """Return the allowed ids at each position of ``reply``; empty where there are no choices."""
    tokens = reply.tolist() if choices else []
    return tuple(allowed_next(choices, tokens[:count]) for count in range(len(tokens)))
