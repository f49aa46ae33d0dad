"""The world model: given a state and a command, the next observation's text, the reward, the end.

It classifies. Each token is kept or gets one of the edits seen so far, and each step has one of the
outcomes seen so far. So a prediction has a probability, and is either right or wrong.

With chance or an opponent, a step is taken as sure edits, which give the afterstate, and one of
several others: a reply, a new tile.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

from pz_agents.planner.edits import Edit, apply_edits, find_edits
from pz_agents.planner.reader.encoding import Batch
from pz_agents.planner.reader.layout import Zone
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.network import Reader

_MAX_EDITS = 256
_FEW_EDITS = 32
"""In a game with more edits than this, only those that recur get a class."""

_MAX_OUTCOMES = 32

_MAX_BRANCHES = 8
_NEGLIGIBLE = 0.03
_CERTAIN = 0.9

Outcome = tuple[int, int, bool]
"""The reward's sign, its power of two, and whether the episode ends."""


class Transition(NamedTuple):
    """One step between states without memory; ``after`` is None where the episode ended."""

    state: State
    command: str
    reward: float
    after: State | None

    @property
    def outcome(self) -> Outcome:
        """The class of its reward and end."""
        sign = (self.reward > 0) - (self.reward < 0)
        return sign, round(math.log2(abs(self.reward))) if sign else 0, self.after is None

    @property
    def edits(self) -> Mapping[int, Edit] | None:
        """What ``find_edits`` returns; nothing at an end."""
        if self.after is None:
            return {}
        return find_edits(self.state.observation, self.command, self.after.observation)


class Chance(NamedTuple):
    """A step's expected reward, and its next states with their probabilities, the likeliest first.

    What the probabilities lack of 1 is that of the episode's end.
    """

    reward: float
    branches: Sequence[tuple[float, State]]

    def covers(self, step: Transition) -> bool:
        """Return whether a step that was played is among the predicted results."""
        if step.after is None:
            return sum(probability for probability, _ in self.branches) < 1 - _NEGLIGIBLE
        return any(after == step.after for _, after in self.branches)


class Prediction(NamedTuple):
    """The most likely result of a step; ``outcome`` is None where the model has no class for it.

    chance: all likely results, where they were asked for and can be listed.
    """

    outcome: Outcome | None
    reward: float
    after: State | None
    probability: float
    chance: Chance | None = None


class Classes:
    """The edits and outcomes that the model can predict, numbered from 1. Class 0 is any other.

    Attributes:
        rewards: the mean reward of each outcome.
        trusts_chance: whether new steps were among the branches of their chance nodes, of late.
    """

    def __init__(self, state: Mapping[str, Any] | None = None) -> None:
        state = state or {"edits": (), "outcomes": (), "rewards": ()}
        self.edits: list[Edit] = [tuple(edit) for edit in state["edits"]]
        self.outcomes: list[Outcome] = [tuple(outcome) for outcome in state["outcomes"]]
        self.rewards: list[float] = list(state["rewards"])
        self.trusts_chance: bool = state.get("trusts_chance", False)

    def state(self) -> dict[str, Any]:
        """Return what the constructor takes, as plain values."""
        return dict(vars(self))

    def extend(self, transitions: Sequence[Transition]) -> None:
        """Give a class to the outcomes of ``transitions``, and to their edits."""
        counts = Counter(edit for step in transitions for edit in (step.edits or {}).values())
        known, least = set(self.edits), 1 if len(counts) <= _FEW_EDITS else 2
        self.edits += [
            edit for edit, count in counts.most_common() if count >= least and edit not in known
        ]
        del self.edits[_MAX_EDITS - 1 :]
        rewards: dict[Outcome, list[float]] = {outcome: [] for outcome in self.outcomes}
        for step in transitions:
            rewards.setdefault(step.outcome, []).append(step.reward)
        means = dict(zip(self.outcomes, self.rewards, strict=True))
        means |= {key: sum(seen) / len(seen) for key, seen in rewards.items() if seen}
        self.outcomes = list(rewards)[: _MAX_OUTCOMES - 1]
        self.rewards = [means[key] for key in self.outcomes]


