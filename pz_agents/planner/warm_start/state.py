"""The state and the rules of the two phases of a run with a warm start (``phases.py``).

1. The warm start plays every episode, and learns.
2. It is frozen, and guides the search. Both also play a few validation tasks, without exploring.
   The warm start plays each once, and the search plays them in a cycle.

A step has the same number of episodes in both, so every budget counts them all. A phase ends early
once its returns have stopped rising. Only training tasks decide anything. Both phases leave
episodes to random play until they win more often (``acting/first_win.py``).
"""

import contextlib
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import fmean

from pz_agents.acting.actor import BaseActor, Choice
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.comparison import Comparison, win_rate
from pz_agents.acting.course import FRUITLESS_SPAN, SearchCourse, list_validation_seeds
from pz_agents.acting.first_win import is_random
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.warm_start_settings import WarmStartSettings
from pz_agents.migrate import upgrade_warm_start_phase
from pz_agents.planner.warm_start.actor import SamplingActor, WarmActor
from pz_agents.planner.warm_start.instruction import find_boilerplate
from pz_agents.planner.warm_start.learner import WarmLearner
from pz_agents.planner.warm_start.policy import STATE_FILE, WarmPolicy
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.progress import Stage, announce
from pz_agents.training.stopping import TASKS
from pz_agents.types import Stop
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import make_env
from pz_envs.seeding import derive_seed, generator

_WARM_SPAN = 12
"""The span of ``Trend`` in the first phase."""

_WARM_START, _SEARCH = "warm start", "search"

_SAMPLED_INSTRUCTIONS = 16
_PHASE_FILE, _LEARNER_FILE = "warm_start_phase.json", "warm_start_learner.safetensors"

_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Progress:
    """The current phase.

    was_cut: `warm_start.steps` has ended the first one.
    searches: the other player of the last validation has searched.
    """

    is_learning: bool
    was_cut: bool = False
    searches: bool = True


