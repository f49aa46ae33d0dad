r"""The learner's log-probs of replies that were chosen whole (``choose=whole``).

With S(c) the summed log-prob of the tokens of command c, the policy is

    pi(c) = softmax_c(S(c) / temperature)

Losses are written for tokens, so log pi(c) is split by the chain rule. A token's log-prob is the
log of the share of pi that the commands beginning with it have, among the commands that begin with
the tokens before it. These add up to log pi(c), and the gradient reaches every command.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from pz_agents.algorithms.losses import keep
from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.divergence import Divergences
from pz_agents.learner.logits import pick_in_chunks
from pz_agents.models._choices import Choices, shared_tokens
from pz_agents.models._trie_scores import Arithmetic, score_tries
from pz_agents.models.network.reply_trees import Integers, TreeRow, reply_tree

_EXCLUDED = -1e9
"""The score of a command that is not there; -inf would make gradients NaN."""


class _Turns(NamedTuple):
    """The T turns of some rows that chose among at most K commands.

    commands: [E] for every token of all commands, its command's index in [T, K].
    shared: [T, K] how many tokens each command shares with the chosen one; -1 for padding.
    chosen: [C, 4] row, column, turn and index in its reply of each token that was chosen.
    """

    commands: Integers
    shared: Integers
    chosen: Integers


def tree_row(row: TrainRow) -> TreeRow:
    """Return ``row`` with the trie of the commands at each of its turns that chose one."""
    return TreeRow(row.ids, [(start, reply_tree(choices)) for start, choices in row.choices])


def count_nodes(turns: Sequence[tuple[int, Choices]]) -> int:
    """Return how many tokens the commands of some of ``TrainRow.choices`` add to a pass."""
    return sum(len(reply_tree(choices).ids) for _, choices in turns)


def whole_log_probs(
    module: Any,
    rows: Sequence[TrainRow],
    mask: Tensor,
    temperature: float,
    arithmetic: Arithmetic,
    *,
    entropy_gradient: bool = False,
    divergences: Divergences | None = None,
) -> tuple[Tensor, Tensor]:
    """Return log-probs [B, L] of the sampled tokens (0 off the mask) and their entropies [N].

    The tokens of a command share the entropy of its turn's policy. Turns without commands were
    sampled freely.

    Args:
        module: a causal language model.
        rows: B rows, of which at least one has ``choices``.
        mask: [B, L] their masks side by side, on the module's device.
        temperature: of sampling.
        arithmetic: of the pass.
        entropy_gradient: the entropies keep their graph.
        divergences: takes the KL to a teacher from this pass.
    """
    turns = _list_turns(rows)
    is_free = np.zeros(tuple(mask.shape), np.bool_)
    for index, row in enumerate(rows):
        is_free[index, : len(row.mask)] = row.mask
    is_free[turns.chosen[:, 0], turns.chosen[:, 1]] = False
    free = np.argwhere(is_free)
    on_device = partial(torch.as_tensor, device=mask.device)

    predicting = [(row, column - 1) for row, column in free.tolist()]
    tokens, states, head = score_tries(module, [*map(tree_row, rows)], arithmetic, predicting)
    log_probs, entropies, policies = _choice_log_probs(tokens, turns, temperature)
    if divergences is not None:
        divergences.add_commands(policies)
        divergences.add_tokens(module, head, states, free)
    if len(free):
        ids = on_device([rows[row].ids[column] for row, column in free.tolist()])
        masks = [rows[row].token_masks.get(column) for row, column in free.tolist()]
        picked = pick_in_chunks(
            module,
            head,
            states,
            ids,
            temperature,
            entropy_gradient,
            masks=masks,
            arithmetic=arithmetic,
        )
        log_probs, entropies = torch.cat([log_probs, picked[0]]), torch.cat([entropies, picked[1]])

    places = tuple(on_device(np.concatenate([turns.chosen[:, :2], free]).T))
    zeros = torch.zeros(mask.shape, device=mask.device)
    entropies = zeros.index_put(places, entropies)[mask]
    log_probs = keep(zeros.index_put(places, log_probs), mask)
    return log_probs, entropies if entropy_gradient else entropies.detach()


def _list_turns(rows: Sequence[TrainRow]) -> _Turns:
    most = max(len(choices) for row in rows for _, choices in row.choices)
    commands, chosen = [], []
    shared: list[Integers] = []
    for index, row in enumerate(rows):
        for start, choices in row.choices:
            turn = len(shared)
            commands.append(turn * most + reply_tree(choices).owners)
            lengths = shared_tokens(choices, row.ids[start : start + max(map(len, choices))])
            shared.append(np.pad(lengths, (0, most - len(choices)), constant_values=-1))
            chosen += [(index, start + depth, turn, depth) for depth in range(lengths.max())]
    return _Turns(np.concatenate(commands), np.array(shared), np.array(chosen))


def _choice_log_probs(
    tokens: Tensor, layout: _Turns, temperature: float
) -> tuple[Tensor, Tensor, Tensor]:
    """Return the chosen tokens' log-probs [C] and entropies [C], and log pi [T, K].

    ``tokens`` [E] are the log-probs of all commands' tokens.
    """
    commands, shared, turns, depths = (
        torch.as_tensor(values).to(tokens.device)
        for values in (layout.commands, layout.shared, *layout.chosen.T[2:])
    )
    sums = tokens.new_zeros(shared.numel()).index_add(0, commands, tokens).view_as(shared)
    scores = torch.where(shared >= 0, sums / temperature, _EXCLUDED).log_softmax(-1)

    def mass(depths: Tensor) -> Tensor:
        return torch.where(shared[turns] >= depths[:, None], scores[turns], _EXCLUDED).logsumexp(-1)

    entropies = -(scores.exp() * scores).sum(-1) / shared.amax(-1)
    return mass(depths + 1) - mass(depths), entropies[turns], scores
