"""Log-probs of candidates by plain passes over whole texts, to check the faster ways against."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch

from pz_agents.models.network.architecture import last_logits
from pz_agents.types import Ids, LogProbs


@torch.no_grad()
def score_whole(network: Any, prefix: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
    """Return the float32 log-probs [N_k] of each candidate's tokens after ``prefix``."""
    scores = []
    for ids in candidates:
        text = torch.from_numpy(np.concatenate([prefix, ids])).to(network.device, torch.int64)
        read = text[None, : len(prefix) + max(len(ids) - 1, 0)]
        logits = last_logits(network, read, max(len(ids), 1), use_cache=False)[0][0]
        picked = logits.log_softmax(-1).gather(-1, text[len(prefix) :, None])
        scores.append(picked[:, 0].cpu().numpy())
    return scores
