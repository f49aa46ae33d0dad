"""Rows with tokens that the policy did not sample: quoted replies, and what is imitated.

The network scores them in the same pass as the sampled tokens, so the learner's rows have them on
the mask. A loss gets the imitated tokens apart, with totals of their own. No sampler has seen any
of them, so they have no ratio, and they count in none of the sampler's metrics.

Stale tokens are those that earlier weights sampled, as in a replay. Their ratio is to the log-probs
that they were sampled with, and they say nothing about the sampler's precision.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from pz_agents.algorithms.losses import Totals
from pz_agents.algorithms.rows import TrainRow


class MixedTotals(Totals):
    """The totals of a mini-batch in which some trained tokens were not sampled, or are stale.

    policy: of the tokens that have an advantage. imitated: of the imitated ones.
    sampled: the number of tokens that the policy sampled. fresh: of those that are not stale.
    """

    policy: Totals
    imitated: Totals
    sampled: float
    fresh: float


def complete_rows(rows: Sequence[TrainRow]) -> list[TrainRow]:
    """Return rows that have their imitated tokens on the mask, and all names of ``extra``."""
    names = dict.fromkeys(name for row in rows for name in row.extra)
    completed = []
    for row in rows:
        if row.imitated is not None:
            row = replace(row, mask=row.mask | row.imitated)
        if names:
            zeros = np.zeros(len(row.ids), np.float32)
            extra = {name: np.asarray(row.extra.get(name, zeros), np.float32) for name in names}
            row = replace(row, extra=extra)
        completed.append(row)
    return completed


def mark_imitated(row: TrainRow) -> NDArray[np.bool_]:
    """Return [L] True on a row's imitated tokens."""
    return np.zeros_like(row.mask) if row.imitated is None else row.imitated


def mark_unsampled(row: TrainRow) -> NDArray[np.bool_]:
    """Return [L] True on a row's imitated and quoted tokens."""
    return mark_imitated(row) if row.quoted is None else mark_imitated(row) | row.quoted


def mark_stale(row: TrainRow) -> NDArray[np.bool_]:
    """Return [L] True on a row's stale tokens."""
    return np.zeros_like(row.mask) if row.stale is None else row.stale


def split_totals(totals: Totals, rows: Sequence[TrainRow], *, by_episode: bool) -> Totals:
    """Return a mini-batch's totals, as ``MixedTotals`` if some tokens are unsampled or stale.

    With ``by_episode``, ``totals.sequences`` counts episodes, and so leaves imitation out already.
    """
    if all(row.imitated is None and row.quoted is None and row.stale is None for row in rows):
        return totals

    def count(masks: Sequence[NDArray[np.bool_]]) -> Totals:
        tokens, sequences = sum(int(mask.sum()) for mask in masks), sum(map(np.any, masks))
        return Totals(float(tokens), float(sequences), totals.length)

    mixed = MixedTotals(*totals)
    mixed.policy = count([row.mask & ~mark_imitated(row) for row in rows])
    if by_episode:
        mixed.policy = mixed.policy._replace(sequences=totals.sequences)
    mixed.imitated = count([mark_imitated(row) for row in rows])
    mixed.sampled = count([row.mask & ~mark_unsampled(row) for row in rows]).tokens
    mixed.fresh = mixed.sampled - count([mark_stale(row) for row in rows]).tokens
    return mixed
