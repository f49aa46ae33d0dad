"""The only phase of PriorZero with the model of text: a search whose prior must earn its weight.

In every fifth step the search also plays validation tasks, once with each of `prior_weights`. The
lowest weight, usually 0, plays and explores unless another clearly leads it in the latest of these
pairs of episodes. So a prior that does not help steers nothing, and is not even asked in training
episodes. ``acting/course.py`` shares out random play, and ends the run.
"""

import math
from collections.abc import Sequence
from pathlib import Path

from pz_agents.acting.collector import Collector, Played, mean
from pz_agents.acting.comparison import Comparison, win_rate
from pz_agents.acting.course import SearchCourse, list_validation_seeds
from pz_agents.acting.phases import Phase
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.models.size import SMALL_MODEL, count_parameters
from pz_agents.planner.guided.prior import PlannerPrior
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import ChosenWeight
from pz_agents.planner.learner import PlannerLearner
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.stopping import TASKS
from pz_agents.types import Stop
from pz_agents.worldmodel.texts import Texts

_PERIOD = 5
"""Steps from one validation to the next. MCTS takes nearly as long for a few tasks as for all."""

_VALIDATION_SHARE = 0.25
"""A weight's validation episodes for each training episode, at most."""

_LEAD_Z = 2.0
"""The test is repeated so often that it must be stricter than that of the warm start."""

_MIN_LEAD = 0.05
"""Of the mean return, which is near 1. A prior that only saves a look or two does not help."""

_KNOWN_SHARE = 0.9
"""Once the search wins so many training tasks alone, they cannot show what pretraining is worth
in tasks with new words. A pretrained model then gets the ties, as in ``distill/trial.py``."""

_FILE = "validated_search.json"


def choose_weight(
    comparison: Comparison[float], scales: RewardScales | None = None, *, gets_ties: bool
) -> float:
    """Return the weight that plays: the lowest, unless another clearly leads it.

    With ``gets_ties``, the prior needs no lead, and only must not trail.
    """
    lowest = min(comparison.players)
    leader = comparison.leader(ties_to=lowest, z=_LEAD_Z, min_lead=_MIN_LEAD, scales=scales)
    if leader != lowest or not gets_ties:
        return leader
    return max(
        weight
        for weight in comparison.players
        if mean(comparison.find_leads(weight, over=lowest, scales=scales)) >= 0
    )


class ValidatedSearch(Phase):
    """Lets the ``planner`` search with the ``prior``; ``resumed`` is a checkpoint to go on from."""

    trainer_updates = True

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        planner: PlannerLearner,
        prior: PlannerPrior,
        resumed: Path | None,
    ) -> None:
        assert isinstance(prior.weights, ChosenWeight)
        self._settings, self._planner, self._prior = settings, planner, prior
        self._weight, self._course = prior.weights, SearchCourse(len(settings.games))
        self._is_pretrained = count_parameters(settings.prior_settings.model) >= SMALL_MODEL
        self._comparison = Comparison(sorted(settings.prior_weights))
        self._weights = self._comparison.players
        self._played: dict[float, list[list[Played]]] = {}
        if resumed and (resumed / _FILE).is_file():
            state = read_json(resumed / _FILE)
            self._course.load_state(state)
            for weight, pair in zip(self._weights, state["validations"], strict=True):
                self._comparison.load_pair(pair, self._weights[0], weight)

    @property
    def extra_episodes(self) -> list[Played]:
        """The validation episodes."""
        return [one for games in self._played.values() for played in games for one in played]

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Play the validation tasks if that is due, and let the games' own actors explore."""
        self._played = {}
        if (step - 1) % _PERIOD == 0:
            count = min(math.ceil(_VALIDATION_SHARE * _PERIOD * self._episodes_per_step), TASKS)
            seeds = list_validation_seeds(self._settings.seed, step // _PERIOD, count)
            for weight in self._weights:
                self._played[weight] = [self._validate(game, seeds, weight) for game in games]
        self._course.share_out([game.actor for game in games])
        return [game.collect(step) for game in games]

    @property
    def _episodes_per_step(self) -> float:
        settings = self._settings
        return settings.turns_per_step / settings.max_turns or settings.episodes_per_step

    def _validate(self, game: Collector, seeds: Sequence[int], weight: float) -> list[Played]:
        actor = self._prior.build_actor(self._planner.policy, Texts(), explore=False, weight=weight)
        return game.play_tasks(actor, seeds)

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """After a validation, choose the prior's weight and decide whether the run goes on."""
        course, comparison, lowest = self._course, self._comparison, self._weights[0]
        episodes, _ = course.record(collected)
        course.stop = None
        if not self._played:
            return {}
        for weight, by_game in self._played.items():
            for number, played in enumerate(by_game):
                comparison.add(weight, number, played)
        gets_ties = self._is_pretrained and win_rate(comparison[lowest]) >= _KNOWN_SHARE
        chosen = choose_weight(comparison, course.scales, gets_ties=gets_ties)
        self._weight.chosen, playing = chosen, comparison[chosen]
        leads = comparison.find_leads(self._weights[-1], over=lowest, scales=course.scales)
        metrics = {"train/prior_weight": chosen, "validation/prior_lead": mean(leads)}
        whole = [one for played in self._played[chosen] for one in played if one.error is None]
        for first in range(min(_PERIOD, len(whole))):  # the spans of a trend count steps
            course.add_validation([episode.won for episode in whole[first::_PERIOD]])
        if whole and all(episode.success is not None for episode in whole):
            metrics["validation/success"] = win_rate(playing)
        if episodes:
            is_memorized = self._planner.is_memorized()
            course.stop = course.find_stop(episodes, playing, is_memorized=is_memorized)
        return metrics

    def find_stop(self) -> Stop | None:
        """Return why the search need not go on. A model that is fine-tuned gets all steps."""
        may_stop = self._settings.stop_early and not self._settings.trains_language
        return self._course.stop if may_stop else None

    def save(self, folder: Path) -> None:
        """Write the phase into a checkpoint."""
        lowest = self._weights[0]
        validations = [self._comparison.pair_state(lowest, weight) for weight in self._weights]
        write_json(folder / _FILE, self._course.state() | {"validations": validations})
