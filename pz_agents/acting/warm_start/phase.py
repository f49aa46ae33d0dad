"""The state and the rules of the two phases of a run with a warm start (``acting/phases.py``).

1. The warm start plays every episode, and learns.
2. It is frozen, and guides the search. Some of each step's episodes go to ``validation.py``.

A step has the same number of episodes in both, so every budget counts them all. A phase ends early
once its returns have stopped rising. Only training tasks decide anything. Both phases leave
episodes to random play until they win more often (``first_win.py``).
"""

import contextlib
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import fmean

from pz_agents.acting.actor import BaseActor, Choice
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.returns import BestReturns
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.warm_start.actor import SamplingActor, WarmActor
from pz_agents.acting.warm_start.first_win import FirstWin, is_random
from pz_agents.acting.warm_start.instruction import find_boilerplate
from pz_agents.acting.warm_start.learner import WarmLearner
from pz_agents.acting.warm_start.policy import STATE_FILE, WarmPolicy
from pz_agents.acting.warm_start.settings import WarmStartSettings
from pz_agents.acting.warm_start.trend import MAX_SPAN, Trend
from pz_agents.acting.warm_start.validation import (
    TASKS,
    WIN_BONUS,
    Validation,
    is_clear_lead,
    win_rate,
)
from pz_agents.migrate import upgrade_warm_start_phase
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.progress import Stage, announce
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import make_env
from pz_envs.seeding import derive_seed, generator

# The spans of ``Trend``.
_FRUITLESS_SPAN = 3
_WARM_SPAN = 12
_SEARCH_SPAN = 15
_MIN_SEARCH_SPAN = 3
_SPAN_CHARACTERS = 800_000
"""Where the warm start wins most tasks, a span ends after so much text: long texts are slow."""

_SPAN_PER_DEFEATS, _LONG_SPAN_CHARACTERS = 100, 3_000_000
"""A second span grows with the share of defeats, up to so much text. In small games with a final
command, the networks left a plateau after up to 40 steps."""

