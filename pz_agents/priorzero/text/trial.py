"""Compares a language model with its teacher on a few training tasks.

The model's turns are expensive. So the trial ends as soon as the teacher clearly leads, and an
episode ends when the model is stuck.
"""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from pz_agents.acting.actor import BaseActor, Position, PriorActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.acting.root_prior import RootPrior
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.warm_start.validation import Validation, is_clear_lead
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import derive_seed

TASKS = 16
_ROUND = 4
STOP_Z = 1.7
"""The teacher has this lead once it has won three tasks that the model has lost."""

_SPARE_VISITS = 2
"""The model is stuck once it has seen a text so many times more than the teacher usually does."""


@dataclass(frozen=True)
class Trial:
    """The episodes of both players. The model may have played only the first tasks, or none."""

    by_teacher: list[Played]
    by_model: list[Played]

    def compare(self) -> Validation:
        """Return the outcomes, with the teacher as ``prior`` and the model as ``search``."""
        outcomes = Validation()
        outcomes.add(0, self.by_teacher, self.by_model)
        return outcomes

    @property
    def has_caught_up(self) -> bool:
        """Whether the model has played at least as well as its teacher."""
        leads = find_leads(self.compare())
        return bool(leads) and sum(leads) >= 0

    @property
    def prefers_model(self) -> bool:
        """Whether the model is to play in place of its teacher."""
        return is_clear_lead(find_leads(self.compare()))

    def describe(self, stage: str) -> str:
        """Return the wins and the mean rewards of the teacher, and of the model at a ``stage``."""
        tasks = len(self.by_model)
        model, teacher = (
            f"{sum(bool(episode.success) for episode in played)} "
            f"(reward {statistics.fmean(episode.reward for episode in played):.3g})"
            for played in (self.by_model, self.by_teacher[:tasks])
        )
        return (
            f"Of {tasks} training tasks the {stage} model won {model}, and its teacher {teacher}."
        )


class _TrialActor(PriorActor):
    """Plays the model's favourite command, until it has seen one text ``patience`` times."""

    def __init__(self, settings: PlaySettings, prior: RootPrior, patience: float) -> None:
        super().__init__(Texts(), settings, settings.slots, prior)
        self._patience = patience
        self._seen: dict[int, list[Position]] = {}

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        if position.moment.turn == 1:
            self._seen[position.slot] = []
        self._seen[position.slot].append(position)
        return _count_visits(self._seen[position.slot]) < self._patience


def list_seeds(run_seed: int) -> list[int]:
    """Return the game's seeds of the tasks."""
    return [derive_seed(run_seed, "trial", number) % 2**31 for number in range(TASKS)]


def play_trial(
    game: Collector, settings: PlaySettings, teacher: BaseActor, prior: RootPrior | None
) -> Trial:
    """Let the ``teacher`` play all tasks, and the model's ``prior`` as many as it takes."""
    seeds = list_seeds(settings.seed)
    trial = Trial(game.play_tasks(teacher, seeds), [])
    if prior is not None:
        play_rounds(game, settings, trial, seeds, prior, is_decided=is_behind)
    return trial


def play_rounds(
    game: Collector,
    settings: PlaySettings,
    trial: Trial,
    seeds: Sequence[int],
    prior: RootPrior,
    *,
    is_decided: Callable[[list[float]], bool],
) -> None:
    """Add the model's episodes to ``trial``, a few at a time, until its leads decide it."""
    usual = statistics.median(_count_visits(episode.positions) for episode in trial.by_teacher)
    actor = _TrialActor(settings, prior, usual + _SPARE_VISITS)
    for first in range(0, len(seeds), _ROUND):
        trial.by_model.extend(game.play_tasks(actor, seeds[first : first + _ROUND]))
        if is_decided(find_leads(trial.compare())):
            break


def find_leads(outcomes: Validation) -> list[float]:
    """Return the second player's lead in each task, in units of the largest return."""
    both = (*outcomes.prior.values(), *outcomes.search.values())
    largest = max((abs(outcome.reward) for outcome in both), default=0.0)
    return outcomes.find_leads(RewardScales([largest]))


def is_behind(leads: Sequence[float]) -> bool:
    """Return whether a player with these ``leads`` is so far behind that it need not play on."""
    return is_clear_lead([-lead for lead in leads], STOP_Z)


def _count_visits(positions: Iterable[Position]) -> int:
    return max(Counter(position.moment.observation for position in positions).values(), default=0)
