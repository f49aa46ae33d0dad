"""From trajectories to the rows a learner trains on, token for token as they were sampled.

Consecutive samples of a trajectory share one row as long as each prompt begins with exactly the
ids that came before it (integer comparison, nothing is decoded); otherwise a new row begins. The
mask is True on sampled tokens and nowhere else; where only the turns from some turn on are to be
trained, it is those turns' tokens alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import ArrayLike, NDArray

from pz_agents.algorithms.credit import Advantages
from pz_agents.errors import AlgorithmError
from pz_agents.models._choices import Choices
from pz_agents.types import Ids, LogProbs, Sample, Trajectory


@dataclass(frozen=True, slots=True, eq=False)
class TrainRow:
    """One sequence to train on; all arrays are [L] and indexed by the token they describe.

    ids: the sequence. mask: True on sampled tokens that are trained, never at position 0.
    log_probs: as sampled, 0 elsewhere. versions: of the weights that sampled, -1 elsewhere.
    turns: index of the turn that sampled the token, -1 elsewhere, also where it is not trained.
    advantages: 0 off the mask.
    rewards: what each turn earned, on its last token; 0 elsewhere.
    allowed: [K, 2] a position and an id that could be sampled there, sorted. A position that is
        not listed was sampled from the whole vocabulary.
    choices: for each trained reply that was chosen whole, its position and all replies on offer.
    token_masks: by position, the tokens that a grammar allowed there; see ``Sample.masks``.
    """

    ids: Ids
    mask: NDArray[np.bool_]
    log_probs: LogProbs
    versions: NDArray[np.int32]
    turns: NDArray[np.int32]
    advantages: NDArray[np.float32]
    trajectory_id: str
    group_id: str
    rewards: NDArray[np.float32] = field(default_factory=lambda: np.empty(0, np.float32))
    allowed: NDArray[np.int32] = field(default_factory=lambda: np.empty((0, 2), np.int32))
    choices: tuple[tuple[int, Choices], ...] = ()
    token_masks: Mapping[int, bytes] = field(default_factory=dict, kw_only=True)

    @property
    def prompt_length(self) -> int:
        """Number of tokens before the first trained one."""
        return int(np.argmax(self.mask))


def rewards_of(trajectories: Sequence[Trajectory]) -> NDArray[np.float64]:
    """Return the rewards [N]; NaN for failed and rejected rollouts."""
    return np.array(
        [item.reward if item.status == "ok" else np.nan for item in trajectories], np.float64
    )


def rows_with(
    trajectories: Sequence[Trajectory], advantages: Advantages | ArrayLike
) -> list[TrainRow]:
    """Return the rows of the trajectories that are used, each with its advantage.

    Args:
        trajectories: N episodes.
        advantages: what ``group_advantages`` returns, which leaves out groups with equal rewards.
            Or N numbers: then every episode is used that has a reward, unless its number is NaN.

    Raises:
        AlgorithmError: ``advantages`` is neither.
    """
    if not isinstance(advantages, Advantages):
        advantages = _plain_advantages(trajectories, advantages)
    return [
        row
        for trajectory, value, used in zip(
            trajectories, advantages.values, advantages.used, strict=True
        )
        if used
        for row in rows_of(trajectory, float(value))
    ]


def _plain_advantages(trajectories: Sequence[Trajectory], numbers: ArrayLike) -> Advantages:
    try:
        values = np.asarray(numbers, np.float64)
    except (TypeError, ValueError):
        values = None
    if values is None or values.shape != (len(trajectories),):
        raise AlgorithmError(
            f"rows_with takes Advantages, or one number for each of the {len(trajectories)} "
            f"episodes; got {numbers!r:.80}. For one number a turn, use rows_of"
        )
    used = ~np.isnan(values) & ~np.isnan(rewards_of(trajectories))
    groups = {item.group_id for item, is_used in zip(trajectories, used, strict=True) if is_used}
    return Advantages(values, used, len(groups), len(groups))


def rows_of(
    trajectory: Trajectory, advantage: float | NDArray[np.float64], first_turn: int = 0
) -> list[TrainRow]:
    """Return the rows of one trajectory, every trained token of a turn with the same advantage.

    Samples without tokens, and steps without a sample, are passed over.

    Args:
        trajectory: a finished episode.
        advantage: of all its tokens, or [T] of the tokens of each turn.
        first_turn: earlier turns are context only; a row of nothing else is left out.

    Raises:
        ValueError: a sample has an empty prompt, or not one log-prob a token.
    """
    earned = _rewards_by_sample(trajectory)
    chains = _chains(trajectory)
    rows = (_row(trajectory, chain, advantage, first_turn, earned) for chain in chains)
    return [row for row in rows if row.mask.any()]


def shared_turns(first: Trajectory, second: Trajectory) -> int:
    """Return how many turns two episodes begin with that are the same, token for token."""
    count = 0
    for left, right in zip(first.steps, second.steps, strict=False):
        one, other = left.sample, right.sample
        if one is None or other is None:
            same = one is other and left.action == right.action
        else:
            same = np.array_equal(one.prompt_ids, other.prompt_ids)
            same = same and np.array_equal(one.token_ids, other.token_ids)
        if not same:
            break
        count += 1
    return count


def episode_shares(rows: Sequence[TrainRow]) -> NDArray[np.float64]:
    """Return each row's share [N] of the trained tokens of its episode."""
    counts = np.array([row.mask.sum() for row in rows], np.float64)
    episodes = np.unique([row.trajectory_id for row in rows], return_inverse=True)[1]
    shares: NDArray[np.float64] = counts / np.bincount(episodes, counts)[episodes].clip(min=1)
    return shares


