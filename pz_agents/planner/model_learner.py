"""Trains the world model, tests it on each step's new episodes first, and gives it up if it fails.

A prediction of a new step is right, wrong or withheld. The search uses chance nodes only while
new steps are among their branches. The better the model is, the fewer updates it takes.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.algorithms.losses import Loss
from pz_agents.learner.batching import Step
from pz_agents.planner.fitting import AveragingUpdater, draw_batch
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import Steps
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.world_model import Transition

_GOOD_ACCURACY = 0.8
_PATIENCE = 5
"""Steps without progress after which a model below ``_GOOD_ACCURACY`` is given up."""

_MIN_COVERAGE = 0.7
"""The share of new steps that their chance nodes must have foreseen."""

_MIN_EVENTS = 60
"""So many steps with a gain or an end must have been seen before they count by themselves."""


@dataclass(slots=True)
class Record:
    """How the model has predicted new steps.

    accuracies: of its most likely predictions, at each training step.
    events: the number of tested steps with a gain or an end.
    misses: the share of the last new steps that were wrong or withheld.
    """

    accuracies: list[float] = field(default_factory=list)
    events: int = 0
    misses: float = 1.0

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Record:
        """Return the record that was stored as ``plain``, without its unknown keys."""
        return cls(plain["accuracies"], plain["events"], plain["misses"])

    def add(self, *, others: Sequence[bool], events: Sequence[bool]) -> None:
        """Add which of a step's predictions were right. The worse kind counts, if both can."""
        if self.events < _MIN_EVENTS <= self.events + len(events):
            # The stricter measure starts lower, which must not look like a lack of progress.
            self.accuracies = [value for value in self.accuracies if value >= _GOOD_ACCURACY]
        self.events += len(events)
        kinds = [others, events] if self.events >= _MIN_EVENTS else [[*others, *events]]
        self.accuracies.append(min((sum(kind) / len(kind) for kind in kinds if kind), default=0))

    @property
    def has_failed(self) -> bool:
        """Whether the model has stopped improving without ever being good."""
        earlier, recent = self.accuracies[:-_PATIENCE], self.accuracies[-_PATIENCE:]
        if len(recent) < _PATIENCE or max(self.accuracies) >= _GOOD_ACCURACY:
            return False
        return max(recent) < max(earlier, default=0.0) + 0.03


class ModelLearner(AveragingUpdater):
    """Fits the world model to real steps, the badly predicted ones more often."""

    name = "world model"

    def __init__(self, policy: Policy, settings: PlannerSettings) -> None:
        super().__init__(policy.model, settings)
        self._policy, self._settings = policy, settings
        self._losses = np.zeros(0)
        self.record = Record()

    def test(self, steps: Sequence[Transition]) -> dict[str, float]:
        """Predict steps that were not trained on yet, and return the counts to log."""
        policy, record = self._policy, self.record
        counts = Counter(right=0, wrong=0, withheld=0)
        hits: dict[bool, list[bool]] = {False: [], True: []}
        covered = []
        for step, guess in zip(steps, policy.predict([step[:2] for step in steps]), strict=True):
            is_right = (guess.outcome, guess.after) == (step.outcome, step.after)
            is_sure = policy.is_sure(guess)
            if guess.chance and not is_sure:
                is_right = guess.chance.covers(step)
                covered.append(is_right)
            hits[step.after is None or step.reward > 0].append(is_right)
            counts["withheld" if not is_sure else "right" if is_right else "wrong"] += 1
        if covered:
            policy.classes.trusts_chance = sum(covered) >= _MIN_COVERAGE * len(covered)
        record.add(others=hits[False], events=hits[True])
        record.misses = 1 - counts["right"] / max(len(steps), 1)
        metrics = {f"model/{name}": float(count) for name, count in counts.items()}
        return metrics | {"model/accuracy": record.accuracies[-1]}

    def learn(self, steps: Steps, random: np.random.Generator) -> dict[str, float]:
        """Take the updates of one training step and return their metrics."""
        settings, transitions = self._settings, steps.transitions
        self._policy.classes.extend(transitions)
        errors = np.array([episode.losses[turn] for episode, turn in steps.places])
        sizes = np.array([step.state.size for step in transitions])
        # With chance, only fully corrected priorities leave the probabilities unbiased.
        correction, losses = 1.0 if self._policy.profile.has_chance else 0.5, []
        for _ in range(math.ceil(settings.updates * min(0.2 + 10 * self.record.misses, 1))):
            rows, weights = draw_batch(errors, sizes, settings.batch_size, random)
            losses.append(self.update(([transitions[row] for row in rows], weights**correction)))
            errors[rows] = np.minimum(self._losses, 5)
        for (episode, turn), error in zip(steps.places, errors.tolist(), strict=True):
            episode.losses[turn] = error
        return {"train/model_loss": sum(losses) / len(losses)}

    def microbatch_loss(self, step: Step, indices: NDArray[np.intp]) -> Loss:
        """Return the weighted negative log-likelihood of the step's transitions."""
        transitions, weights = step.rows[0]
        batch = self._policy.read_steps([transition[:2] for transition in transitions])
        losses = self.module.measure_losses(transitions, batch, self._policy.classes)
        self._losses = losses.detach().numpy()
        return Loss(losses @ torch.from_numpy(weights / weights.sum()).float(), {})