_SLOW_SEARCH_STEPS = 2
"""A search of the shortest span gets so many steps to lead. In ALFWorld more have added nothing."""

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
    has_search_ended: bool = False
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
        self._begin_phase()
        self._best_returns = [BestReturns() for _ in settings.games]
        self._scales, self._validation = RewardScales(), Validation()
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

    def _begin_phase(self) -> None:
        self._trend, self._validation_trend = Trend(), Trend()
        self._first_wins = [FirstWin() for _ in self._settings.games]

    @property
    def is_learning(self) -> bool:
        """Whether the next step belongs to the first phase."""
        return self._progress.is_learning

    @property
    def has_search_ended(self) -> bool:
        """Whether the second phase has nothing more to gain."""
        return self._progress.has_search_ended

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
        if tasks := len(self._validation.search):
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
        self._share_out(actors)
        return [game.collect(step, actor) for game, actor in zip(games, actors, strict=True)]

    def collect_with_search(
        self, games: Sequence[Collector], step: int, build_search: Callable[[Collector], BaseActor]
    ) -> list[list[Played]]:
        """Play a step of the second phase, and return each game's training episodes.

        ``build_search`` builds the actor that searches in a game without exploring.
        """
        self._share_out([game.actor for game in games])
        self._by_prior, self._by_search, collected = [], [], []
        seeds = self._list_validation_seeds(step)
        for number, game in enumerate(games):
            new = self._validation.list_new(number, seeds)
            self._by_prior.append(game.play_tasks(self.build_actor(), new))
            self._by_search.append(game.play_tasks(build_search(game), seeds))
            collected.append(game.collect(step, spent=self._by_prior[-1] + self._by_search[-1]))
        return collected

    def _share_out(self, actors: Sequence[BaseActor]) -> None:
        """Tell each game's actor how often to play at random."""
        is_rising = self._trend.is_rising(_FRUITLESS_SPAN)
        for actor, first_win in zip(actors, self._first_wins, strict=True):
            actor.random_share = first_win.choose_share(is_rising=is_rising)

    def _list_validation_seeds(self, step: int) -> list[int]:
        settings = self._settings
        episodes = settings.episodes_per_step
        if settings.turns_per_step:
            episodes = settings.turns_per_step // settings.max_turns
        # Both players may need these tasks, and one episode must be left for training.
        count = min(round(episodes * self._options.validation_share), (episodes - 1) // 2, TASKS)
        count = max(count, 0)
        numbers = range(step * count, (step + 1) * count)
        return [derive_seed(settings.seed, "validate", n % TASKS) % 2**31 for n in numbers]

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Train the warm start on each game's episodes, and end its phase if that is due."""
        episodes, rewards = self._record(collected)
        metrics = {"warm_start/learning": 1.0}
        self.policy.plays_alone = self.policy.is_prior = True
        if episodes:
            turns = [[choice.root for choice in episode.choices] for episode in episodes]
            rng = generator(self._settings.seed, "warm start", step)
            metrics |= self._learner.learn(turns, rewards, step, rng)
            penalized = [episode[0].penalizes for episode in turns]
            self.policy.loop_trial.observe(zip(penalized, map(sum, rewards), strict=True))
        for played, best in zip(collected, self._best_returns, strict=True):
            for episode in played:
                if episode.won and is_random(episode) and best.wins_pay:
                    self._learner.imitate([choice.root for choice in episode.choices])
        if step >= self._options.steps:
            self._hand_over(
                step, "has taken its `warm_start.steps` (--from trains it on)", was_cut=True
            )
        elif self._options.stop_early and self._trend.is_solved:
            self._hand_over(step, "wins nearly every episode")
        elif self._options.stop_early and self._is_stuck():
            self._hand_over(step, "has stopped gaining")
        return metrics | {"warm_start/loop_penalty": float(self.policy.loop_trial.penalizes)}

    def _is_stuck(self) -> bool:
        if all(game.has_found_nothing and game.is_settled for game in self._first_wins):
            return not self._trend.is_rising(_FRUITLESS_SPAN)
        return self._trend.has_plateau(_WARM_SPAN)

    def _hand_over(self, step: int, reason: str, *, was_cut: bool = False) -> None:
        self.policy.is_prior = not all(game.has_found_nothing for game in self._first_wins)
        role = ", and is now the prior"
        if not self.policy.is_prior:
            role = ". It has no lead over random play, so the run goes on without a prior"
        announce(f"step {step}: the warm start {reason}{role}")
        self._progress = _Progress(is_learning=False, was_cut=was_cut)
        self._begin_phase()

    def judge_search(
        self, collected: Sequence[Sequence[Played]], *, is_memorized: bool = False
    ) -> dict[str, float]:
        """Decide after a step of the search whether it plays, and whether it still gains.

        ``is_memorized``: its wins may rest on a record of the training tasks, not on its networks.
        """
        validation = self._validation
        episodes, _ = self._record(collected)
        for number in range(len(collected)):
            validation.add(number, self._by_prior[number], self._by_search[number])
        leads = validation.find_leads(self._scales)
        self.policy.plays_alone = bool(leads) and not is_clear_lead(leads)
        if not self.policy.is_prior:  # then a tie goes to the search
            self.policy.plays_alone = is_clear_lead([-lead for lead in leads])
        metrics = {"warm_start/plays_alone": float(self.policy.plays_alone)}
        by_search = [one for played in self._by_search for one in played if one.error is None]
        if leads and by_search:
            wins = [episode.won for episode in by_search]
            self._validation_trend.add(list(map(float, wins)), wins)
            self._progress.searches = any(
                _is_searched(choice) for one in by_search for choice in one.choices
            )
            metrics["validation/searches"] = float(self._progress.searches)
            metrics["validation/search_lead"] = fmean(leads)
            if all(episode.success is not None for episode in by_search):
                metrics["validation/search_success"] = win_rate(validation.search)
                metrics["validation/warm_start_success"] = win_rate(validation.prior)
        if episodes:
            self._progress.has_search_ended = self._is_search_done(episodes, is_memorized)
        return metrics

    def _is_search_done(self, episodes: Sequence[Played], is_memorized: bool) -> bool:
        validation, trend, is_alone = self._validation, self._trend, self.policy.plays_alone
        playing = validation.prior if is_alone else validation.search
        wins_all = len(playing) >= TASKS and win_rate(playing) == 1
        if wins_all and (is_alone or not is_memorized):
            rewards = {outcome.reward for outcome in playing.values()}
            are_wins_equal = len(rewards) <= len(self._settings.games)
            return are_wins_equal or trend.has_plateau(_MIN_SEARCH_SPAN)

        states = (position.moment for episode in episodes for position in episode.positions)
        characters = sum(len(s.observation) + sum(map(len, s.commands)) for s in states)
        span = _SEARCH_SPAN
        if wins_all or win_rate(validation.prior) >= 0.5:
            span = min(max(_SPAN_CHARACTERS // characters, _MIN_SEARCH_SPAN), span)
        if is_alone and span == _MIN_SEARCH_SPAN:
            return len(trend.returns) >= _SLOW_SEARCH_STEPS
        spans = {span}
        if not is_alone or win_rate(playing) < 0.5:
            patience = min(round(_SPAN_PER_DEFEATS * (1 - win_rate(playing))), MAX_SPAN)
            spans.add(max(min(patience, _LONG_SPAN_CHARACTERS // characters), span))
        # Exploration can hide a gain from the returns of training, so validation counts too.
        trends = [trend, self._validation_trend] if playing else [trend]
        return not any(one.is_rising(steps) for one in trends for steps in spans)

    def _record(
        self, collected: Sequence[Sequence[Played]]
    ) -> tuple[list[Played], list[list[float]]]:
        """Add a step to the phase; return the player's own episodes and normalized rewards."""
        bonuses = []
        for number, played in enumerate(collected):
            whole, best = [one for one in played if one.error is None], self._best_returns[number]
            for episode in whole:
                best.add(episode.rewards, won=episode.won)
            bonuses += [WIN_BONUS * bool(episode.success and best.wins_pay) for episode in whole]
            if best.wins_pay:
                self._first_wins[number].observe(whole)
            else:
                self._first_wins[number] = FirstWin()
        episodes, rewards = [], []
        for episode, bonus in zip(self._scales.normalize_episodes(collected), bonuses, strict=True):
            if not is_random(episode):
                episodes.append(episode)
                rewards.append([*episode.rewards[:-1], episode.rewards[-1] + bonus])
        if episodes:
            self._trend.add(list(map(sum, rewards)), [bool(one.success) for one in episodes])
        return episodes, rewards

    def save(self, folder: Path) -> None:
        """Write the warm start and the phase into a checkpoint."""
        self.policy.save(folder / "policy")
        state = {
            "progress": asdict(self._progress) | asdict(self._trend),
            "validation_trend": asdict(self._validation_trend),
            "first_wins": list(map(asdict, self._first_wins)),
            "best_returns": list(map(asdict, self._best_returns)),
            "scales": self._scales.largest,
            "validation": asdict(self._validation),
        }
        write_json(folder / _PHASE_FILE, state)
        if self.is_learning:
            self._learner.save(folder / _LEARNER_FILE)

    def _load(self, folder: Path) -> None:
        state = upgrade_warm_start_phase(read_json(folder / _PHASE_FILE), len(self._settings.games))
        progress = state["progress"]
        self._trend = Trend(returns=progress.pop("returns"), wins=progress.pop("wins"))
        self._progress = _Progress(**progress)
        self._validation_trend = Trend(**state["validation_trend"])
        self._first_wins = [FirstWin(**game) for game in state["first_wins"]]
        self._best_returns = [BestReturns(**game) for game in state["best_returns"]]
        self._scales = RewardScales(state["scales"])
        self._validation = Validation.of(state["validation"])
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
