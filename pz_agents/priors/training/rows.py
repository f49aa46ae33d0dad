"""Turns PriorZero's decisions into the rows and mini-batches that ``PolicyUpdater`` learns from."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from pz_agents.algorithms.rows import TrainRow
from pz_agents.algorithms.targets import IMPOSSIBLE, TokenTarget, add_targets
from pz_agents.learner.command_imitation import add_commands, add_imitation
from pz_agents.priors.language import Decision
from pz_agents.priors.training.advantages import normalised
from pz_agents.priors.training.settings import LanguageLearnerSettings
from pz_agents.priors.training.targets import ReplyExample
from pz_agents.search.mcts import visit_policy
from pz_agents.search.tree import Floats
from pz_agents.types import _UNSCORED, Ids, shared_length

_TOKEN_FIELDS = ("mask", "log_probs", "advantages")
_MIN_PREFIX_PROB = 0.02

_REST_PROB = 1e-9
"""Of all tokens that no listed reply has. With 0 the KL would not see them."""


def make_rows(
    decisions: Sequence[Decision], settings: LanguageLearnerSettings, random: np.random.Generator
) -> tuple[list[TrainRow], list[NDArray[np.intp]]]:
    """Return a row for each decision, and the mini-batches; one with nothing to learn is empty."""
    advantages = np.array([decision.advantage for decision in decisions], np.float64)
    if settings.critic == "world_model":
        advantages = normalised(advantages)
    formats = np.array([decision.well_formed for decision in decisions])
    advantages += settings.format_weight * (formats - advantages)
    is_paid = ((advantages != 0) | (settings.critic == "world_model")) & (settings.rft_weight > 0)
    rows = [_make_row(decision, settings) for decision in decisions]
    tokens = np.array([row.mask.sum() for row in rows])
    order, minibatches = _shuffle_conversations(decisions, random), []
    for part in np.split(order, range(settings.batch, len(order), settings.batch)):
        # The updater averages over all trained tokens, and RFT over those with an advantage.
        scale = tokens[part].sum() / max(tokens[part] @ is_paid[part], 1)
        for index in part.tolist():
            rows[index].advantages[:] *= advantages[index] * scale if is_paid[index] else 0.0
        is_useful = is_paid[part].any() or any(rows[index].choices for index in part.tolist())
        minibatches.append(part if is_useful else part[:0])
    return rows, minibatches


def make_visits_row(decision: Decision) -> TrainRow:
    """Return a row that only imitates a decision's visits."""
    return _add_visits(plain_row(decision.prefix_ids, len(decision.prefix_ids)), decision, 1.0)


def make_reply_row(example: ReplyExample, *, has_kl: bool) -> TrainRow:
    """Return the row of an example. Only the KL reads the played reply's tokens one by one."""
    ids, start = example.prefix_ids, len(example.prefix_ids)
    row = plain_row(np.append(ids, example.candidates[example.played]) if has_kl else ids, start)
    row.advantages[:] = 0.0
    return add_commands(row, start, example.candidates, example.target)


def make_conversation_rows(
    turns: Iterable[tuple[Ids, Ids]], targets: Sequence[TokenTarget] = ()
) -> list[TrainRow]:
    """Return rows that train the reply after each prompt; prompts that grow share one row.

    With ``targets``, one for each turn, only the tokens that these cover are trained.
    """
    rows: list[TrainRow] = []
    row_targets: tuple[tuple[int, TokenTarget], ...] = ()
    for turn, (prompt, reply) in enumerate(turns):
        row = plain_row(np.append(prompt, reply), len(prompt))
        if rows and shared_length(rows[-1].ids, prompt) == len(rows[-1].ids):
            earlier = rows.pop()
            for name in _TOKEN_FIELDS:
                getattr(row, name)[: len(earlier.ids)] = getattr(earlier, name)
        else:
            row_targets = ()
        if targets:
            row_targets += ((len(prompt), targets[turn]),)
            for name in _TOKEN_FIELDS:
                getattr(row, name)[len(prompt) + len(targets[turn].ids) :] = 0
        rows.append(add_targets(row, row_targets, is_reverse=False))
    return rows


def make_token_target(reply: Ids, listed: Sequence[Ids], probs: Floats) -> TokenTarget:
    """Return the next-token distributions along ``reply``, from ``probs`` [A] of whole replies.

    They end where ``reply`` leaves the likely ones.
    """
    matching = list(zip(listed, probs.tolist(), strict=True))
    nexts: list[dict[int, float]] = []
    for depth, token in enumerate(reply):
        total = sum(prob for _, prob in matching)
        if total < _MIN_PREFIX_PROB:
            break
        nexts.append(defaultdict(float))
        for other, prob in matching:
            nexts[-1][other[depth]] += prob / total
        matching = [(other, prob) for other, prob in matching if other[depth] == token]
    ids = np.full((len(nexts), max(map(len, nexts))), -1, np.int64)
    log_probs = np.full(ids.shape, IMPOSSIBLE, np.float32)
    for depth, shares in enumerate(nexts):
        ids[depth, : len(shares)] = list(shares)
        log_probs[depth, : len(shares)] = np.log(np.maximum(list(shares.values()), _REST_PROB))
    return TokenTarget(ids, log_probs, np.full(len(nexts), np.log(_REST_PROB), np.float32))


def _make_row(decision: Decision, settings: LanguageLearnerSettings) -> TrainRow:
    """Return a decision's row, with each token's weight in place of its advantage."""
    start = len(decision.prefix_ids)
    first = start - (decision.thought_tokens if settings.thought_weight else 0)
    row = plain_row(np.append(decision.prefix_ids, decision.candidates[decision.played]), first)
    row.advantages[first:start] = settings.thought_weight
    if settings.sft_weight and np.any(decision.visits):
        return _add_visits(row, decision, settings.target_temperature)
    return row


def plain_row(ids: Ids, first: int) -> TrainRow:
    """Return a row whose tokens from ``first`` on are trained, with the advantage 1."""
    mask, unused = np.arange(len(ids)) >= first, np.empty(0, np.int32)
    log_probs = np.where(mask, _UNSCORED, 0.0).astype(np.float32)
    advantages = mask.astype(np.float32)
    return TrainRow(ids.astype(np.int32), mask, log_probs, unused, unused, advantages, "", "")


def _add_visits(row: TrainRow, decision: Decision, temperature: float) -> TrainRow:
    start, visits = len(decision.prefix_ids), np.asarray(decision.visits, np.float64)
    if decision.ranking is not None:
        return add_imitation(row, start, [decision.ranking], None)
    shares = visit_policy(visits / visits.max(), temperature)  # visits are counts or shares
    return add_imitation(row, start, decision.candidates, shares)


def _shuffle_conversations(
    decisions: Sequence[Decision], random: np.random.Generator
) -> NDArray[np.intp]:
    """Return a random order; prompts that continue one another stay together, to be read once."""
    prefixes = (decision.prefix_ids for decision in decisions)
    starts = [
        index
        for index, (before, ids) in enumerate(pairwise(prefixes), 1)
        if not shared_length(before, ids) == len(before) < len(ids)
    ]
    runs = np.split(np.arange(len(decisions)), starts)
    return np.concatenate([runs[index] for index in random.permutation(len(runs))])
