"""From trajectories to the rows a learner trains on, token for token as they were sampled.

Consecutive samples of a trajectory share one row as long as each prompt begins with exactly the
ids that came before it (integer comparison, nothing is decoded); otherwise a new row begins. The
mask is True on sampled tokens and nowhere else; where only the turns from some turn on are to be
trained, it is those turns' tokens alone. A quoted reply counts as sampled, unless it is imitated.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal, get_args

import numpy as np
from numpy.typing import ArrayLike, NDArray

from pz_agents.algorithms.credit import Advantages
from pz_agents.errors import AlgorithmError
from pz_agents.models._choices import Choices
from pz_agents.types import Ids, LogProbs, Sample, Trajectory, shared_length
from pz_envs.pickles import unpickle_with_defaults

Imitated = Literal["quotes", "observations"]

TurnValues = float | ArrayLike | Sequence[ArrayLike]
"""One number for an episode; or for each turn a number, or an array [N] of its replies' tokens."""


class TurnValuesError(AlgorithmError, ValueError):
    """Values do not fit the turns of their episode."""


@unpickle_with_defaults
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
    extra: the credit rule's own values by name, which the loss gets as ``Tokens.extra``.
    imitated: True on tokens off the mask that are trained too; see ``Tokens``. None: there is none.
    quoted: True on the tokens of quoted replies, which have no log-probs. None: there is none.
    stale: True on tokens that earlier weights sampled; the trainer sets it. None: there is none.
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
    extra: Mapping[str, NDArray[np.float32]] = field(default_factory=dict, kw_only=True)
    imitated: NDArray[np.bool_] | None = field(default=None, kw_only=True)
    quoted: NDArray[np.bool_] | None = field(default=None, kw_only=True)
    stale: NDArray[np.bool_] | None = field(default=None, kw_only=True)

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
    except TypeError, ValueError:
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
    trajectory: Trajectory,
    advantage: TurnValues,
    first_turn: int = 0,
    *,
    extra: Mapping[str, TurnValues] | None = None,
    imitate: Imitated | Collection[Imitated] = (),
) -> list[TrainRow]:
    """Return the rows of one trajectory with T turns.

    Samples without tokens, and steps without a sample, are passed over.

    Args:
        trajectory: a finished episode.
        advantage: one number for all its tokens, or T numbers for the tokens of each turn, or T
            arrays with a number for each token of that turn's replies.
        first_turn: earlier turns are context only; a row of nothing else is left out.
        extra: values for the loss by name, each in one of the forms of ``advantage``.
        imitate: what is trained without having been sampled, under ``Tokens.imitated``.
            ``"quotes"`` are the replies of ``agent.quote``, which then get no advantage.
            ``"observations"`` are the tokens that each prompt but the first adds to the turn before
            it. These include the chat template's marks and any list of commands. Of a prompt that
            is written anew, they are its ``Sample.observation_span``.

    Raises:
        AlgorithmError: ``imitate`` is unknown, or arrays do not fit the turns.
        ValueError: a sample has an empty prompt, or not one log-prob a token.
    """
    kinds = {imitate} if isinstance(imitate, str) else set(imitate)
    if not kinds <= set(get_args(Imitated)):
        raise AlgorithmError(f'imitate={imitate!r:.80}: allowed are "quotes" and "observations"')
    earned = _rewards_by_sample(trajectory)
    advantages = _split_by_sample(trajectory, advantage, "advantage")
    extras = {name: _split_by_sample(trajectory, v, name) for name, v in (extra or {}).items()}
    rows: list[TrainRow] = []
    earlier: list[Ids] = []
    for chain in _chains(trajectory):
        row = _row(trajectory, chain, advantages, first_turn, earned)
        if extras:
            row = replace(row, extra={name: _spread(chain, v) for name, v in extras.items()})
        if "quotes" in kinds and row.quoted is not None:
            row = _imitate(row, row.quoted & row.mask)
        if "observations" in kinds:
            row = _imitate(row, _mark_observations(chain, earlier, first_turn))
        earlier.append(row.ids)
        if row.mask.any() or row.imitated is not None:
            rows.append(row)
    return rows


