"""Finds out whether a language model or its teacher plays new tasks better.

Only the training split is played. A task is new if it begins with a word that no player has learned
from. A new id, a new number or a new combination of known words is not enough: a player that has
memorised the words wins those too.

Where too few tasks are new, known ones are played. They cannot show what pretraining is worth, so a
pretrained model gets the ties there. Any other tie goes to the teacher, which is cheaper.

The model's turns are expensive. So the trial ends as soon as the teacher clearly leads, and an
episode ends when the model is stuck.
"""

import re
import statistics
from collections import Counter
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass

import numpy as np

from pz_agents.acting.actor import BaseActor, Position, PriorActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.comparison import Comparison, is_clear_lead
from pz_agents.acting.root_prior import RootPrior
from pz_agents.acting.settings import PlaySettings
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import derive_seed

TEACHER, MODEL = "teacher", "model"

TASKS = 16
MAX_TASKS = 64
"""The most that the model plays. They are chosen among twice as many of the teacher."""

_ROUND = 4
STOP_Z = 1.7
"""The teacher has this lead once it has won three tasks that the model has lost."""

_SPARE_VISITS = 2
"""The model is stuck once it has seen a text so many times more than the teacher usually does."""

_TIE_SHARE = 1 / 32
"""A tie allows a net loss of this share of the tasks. Against a flawless teacher, a model that wins
90 % of the known tasks then ties in 4 % of the trials."""

_CERTAIN_Z = 3.0
"""With this lead the model need not play on: it has won ten tasks that the teacher has lost."""

_WORD = re.compile(r"\b[^\W\d]+\b")


@dataclass(frozen=True)
class Trial:
    """The episodes of both players. The model may have played only the first tasks, or none.

    are_new: whether its tasks have new words.
    """

    by_teacher: list[Played]
    by_model: list[Played]
    are_new: bool = False
    is_pretrained: bool = False

    def compare(self) -> Comparison[str]:
        """Return the outcomes of ``TEACHER`` and ``MODEL``."""
        comparison = Comparison((TEACHER, MODEL))
        comparison.add(TEACHER, 0, self.by_teacher)
        comparison.add(MODEL, 0, self.by_model)
        return comparison

    @property
    def leads(self) -> list[float]:
        """The model's lead in each task that both have played."""
        return self.compare().find_leads(MODEL, over=TEACHER)

    @property
    def has_caught_up(self) -> bool:
        """Whether the model has played at least as well as its teacher."""
        leads = self.leads
        return bool(leads) and sum(leads) >= 0

    @property
    def is_model_behind(self) -> bool:
        """Whether the teacher leads so clearly that the model need not play on."""
        return self.compare().leader(ties_to=MODEL, z=STOP_Z) == TEACHER

    @property
    def prefers_model(self) -> bool:
        """Whether the model is the better choice for new tasks."""
        return self._is_model_ahead or self._gets_tie

    @property
    def _is_model_ahead(self) -> bool:
        return self.compare().leader(ties_to=TEACHER, z=STOP_Z) == MODEL

    @property
    def _gets_tie(self) -> bool:
        leads = self.leads
        if self.are_new or not self.is_pretrained or not leads:
            return False
        if self.is_model_behind or self._is_model_ahead:
            return False
        return bool(np.sign(leads).mean() >= -_TIE_SHARE)

    def describe(self, stage: str) -> str:
        """Return the wins and the mean rewards of the teacher, and of the model at a ``stage``."""
        tasks = len(self.by_model)
        model, teacher = (
            f"{sum(bool(episode.success) for episode in played)} "
            f"(reward {statistics.fmean(episode.reward for episode in played):.3g})"
            for played in (self.by_model, self.by_teacher[:tasks])
        )
        text = (
            f"Of {tasks} training tasks the {stage} model won {model}, and its teacher {teacher}."
        )
        if self.are_new:
            return f"{text} Each had a word that neither has learned from."
        if self._gets_tie:
            return f"{text} Too few tasks have new words, so the pretrained model gets the tie."
        return text


class _TrialActor(PriorActor):
    """Plays the model's favourite command, until it has seen one text ``patience`` times."""

    def __init__(self, settings: PlaySettings, prior: RootPrior, patience: float) -> None:
        super().__init__(Texts(), settings, settings.slots, prior)
        self._patience = patience
        self._seen: dict[int, list[Position]] = {}

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        if position.prior_input.turn == 1:
            self._seen[position.slot] = []
        self._seen[position.slot].append(position)
        return _count_visits(self._seen[position.slot]) < self._patience


def list_seeds(run_seed: int) -> list[int]:
    """Return the game's seeds of the tasks that the teacher plays in place of a trial."""
    return [derive_seed(run_seed, "trial", number) % 2**31 for number in range(TASKS)]


def play_trial(
    game: Collector,
    settings: PlaySettings,
    teacher: BaseActor,
    prior: RootPrior,
    *,
    known_words: Set[str],
    key: str,
    is_pretrained: bool,
) -> Trial:
    """Let the ``teacher`` play the tasks of ``key``, and the ``prior`` as many as it takes."""
    seeds = [derive_seed(settings.seed, "trial", key, n) % 2**31 for n in range(2 * MAX_TASKS)]
    played = game.play_tasks(teacher, seeds)
    whole = [episode for episode in played if episode.error is None]
    # Later texts depend on the teacher's moves, and would select the tasks that it has lost.
    new = [episode for episode in whole if find_words(episode.positions[:1]) - known_words]
    are_new = len(new) >= TASKS
    compared = put_repeats_last(new if are_new else whole)[:MAX_TASKS]
    by_teacher = compared + [episode for episode in played if episode not in compared]
    trial = Trial(by_teacher, [], are_new=are_new, is_pretrained=is_pretrained)
    seeds = [episode.env_seed for episode in compared]
    _play_rounds(game, settings, trial, seeds, prior)
    return trial


def put_repeats_last(episodes: Sequence[Played]) -> list[Played]:
    """Return one episode of each first state, and then the others, so that few tasks are missed."""
    by_start: dict[object, Played] = {}
    for episode in episodes:
        state = episode.positions[0].prior_input
        by_start.setdefault((state.instruction, state.observation), episode)
    firsts = set(by_start.values())
    return sorted(episodes, key=lambda episode: episode not in firsts)


def find_words(positions: Iterable[Position]) -> set[str]:
    """Return the words of the instructions, observations and commands; none that has a digit."""
    texts: set[str] = set()
    for position in positions:
        state = position.prior_input
        texts.update((state.instruction, state.observation), state.commands)
    return set(_WORD.findall("\n".join(texts).lower()))


def _play_rounds(
    game: Collector, settings: PlaySettings, trial: Trial, seeds: Sequence[int], prior: RootPrior
) -> None:
    """Add the model's episodes to ``trial``, a few at a time, until its leads decide it."""
    usual = statistics.median(_count_visits(episode.positions) for episode in trial.by_teacher)
    actor = _TrialActor(settings, prior, usual + _SPARE_VISITS)
    for first in range(0, len(seeds), _ROUND):
        trial.by_model.extend(game.play_tasks(actor, seeds[first : first + _ROUND]))
        if trial.is_model_behind or is_clear_lead(trial.leads, _CERTAIN_Z):
            break


def _count_visits(positions: Iterable[Position]) -> int:
    return max(
        Counter(position.prior_input.observation for position in positions).values(), default=0
    )
