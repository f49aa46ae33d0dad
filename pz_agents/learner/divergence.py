"""The exact KL between the policy pi and a teacher q, from the learner's one pass over its rows.

    forward   KL(q || pi) = sum_y q(y) (log q(y) - log pi(y))
    reverse   KL(pi || q) = sum_y pi(y) (log pi(y) - log q(y))

y runs over what ``algorithms/targets.py`` has for a turn: its commands, or the tokens of each
position. Learner ranks have no teacher, so they get a vocabulary's likeliest tokens.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.utils.checkpoint import checkpoint

from pz_agents.algorithms.rows import TrainRow
from pz_agents.algorithms.targets import (
    IMPOSSIBLE,
    CommandTarget,
    ReplyTarget,
    Target,
    TaughtRow,
    TokenTarget,
    VocabularyTarget,
    add_targets,
)
from pz_agents.models._trie_scores import Head
from pz_agents.models.network.architecture import logit_rows

_PACKED_KINDS: tuple[Any, ...] = (CommandTarget, TokenTarget, ReplyTarget)
_PACKED = "teacher_targets"


class Divergences:
    """Collects the KL of a micro-batch's rows while their log-probs are computed.

    Attributes:
        values: [B, L] the KL at each token with a target, with gradient. That over a turn's
            commands stands at the reply's first token.
    """

    def __init__(self, rows: Sequence[TrainRow], mask: Tensor, temperature: float) -> None:
        self.values = torch.zeros(mask.shape, device=mask.device)
        self._rows, self._temperature = rows, temperature
        taught = {index: row for index, row in enumerate(rows) if isinstance(row, TaughtRow)}
        self._is_reverse = any(row.is_reverse for row in taught.values())
        self._targets = {
            (index, start): target for index, row in taught.items() for start, target in row.targets
        }

    def add_commands(self, policies: Tensor) -> None:
        """Take log pi [T, K] of the rows' turns that chose a whole command, in their order."""
        places = [(i, start) for i, row in enumerate(self._rows) for start, _ in row.choices]
        turns = [turn for turn, place in enumerate(places) if place in self._targets]
        teacher = np.full((len(turns), policies.shape[1]), IMPOSSIBLE, np.float32)
        for line, turn in zip(teacher, turns, strict=True):
            target = self._targets[places[turn]]
            assert isinstance(target, CommandTarget)
            line[: len(target.log_probs)] = target.log_probs
        values = self._kl(policies[turns], torch.from_numpy(teacher).to(policies.device))
        self._put(np.array(places)[turns], values)

    def add_tokens(self, module: Any, head: Head, states: Tensor, places: NDArray[Any]) -> None:
        """Take the ``states`` [N, H] before the tokens at ``places`` [N, 2], a row and a column."""
        numbers = {(row, column): n for n, (row, column) in enumerate(places.tolist())}
        for kind, kl in ((TokenTarget, self._of_tokens), (VocabularyTarget, self._of_vocabulary)):
            # A row that did not fit into memory has lost its last tokens.
            tokens = [
                (numbers[row, start + depth], target, depth)
                for (row, start), target in self._targets.items()
                if isinstance(target, kind)
                for depth in range(len(target[0]))
                if (row, start + depth) in numbers
            ]
            size = logit_rows(module)
            run = partial(checkpoint, kl, use_reentrant=False) if len(tokens) > size else kl
            for first in range(0, len(tokens), size):
                chunk = tokens[first : first + size]
                wanted = [number for number, _, _ in chunk]
                self._put(places[wanted], run(head, states[wanted], [part[1:] for part in chunk]))

    def _of_tokens(self, head: Head, states: Tensor, tokens: Sequence[tuple[Any, int]]) -> Tensor:
        width = max(target.ids.shape[1] for target, _ in tokens)
        listed = np.full((len(tokens), width), -1, np.int64)
        taught = np.full((len(tokens), width + 1), IMPOSSIBLE, np.float32)
        for line, (target, depth) in enumerate(tokens):
            columns = slice(target.ids.shape[1])
            listed[line, columns] = target.ids[depth]
            taught[line, columns], taught[line, -1] = target.log_probs[depth], target.rest[depth]
        ids, teacher = (torch.from_numpy(part).to(states.device) for part in (listed, taught))
        logits = head(states).float() / self._temperature
        is_listed = (ids >= 0) & (ids < logits.shape[1])
        ids = torch.where(is_listed, ids, ids[:, :1])
        rest = logits.scatter(1, ids, IMPOSSIBLE).logsumexp(1, keepdim=True)
        is_possible = torch.cat([is_listed, teacher[:, -1:] > IMPOSSIBLE / 2], 1)
        own = torch.cat([logits.gather(1, ids), rest], 1)
        pair = (
            torch.where(is_possible, part, IMPOSSIBLE).log_softmax(1) for part in (own, teacher)
        )
        return self._kl(*pair)

    def _of_vocabulary(
        self, head: Head, states: Tensor, tokens: Sequence[tuple[Any, int]]
    ) -> Tensor:
        teacher_states = torch.stack([target.states[depth] for target, depth in tokens])
        teacher = tokens[0][0].head(teacher_states).to(states.device)
        logits = head(states).float() / self._temperature
        # Models of one tokenizer may pad their vocabularies to different sizes.
        size = min(logits.shape[1], teacher.shape[1])
        return self._kl(logits[:, :size].log_softmax(1), teacher[:, :size].log_softmax(1))

    def _kl(self, own: Tensor, teacher: Tensor) -> Tensor:
        first, second = (own, teacher) if self._is_reverse else (teacher, own)
        return (first.exp() * (first - second)).sum(-1)

    def _put(self, places: NDArray[Any], values: Tensor) -> None:
        indices = torch.as_tensor(places.T, device=values.device)
        self.values = self.values.index_put(tuple(indices), values)


def pack_targets(rows: Sequence[TrainRow]) -> dict[str, NDArray[Any]]:
    """Return the rows' targets as named arrays, for learner ranks."""
    arrays: dict[str, NDArray[Any]] = {}
    index: list[tuple[int, int, int, int]] = []
    for number, row in enumerate(rows):
        if isinstance(row, TaughtRow):
            for start, target in row.targets:
                listed = target.shorten() if isinstance(target, VocabularyTarget) else target
                parts: Sequence[NDArray[Any]] = listed
                arrays |= {f"{_PACKED}.{len(index)}.{n}": part for n, part in enumerate(parts)}
                index.append((number, start, _PACKED_KINDS.index(type(listed)), row.is_reverse))
    return arrays | {_PACKED: np.array(index)} if index else {}


def unpack_targets(rows: Sequence[TrainRow], arrays: dict[str, NDArray[Any]]) -> list[TrainRow]:
    """Return ``rows`` with what ``pack_targets`` put into ``arrays``, and take that out of them."""
    targets: list[list[tuple[int, Target]]] = [[] for _ in rows]
    index = arrays.pop(_PACKED, np.empty((0, 4), np.int64))
    for turn, (number, start, tag) in enumerate(index[:, :3].tolist()):
        kind = _PACKED_KINDS[tag]
        parts = [arrays.pop(f"{_PACKED}.{turn}.{n}") for n in range(len(kind._fields))]
        targets[number].append((start, kind(*parts)))
    pairs, is_reverse = zip(rows, targets, strict=True), bool(index[:, 3].any())
    return [add_targets(row, tuple(own), is_reverse) for row, own in pairs]