def note_stale(row: TrainRow, version: int) -> TrainRow:
    """Return ``row`` with ``stale`` set where other weights than those of ``version`` sampled."""
    if row.versions.shape != row.mask.shape:  # a row that a credit rule has built by itself
        return row
    sampled = row.mask if row.quoted is None else row.mask & ~row.quoted
    stale = sampled & (row.versions >= 0) & (row.versions != version)
    return replace(row, stale=stale) if stale.any() else row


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
    """Return each row's share [N] of the trained tokens of its episode, imitated ones aside."""
    masks = [row.mask if row.imitated is None else row.mask & ~row.imitated for row in rows]
    counts = np.array([mask.sum() for mask in masks], np.float64)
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


_BySample = Mapping[tuple[int, Sample], NDArray[np.float64]]
"""For each sample with its turn: one number, or one for each of its tokens."""


def _split_by_sample(trajectory: Trajectory, values: TurnValues, name: str) -> _BySample:
    """Split a trajectory's ``values`` by sample."""
    steps = trajectory.steps
    try:
        is_listed = isinstance(values, list | tuple) and len(values) == len(steps)
        turns: Any = values if is_listed else np.asarray(values, np.float64)
        if not is_listed and turns.ndim < 2:
            turns = np.broadcast_to(turns, len(steps))
        split = {}
        for turn, (step, value) in enumerate(zip(steps, turns, strict=True)):
            counts = [len(sample.token_ids) for sample in step.samples]
            tokens = np.asarray(value, np.float64)
            start = 0
            if tokens.ndim and counts and tokens.shape != (sum(counts),):
                raise ValueError(f"turn {turn} has {sum(counts)} tokens, and {tokens.size} values")
            for sample, count in zip(step.samples, counts, strict=True):
                split[turn, sample] = tokens[start : start + count] if tokens.ndim else tokens
                start += count
    except ValueError as error:
        raise TurnValuesError(
            f"`{name}` of episode {trajectory.key} must be a number, or a number or an array for "
            f"each of its {len(steps)} turns: {error}"
        ) from None
    return split


def _spread(chain: Sequence[tuple[int, Sample]], values: _BySample) -> NDArray[np.float32]:
    """Return ``values`` on the tokens [L] of a row's samples, and 0 elsewhere."""
    last = chain[-1][1]
    spread = np.zeros(len(last.prompt_ids) + len(last.token_ids), np.float32)
    for turn, sample in chain:
        start = len(sample.prompt_ids)
        spread[start : start + len(sample.token_ids)] = values[turn, sample]
    return spread


def _mark_observations(
    chain: Sequence[tuple[int, Sample]], earlier: Sequence[Ids], first_turn: int
) -> NDArray[np.bool_]:
    """Return [L] where a row's prompts add to the turn before, and to the ``earlier`` rows."""
    first, last = chain[0][1], chain[-1][1]
    marked = np.zeros(len(last.prompt_ids) + len(last.token_ids), np.bool_)
    shared = (shared_length(ids, first.prompt_ids) for ids in earlier)
    known = max(shared, default=len(first.prompt_ids))
    for turn, sample in chain:
        if sample is first and sample.observation_span is not None:
            start, end = sample.observation_span
            # After `split_turns` every turn has the index 0.
            marked[max(start, 1) : end] = turn > first_turn or first_turn == 0
        else:
            marked[max(known, 1) : len(sample.prompt_ids)] = turn > first_turn
        known = len(sample.prompt_ids) + len(sample.token_ids)
    return marked


def _imitate(row: TrainRow, tokens: NDArray[np.bool_]) -> TrainRow:
    """Return ``row`` with ``tokens`` [L] among the imitated ones, and off its mask."""
    if not tokens.any():
        return row
    mask = row.mask & ~tokens
    return replace(
        row,
        mask=mask,
        advantages=np.where(mask, row.advantages, np.float32(0)),
        imitated=tokens if row.imitated is None else row.imitated | tokens,
    )


def _row(
    trajectory: Trajectory,
    chain: list[tuple[int, Sample]],
    advantages: _BySample,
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
    quoted = np.zeros(len(ids), np.bool_)
    for turn, sample in chain:
        start = len(sample.prompt_ids)
        sampled = slice(start, start + len(sample.token_ids))
        mask[sampled] = turn >= first_turn
        log_probs[sampled] = sample.log_probs
        versions[sampled] = sample.version
        turns[sampled] = turn
        quoted[sampled] = sample.quoted
        rewards[sampled.stop - 1] = earned.get((turn, sample), 0.0)
    return TrainRow(
        ids=ids,
        mask=mask,
        log_probs=log_probs,
        versions=versions,
        turns=turns,
        advantages=np.where(mask, _spread(chain, advantages), np.float32(0)),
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
        quoted=quoted if quoted.any() else None,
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