class WarmStart:
    """Collects a run's episodes in both phases, and trains the warm start in the first.

    Args:
        resumed: the checkpoint to go on from.
        start: the policy of `start_from`.
    """

    def __init__(
        self,
        settings: PlaySettings,
        options: WarmStartSettings,
        resumed: Path | None,
        start: Path | None,
    ) -> None:
        self._settings, self._options = settings, options
        self.policy = WarmPolicy.load(resumed / "policy") if resumed else self._begin(start)
        self._learner = WarmLearner(self.policy, options, settings.max_turns)
        self._progress = _Progress(is_learning=options.steps > 0)
        self._course = SearchCourse(len(settings.games))
        self._comparison = Comparison((_WARM_START, _SEARCH))
        self._by_prior: list[list[Played]] = []
        self._by_search: list[list[Played]] = []
        if resumed:
            self._load(resumed)

    def _begin(self, start: Path | None) -> WarmPolicy:
        policy = WarmPolicy()
        if start and (start / STATE_FILE).is_file():
            policy = WarmPolicy.load(start)
        for env in self._settings.games:
            boilerplate = find_boilerplate(_sample_instructions(env, self._settings))
            if boilerplate not in policy.boilerplates:
                policy.boilerplates.append(boilerplate)
        return policy

    @property
    def is_learning(self) -> bool:
        """Whether the next step belongs to the first phase."""
        return self._progress.is_learning

    @property
    def stop(self) -> Stop | None:
        """Why the second phase need not go on; None while it should."""
        return self._course.stop

    @property
    def needs_more_steps(self) -> bool:
        """Whether its limit has frozen a warm start that plays, or before a plateau could show."""
        is_short = self._options.steps < 2 * _WARM_SPAN
        return self._progress.was_cut and (self.policy.plays_alone or is_short)

    @property
    def validated(self) -> list[Played]:
        """The validation episodes of the last collection."""
        return [episode for played in (*self._by_prior, *self._by_search) for episode in played]

    def next_stage(self) -> Stage | None:
        """Return the first phase, if the run goes on after it."""
        if self._options.steps < self._settings.steps:
            return Stage("warm start", self._options.steps, then="the slower search")
        return None

    def list_caveats(self) -> list[str]:
        """Return why the warm start plays alone, for the verdict; nothing if the search plays."""
        if not self.policy.plays_alone:
            return []
        if tasks := len(self._comparison[_SEARCH]):
            other = "search" if self._progress.searches else "critic"
            return [
                f"The warm start plays alone: the {other} had no lead in {tasks} training tasks."
            ]
        return ["The warm start plays alone: the run ended before the search began."]

    def build_actor(self) -> WarmActor:
        """Build the actor that plays by the warm start alone."""
        return WarmActor(self.policy, Texts(), self._settings, self._settings.slots)

    def choose_player(self, search: BaseActor) -> BaseActor:
        """Return the actor of held-out episodes: ``search``, unless the warm start plays alone."""
        return self.build_actor() if self.policy.plays_alone else search

    def collect_alone(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Play a step of the first phase, and return each game's episodes."""
        settings = self._settings
        actors = [SamplingActor(self.policy, Texts(), settings, settings.slots) for _ in games]
        self._course.share_out(actors)
        return [game.collect(step, actor) for game, actor in zip(games, actors, strict=True)]

    def collect_with_search(
        self, games: Sequence[Collector], step: int, build_search: Callable[[Collector], BaseActor]
    ) -> list[list[Played]]:
        """Play a step of the second phase, and return each game's training episodes.

        ``build_search`` builds the actor that searches in a game without exploring.
        """
        self._course.share_out([game.actor for game in games])
        self._by_prior, self._by_search, collected = [], [], []
        seeds = list_validation_seeds(self._settings.seed, step, self._count_validation_tasks())
        for number, game in enumerate(games):
            new = self._comparison.list_unplayed(_WARM_START, number, seeds)
            self._by_prior.append(game.play_tasks(self.build_actor(), new))
            self._by_search.append(game.play_tasks(build_search(game), seeds))
            collected.append(game.collect(step, spent=self._by_prior[-1] + self._by_search[-1]))
        return collected

    def _count_validation_tasks(self) -> int:
        settings = self._settings
        episodes = settings.episodes_per_step
        if settings.turns_per_step:
            episodes = settings.turns_per_step // settings.max_turns
        # Both players may need these tasks, and one episode must be left for training.
        count = min(round(episodes * self._options.validation_share), (episodes - 1) // 2, TASKS)
        return max(count, 0)

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Train the warm start on each game's episodes, and end its phase if that is due."""
        episodes, rewards = self._course.record(collected)
        metrics = {"warm_start/learning": 1.0}
        self.policy.plays_alone = self.policy.is_prior = True
        if episodes:
            turns = [[choice.root for choice in episode.choices] for episode in episodes]
            rng = generator(self._settings.seed, "warm start", step)
            metrics |= self._learner.learn(turns, rewards, step, rng)
            penalized = [episode[0].penalizes for episode in turns]
            self.policy.loop_trial.observe(zip(penalized, map(sum, rewards), strict=True))
        for played, best in zip(collected, self._course.best_returns, strict=True):
            for episode in played:
                if episode.won and is_random(episode) and best.wins_pay:
                    self._learner.imitate([choice.root for choice in episode.choices])
        if step >= self._options.steps:
            self._hand_over(
                step, "has taken its `warm_start.steps` (--from trains it on)", was_cut=True
            )
        elif self._options.stop_early and self._course.training.is_solved:
            self._hand_over(step, "wins nearly every episode")
        elif self._options.stop_early and self._is_stuck():
            self._hand_over(step, "has stopped gaining")
        return metrics | {"warm_start/loop_penalty": float(self.policy.loop_trial.penalizes)}

    def _is_stuck(self) -> bool:
        course = self._course
        if all(game.has_found_nothing and game.is_settled for game in course.first_wins):
            return not course.training.is_rising(FRUITLESS_SPAN)
        return course.training.has_plateau(_WARM_SPAN)

    def _hand_over(self, step: int, reason: str, *, was_cut: bool = False) -> None:
        self.policy.is_prior = not all(game.has_found_nothing for game in self._course.first_wins)
        role = ", and is now the prior"
        if not self.policy.is_prior:
            role = ". It has no lead over random play, so the run goes on without a prior"
        announce(f"step {step}: the warm start {reason}{role}")
        self._progress = _Progress(is_learning=False, was_cut=was_cut)
        self._course.begin_phase()

    def judge_search(
        self, collected: Sequence[Sequence[Played]], *, is_memorized: bool = False
    ) -> dict[str, float]:
        """Decide after a step of the search whether it plays, and whether it still gains.

        ``is_memorized``: its wins may rest on a record of the training tasks, not on its networks.
        """
        comparison, scales = self._comparison, self._course.scales
        episodes, _ = self._course.record(collected)
        for number in range(len(collected)):
            comparison.add(_WARM_START, number, self._by_prior[number])
            comparison.add(_SEARCH, number, self._by_search[number])
        leads = comparison.find_leads(_SEARCH, over=_WARM_START, scales=scales)
        # The warm start is cheaper, so it gets the ties, unless it is no better than random play.
        ties_to = _WARM_START if leads and self.policy.is_prior else _SEARCH
        player = comparison.leader(ties_to=ties_to, scales=scales)
        self.policy.plays_alone = player == _WARM_START
        wins = {name: win_rate(comparison[name]) for name in comparison.players}
        metrics = {"warm_start/plays_alone": float(self.policy.plays_alone)}
        by_search = [one for played in self._by_search for one in played if one.error is None]
        if leads and by_search:
            self._course.add_validation([episode.won for episode in by_search])
            self._progress.searches = any(
                _is_searched(choice) for one in by_search for choice in one.choices
            )
            metrics["validation/searches"] = float(self._progress.searches)
            metrics["validation/search_lead"] = fmean(leads)
            if all(episode.success is not None for episode in by_search):
                metrics["validation/search_success"] = wins[_SEARCH]
                metrics["validation/warm_start_success"] = wins[_WARM_START]
        if episodes:
            self._course.stop = self._course.find_stop(
                episodes,
                comparison[player],
                is_memorized=is_memorized,
                warm_start_wins=wins[_WARM_START],
                plays_alone=self.policy.plays_alone,
            )
        return metrics

    def save(self, folder: Path) -> None:
        """Write the warm start and the phase into a checkpoint."""
        self.policy.save(folder / "policy")
        compared = self._comparison.pair_state(_WARM_START, _SEARCH)
        state = {"progress": asdict(self._progress), "validation": compared}
        write_json(folder / _PHASE_FILE, state | self._course.state())
        if self.is_learning:
            self._learner.save(folder / _LEARNER_FILE)

    def _load(self, folder: Path) -> None:
        state = upgrade_warm_start_phase(read_json(folder / _PHASE_FILE), len(self._settings.games))
        self._progress = _Progress(**state["progress"])
        self._course.load_state(state)
        self._comparison.load_pair(state["validation"], _WARM_START, _SEARCH)
        if self.is_learning:
            self._learner.load(folder / _LEARNER_FILE)


def _is_searched(choice: Choice) -> bool:
    """Return whether the kept graph or a search in either world model has made a choice."""
    return bool(choice.statistics.get("searched", choice.notes.get("imagined_steps")))


def _sample_instructions(env_id: str, settings: PlaySettings) -> Iterator[str]:
    """Yield the instructions of a few training tasks."""
    with contextlib.closing(make_env(env_id, purpose="train", **settings.env_kwargs)) as env:
        for number in range(_SAMPLED_INSTRUCTIONS):
            try:
                _, info = env.reset(seed=derive_seed("instructions", number) % 2**31)
            except Exception as error:  # the collector reports and counts a game's faults
                _logger.info("%s gave no instruction: %s", env_id, error)
            else:
                yield info["instruction"]