class WorldModel(nn.Module):
    """Predicts steps. It reads no memory: it is for games whose observation tells the state."""

    def __init__(self, width: int, layers: int) -> None:
        super().__init__()
        self.reader = Reader(width, layers, word_scale=0.5, conditioned=True)
        self.outcome = nn.Linear(2 * width, _MAX_OUTCOMES)
        self.changes = nn.Linear(width, 1)
        self.edit = nn.Linear(width, _MAX_EDITS)
        nn.init.constant_(self.changes.bias, -2.0)

    def measure_losses(self, steps: Sequence[Transition], batch: Batch, classes: Classes) -> Tensor:
        """Return [B]: the negative log-likelihood of each step; ``batch`` is of the steps."""
        tokens, outcomes = self._read(batch, classes)
        numbers = {edit: number for number, edit in enumerate(classes.edits, 1)}
        starts = _observation_starts(batch)
        places, targets, wanted = [], [], []
        has_text = np.zeros(len(steps), bool)
        for row, step in enumerate(steps):
            edits = step.edits
            is_known = edits is not None and step.outcome in classes.outcomes
            wanted.append(classes.outcomes.index(step.outcome) + 1 if is_known else 0)
            has_text[row] = is_known and step.after is not None
            for place, edit in (edits or {}).items():
                places.append(starts[row] + place)
                targets.append(numbers.get(edit, 0))
        changed = torch.tensor(places, dtype=torch.int64)
        labels = torch.zeros(len(tokens)).index_fill_(0, changed, 1.0)
        losses = functional.binary_cross_entropy_with_logits(
            self.changes(tokens)[:, 0], labels, reduction="none"
        )
        logits = self.edit(tokens[changed])[:, : len(classes.edits) + 1]
        edit_losses = functional.cross_entropy(
            logits, torch.tensor(targets, dtype=torch.int64), reduction="none"
        )
        layout = batch.layout
        counts = torch.from_numpy((layout.zone == Zone.OBSERVATION) & has_text[layout.text])
        losses = losses.index_add(0, changed, edit_losses) * counts
        totals = functional.cross_entropy(outcomes, torch.tensor(wanted), reduction="none")
        return totals.index_add(0, torch.from_numpy(layout.text), losses)

    @torch.inference_mode()
    def predict(
        self, steps: Sequence[tuple[State, str]], batch: Batch, classes: Classes, has_chance: bool
    ) -> list[Prediction]:
        """Return the most likely result of each command in its state; with chance, others too."""
        tokens, outcomes = self._read(batch, classes)
        layout, starts = batch.layout, _observation_starts(batch)
        changes = self.changes(tokens)[:, 0]
        is_shown = layout.zone == Zone.OBSERVATION
        log_probs = functional.logsigmoid(changes.abs()).numpy() * is_shown
        changed = np.flatnonzero((changes.numpy() > 0) & is_shown)
        logits = self.edit(tokens[changed])[:, : len(classes.edits) + 1]
        edit_log_probs, numbers = logits.log_softmax(1).max(1)
        log_probs[changed] += np.where(numbers.numpy() > 0, edit_log_probs.numpy(), -np.inf)
        text_probs = np.exp(np.bincount(layout.text, log_probs)).tolist()
        edits: list[dict[int, Edit]] = [{} for _ in steps]
        for place, row, number in zip(
            changed.tolist(), layout.text[changed].tolist(), numbers.tolist(), strict=True
        ):
            edits[row][place - starts[row]] = classes.edits[number - 1] if number else ()
        probs, chosen = (part.tolist() for part in outcomes.softmax(1).max(1))
        predictions = []
        for row, (state, command) in enumerate(steps):
            prediction = Prediction(None, 0.0, None, 0.0)
            if chosen[row]:
                outcome, reward = (
                    classes.outcomes[chosen[row] - 1],
                    classes.rewards[chosen[row] - 1],
                )
                if outcome[2]:
                    prediction = Prediction(outcome, reward, None, probs[row])
                elif after := apply_edits(state.observation, command, edits[row]):
                    probability = probs[row] * text_probs[row]
                    prediction = Prediction(outcome, reward, State(state[0], after), probability)
            predictions.append(prediction)
        if not has_chance:
            return predictions
        options = self._list_edits(batch, tokens, changes.sigmoid().numpy() * is_shown, classes)
        rows = zip(predictions, steps, options, outcomes.softmax(1).tolist(), strict=True)
        return [
            prediction._replace(chance=_branch(*step, own, probabilities, classes))
            for prediction, step, own, probabilities in rows
        ]

    def _list_edits(
        self, batch: Batch, tokens: Tensor, changes: np.ndarray, classes: Classes
    ) -> list[list[tuple[float, int, Edit]]]:
        """Return for each step the probability, place and edit of every change that may occur."""
        starts, places = _observation_starts(batch), np.flatnonzero(changes > _NEGLIGIBLE)
        logits = self.edit(tokens[places])[:, : len(classes.edits) + 1]
        joint = logits.softmax(1).numpy()[:, 1:] * changes[places, None]
        options: list[list[tuple[float, int, Edit]]] = [[] for _ in starts]
        for n, number in np.argwhere(joint > _NEGLIGIBLE).tolist():
            row = batch.layout.text[places[n]]
            place = int(places[n]) - starts[row]
            options[row].append((float(joint[n, number]), place, classes.edits[number]))
        return options

    def _read(self, batch: Batch, classes: Classes) -> tuple[Tensor, Tensor]:
        """Return the features of the tokens, and the logits of the outcomes."""
        tokens, commands = self.reader(batch)
        return tokens, self.outcome(commands.relu())[:, : len(classes.outcomes) + 1]


def _branch(
    state: State,
    command: str,
    options: Sequence[tuple[float, int, Edit]],
    outcomes: Sequence[float],
    classes: Classes,
) -> Chance | None:
    """Return a step's results if they are its certain edits and at most one other; else None.

    ``outcomes`` are the probabilities of the classes of outcomes, that of any other first.
    """
    if outcomes[0] > 1 - _CERTAIN:
        return None
    known = list(zip(outcomes[1:], classes.outcomes, classes.rewards, strict=True))
    reward = sum(probability * reward for probability, _, reward in known)
    goes_on = sum(probability for probability, outcome, _ in known if not outcome[2])
    if goes_on < _NEGLIGIBLE:
        return Chance(reward, ())
    certain = {place: edit for probability, place, edit in options if probability > _CERTAIN}
    others = sorted((row for row in options if row[1] not in certain), key=lambda row: -row[0])
    expected_edits = sum(row[0] for row in others)
    if expected_edits >= 1.5:
        return None
    results = [(share, certain | {place: edit}) for share, place, edit in others[:_MAX_BRANCHES]]
    results = results if expected_edits > 0.5 else [(1.0, certain)]
    total, branches = sum(share for share, _ in results), []
    for share, edits in results:
        after = apply_edits(state.observation, command, edits)
        if after is None:
            return None
        branches.append((goes_on * share / total, State(state.instruction, after)))
    return Chance(reward, branches)


def _observation_starts(batch: Batch) -> list[int]:
    starts = batch.layout.spans.starts
    places: list[int] = starts[batch.layout.zone[starts] == Zone.OBSERVATION].tolist()
    return places
