"""Two policies over replies that must be one of several token sequences, which form a trie.

Token by token: at each position the model is renormalised over the children of the current node.
Whole: the softmax over the sequences' summed log-probs. Either way, the log-probs of a reply's
tokens add up to that of the reply.
"""

from collections.abc import Callable, Sequence
from typing import Literal

import numpy as np
import pydantic
from numpy.typing import NDArray

from pz_agents.types import Ids, LogProbs

Choices = tuple[tuple[int, ...], ...]
"""The replies that may be sampled, as token ids; each ends with the end-of-turn token."""

Constraint = Callable[[Sequence[int]], Ids]
"""Takes the tokens of one growing reply; returns the ids that may follow, none after its end."""

CANNOT_CHOOSE = (
    "`choose=true` restricts a reply token by token, which vLLM engines cannot do. Set "
    "`choose=whole` or `choose=think`, or `engines=0`"
)


def read_choose(value: object) -> bool | Literal["whole", "think"]:
    """Return the value of the setting ``choose``; raises ValueError for an unknown one."""
    if value == "whole":
        return "whole"
    if value == "think":
        return "think"
    try:
        return pydantic.TypeAdapter(bool).validate_python(value)
    except pydantic.ValidationError:
        raise ValueError(
            "allowed are false (a free reply), true (an admissible command, token by token), "
            "whole (by the commands' summed log-probs) and think (a free thought, then a command)"
        ) from None


def allowed_next(choices: Choices, tokens: Sequence[int]) -> Ids:
    """Return the sorted ids that may follow ``tokens``; none once a choice is complete."""
    start, count = tuple(tokens), len(tokens)
    following = {ids[count] for ids in choices if len(ids) > count and ids[:count] == start}
    return np.array(sorted(following), np.int32)


def allowed_along(choices: Choices, reply: Ids) -> tuple[Ids, ...]:
    """Return the allowed ids at each position of ``reply``; empty where there are no choices."""
    tokens = reply.tolist() if choices else []
    return tuple(allowed_next(choices, tokens[:count]) for count in range(len(tokens)))


def shared_tokens(choices: Choices, reply: Ids) -> NDArray[np.int64]:
    """Return how many of its first tokens each choice [K] has in common with ``reply``."""
    tokens, counts = reply.tolist(), []
    for ids in choices:
        count = 0
        for left, right in zip(ids, tokens, strict=False):
            if left != right:
                break
            count += 1
        counts.append(count)
    return np.array(counts, np.int64)


@np.errstate(invalid="ignore")  # the agent reports NaN
def whole_policy(scores: Sequence[LogProbs], temperature: float) -> NDArray[np.float64]:
    """Return log softmax(S / temperature) [K], where S sums the log-probs of a choice's tokens."""
    sums = np.array([sum(values.tolist()) for values in scores]) / temperature
    log_probs: NDArray[np.float64] = sums - np.logaddexp.reduce(sums)
    return log_probs


@np.errstate(invalid="ignore")
def split_by_token(choices: Choices, policy: NDArray[np.float64], reply: Ids) -> LogProbs:
    """Return the log-prob [N] under ``policy`` of each token, given those before it."""
    agrees = shared_tokens(choices, reply) >= np.arange(len(reply) + 1)[:, None]
    masses = np.logaddexp.reduce(np.where(agrees, policy, -np.inf), axis=1)
    return np.asarray(np.diff(masses), np.float32)