def _samples(trajectory: Trajectory) -> Iterator[tuple[int, Sample]]:
    """Yield each sample that has tokens, with the index of its turn."""
    for turn, step in enumerate(trajectory.steps):
        yield from ((turn, sample) for sample in step.samples if len(sample.token_ids))


def _chains(trajectory: Trajectory) -> Iterator[list[tuple[int, Sample]]]:
    """Split the trajectory's samples where a prompt does not continue what came before."""
    chain: list[tuple[int, Sample]] = []
    history: Ids = np.empty(0, np.int32)
    for turn, sample in _samples(trajectory):
        if len(sample.prompt_ids) == 0 or len(sample.log_probs) != len(sample.token_ids):
            raise ValueError(
                f"trajectory {trajectory.key!r}, turn {turn}: a sample needs a prompt and one "
                f"log-prob a token; got {len(sample.prompt_ids)} prompt ids, "
                f"{len(sample.token_ids)} tokens, {len(sample.log_probs)} log-probs"
            )
        if chain and not np.array_equal(sample.prompt_ids[: len(history)], history):
            yield chain
            chain = []
        chain.append((turn, sample))
        history = np.concatenate([sample.prompt_ids, sample.token_ids])
    if chain:
        yield chain


def _row(
    trajectory: Trajectory,
    chain: list[tuple[int, Sample]],
    advantage: float | NDArray[np.float64],
    first_turn: int,
    earned: Mapping[tuple[int, Sample], float],
) -> TrainRow:
    last = chain[-1][1]
    ids = np.concatenate([last.prompt_ids, last.token_ids]).astype(np.int32)
    mask = np.zeros(len(ids), np.bool_)
    log_probs = np.zeros(len(ids), np.float32)
    versions = np.full(len(ids), -1, np.int32)
    turns = np.full(len(ids), -1, np.int32)
    rewards = np.zeros(len(ids), np.float32)
    advantages = np.broadcast_to(advantage, len(trajectory.steps))
    for turn, sample in chain:
        start = len(sample.prompt_ids)
        sampled = slice(start, start + len(sample.token_ids))
        mask[sampled] = turn >= first_turn
        log_probs[sampled] = sample.log_probs
        versions[sampled] = sample.version
        turns[sampled] = turn
        rewards[sampled.stop - 1] = earned.get((turn, sample), 0.0)
    return TrainRow(
        ids=ids,
        mask=mask,
        log_probs=log_probs,
        versions=versions,
        turns=turns,
        advantages=np.where(mask, advantages[turns], 0.0).astype(np.float32),
        trajectory_id=trajectory.key,
        group_id=trajectory.group_id,
        rewards=rewards,
        allowed=_allowed_pairs([sample for _, sample in chain]),
        choices=tuple(
            (len(sample.prompt_ids), sample.choices)
            for turn, sample in chain
            if sample.choices and turn >= first_turn
        ),
        token_masks={
            position: token_mask
            for _, sample in chain
            for position, token_mask in enumerate(sample.masks, start=len(sample.prompt_ids))
        },
    )


def _allowed_pairs(samples: Sequence[Sample]) -> NDArray[np.int32]:
    """Return ``TrainRow.allowed`` for the samples of one row."""
    pairs = [
        (position, token)
        for sample in samples
        for position, ids in enumerate(sample.allowed, start=len(sample.prompt_ids))
        for token in ids.tolist()
    ]
    return np.array(pairs, np.int32).reshape(-1, 2)


def _allowed_table(rows: Sequence[TrainRow]) -> NDArray[np.int64] | None:
    """Return the allowed ids [N, W] of the rows' N trained tokens, in order, padded with -1.

    A token that was sampled freely has -1 alone. None where all were.
    """
    lines, columns, tokens, count = [], [], [], 0
    for row in rows:
        trained = np.flatnonzero(row.mask)
        positions, ids = row.allowed[np.isin(row.allowed[:, 0], trained)].T
        lines.append(count + np.searchsorted(trained, positions))
        columns.append(np.arange(len(positions)) - np.searchsorted(positions, positions))
        tokens.append(ids)
        count += len(trained)
    if not any(map(len, tokens)):
        return None
    column = np.concatenate(columns)
    table = np.full((count, column.max() + 1), -1, np.int64)
    table[np.concatenate(lines), column] = np.concatenate(tokens)
    return table


def _rewards_by_sample(trajectory: Trajectory) -> dict[tuple[int, Sample], float]:
    """Return what each turn's last sample earned, with what came of later turns without one."""
    last_samples = dict(_samples(trajectory))
    earned: dict[int, float] = {}
    turn = -1
    for number, step in enumerate(trajectory.steps):
        turn = number if number in last_samples else turn
        earned[turn] = earned.get(turn, 0.0) + step.reward
    return {(turn, sample): earned[turn] for turn, sample in last_samples.items()}
