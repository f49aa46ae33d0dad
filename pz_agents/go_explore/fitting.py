"""Measures in which turns the network does not yet play the episodes that it imitates.

One wrong command can lose all later rewards, so the worst turn matters, and not the mean loss.
"""

import itertools
from collections import defaultdict
from collections.abc import Sequence

import numpy as np
import torch

from pz_agents.search.tree import Floats
from pz_agents.worldmodel.learner import policy_loss
from pz_agents.worldmodel.network import WorldModel, expectation
from pz_agents.worldmodel.replay import Replay, Segment

_POLICY_TOLERANCE = 0.2
"""The probability that other commands may have. With more, a prior or the search may play one."""
_VALUE_TOLERANCE = 0.4
"""Of the value's error, relative to `search.value_floor` + |target|."""


class ImitationErrors:
    """The errors of ``model`` in each turn of ``segments``, with the context that play has."""

    def __init__(
        self, model: WorldModel, replay: Replay, segments: Sequence[Segment], value_floor: float
    ) -> None:
        self._model, self._value_floor = model, value_floor
        self._batch = replay.whole_episodes(segments).to(model.device)
        self._learnable = _find_learnable(segments, model.settings.window)

    @torch.no_grad()
    def measure(self) -> list[Floats]:
        """Return [L] for each episode, in tolerances: a turn is learned if it has less than 1."""
        model, batch = self._model.eval(), self._batch
        seen = model.encode_observations_at(batch.observations, batch.observation_at)
        tokens = model.encode_actions(batch.actions)
        known, _ = model(seen, tokens[batch.action_at])
        cross_entropy, _, _ = policy_loss(model, known, tokens, batch)
        errors = -torch.expm1(-cross_entropy) / _POLICY_TOLERANCE
        if len(batch.values):
            missed = (expectation(model.value_head(known)) - batch.values).abs()
            relative = (missed / (self._value_floor + batch.values.abs())).clamp(max=1)
            errors = torch.maximum(errors, relative / _VALUE_TOLERANCE)
        rows = zip(errors.nan_to_num().cpu().double().numpy(), self._learnable, strict=True)
        return [row[: len(learnable)] * learnable for row, learnable in rows]


def _find_learnable(segments: Sequence[Segment], window: int) -> list[Floats]:
    """Return 1 for each turn, or 0 where the same last ``window`` tokens have another target."""
    targets: dict[tuple[int, ...], set[int]] = defaultdict(set)
    episodes = []
    for segment in segments:
        tokens = tuple(itertools.chain(*zip(segment.observations, segment.actions, strict=False)))
        contexts = [tokens[max(end - window, 0) : end] for end in range(1, len(tokens), 2)]
        for context, shares in zip(contexts, segment.policy_target, strict=True):
            targets[context].add(int(shares.argmax()))
        episodes.append(contexts)
    return [np.array([float(len(targets[x]) == 1) for x in contexts]) for contexts in episodes]
