"""The bases of the trainers that choose from lists of commands.

They hold what all of them share: the games, the counters and the list of phases.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Protocol

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import (
    COUNTERS,
    Collector,
    Played,
    collection_metrics,
    count_episodes,
    mean,
)
from pz_agents.acting.evaluation import evaluate
from pz_agents.acting.phases import Phase, Search
from pz_agents.acting.settings import PlaySettings
from pz_agents.policy_records.play import record_of_settings, write_play_record
from pz_agents.rollout.episode import KeptSlots
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.progress import Stage
from pz_agents.training.trainer import Trainer
from pz_agents.training.user_functions import load_function
from pz_agents.types import Stop, Trajectory
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import find
from pz_envs.errors import ConfigError


class WarmPlayer(Protocol):
    """What a verdict asks of a warm start; see ``planner/warm_start/state.py``."""

    @property
    def needs_more_steps(self) -> bool:
        """Whether its limit of steps has frozen a warm start that should learn on."""

    def build_actor(self) -> BaseActor:
        """Build the actor that plays by the warm start alone."""


class CollectingTrainer(Trainer):
    """Plays and counts the episodes of a run's games. A subclass makes ``games``, and learns.

    Attributes:
        phases: of the run, in their order.
        played: the last collection of each game.
        warm_start: the linear policy that the first phase trains, where the run has one.
    """

    settings: PlaySettings
    warm_start: WarmPlayer | None = None

    def __init__(self) -> None:
        self.games: list[Collector] = []
        self.phases: list[Phase] = [Search()]
        self.played: list[tuple[Collector, list[Played]]] = []
        self.counters = dict.fromkeys(COUNTERS, 0)
        self._is_unchanged = False

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where a game or the function `eval_metrics` does not exist, or a run is refused."""
        if settings.eval_metrics:
            load_function(settings.eval_metrics)
        for env in settings.games:
            find(env)
        if refusal := settings.explain_refusal():
            raise ConfigError(refusal)

    def list_evaluations(self, settings: Any) -> list[Evaluation]:
        """Return each game's evaluation."""
        return [game.evaluation for game in self.games]

    def held_out_slots(self, env: str) -> KeptSlots | None:
        """Return the open environments of evaluations in ``env``."""
        return next((game.held_out for game in self.games if game.env == env), None)

    @property
    def phase(self) -> Phase:
        """The phase of the next step: the last one that has begun."""
        return next(phase for phase in reversed(self.phases) if phase.has_begun)

    def next_stage(self) -> Stage | None:
        """Return how the console names the phase of the next step."""
        return self.phase.next_stage()

    def collect(self, step: int) -> None:
        """Let the step's phase play its episodes.

        An interruption changes only the order of new texts, which is not saved.
        """
        for game in self.games:
            game.collected_tasks.clear()
        self.played = list(zip(self.games, self.phase.collect(self.games, step), strict=True))

    def is_warm_start_cut(self) -> bool:
        """Return whether its limit has frozen a warm start that should learn on."""
        return self.warm_start is not None and self.warm_start.needs_more_steps

    def find_stop(self) -> Stop | None:
        """End a run that has played its `max_env_steps`, or whose phase need not go on."""
        if self.counters["env_steps"] >= getattr(self.settings, "max_env_steps", 0) > 0:
            return Stop("max_env_steps", "it has played `max_env_steps`")
        return self.phase.find_stop()

    def play_warm_start(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes by the warm start alone."""
        if self.warm_start is None:
            return []
        build = self.warm_start.build_actor
        return [episode for game in self.games for episode in game.play_held_out(build(), numbers)]

    def list_caveats(self) -> list[str]:
        """Say so if another player plays in place of the search."""
        return self.phase.list_caveats()

    def learned_tasks(self) -> Iterable[str]:
        """Return the keys of the tasks of the last collection."""
        return {key for game in self.games for key in game.collected_tasks}

    def evaluated_tasks(self) -> Iterable[str]:
        """Return the keys of the tasks of the last evaluation."""
        return {key for game in self.games for key in game.evaluated_tasks}

    def undo_step(self) -> bool:
        """Return whether the step failed before it changed anything."""
        return self._is_unchanged

    def _record_turn_limit(self, settings: PlaySettings, policy: Path) -> None:
        """Store with a policy the turn limit that it needs, if that has grown."""
        turns = max(game.actor.turn_limit for game in self.games)
        if turns > settings.max_turns:
            write_play_record(
                policy, record_of_settings(settings.resolved() | {"max_turns": turns})
            )

    @property
    def _played(self) -> list[Played]:
        """The last collection's episodes of all games, failed ones too."""
        return [episode for _, played in self.played for episode in played]

    @property
    def _played_by_game(self) -> list[list[Played]]:
        """The last collection's episodes of each game, failed ones too."""
        return [played for _, played in self.played]

    def _count_collection(self, step: int) -> tuple[list[Played], dict[str, float]]:
        """Add the last collection to the counters; return its whole episodes, and its metrics."""
        self._is_unchanged = True
        is_last = step == self.settings.steps
        count_episodes(
            self.counters, self._played + self.phase.extra_episodes, step, is_last=is_last
        )
        whole = [episode for episode in self._played if episode.error is None]
        self._is_unchanged = False
        metrics = collection_metrics(self._played)
        for game, played in self.played if len(self.games) > 1 else ():
            rewards = [episode.reward for episode in played if episode.error is None]
            metrics[f"collector_iter/{game.name}/reward_mean"] = mean(rewards)
        return whole, metrics


class ActingTrainer(CollectingTrainer):
    """Also evaluates, and saves the texts; a subclass has the actors and learns."""

    def __init__(
        self, settings: PlaySettings, folder: Path, resumed: Path | None, texts: Texts
    ) -> None:
        super().__init__()
        self.settings, self.texts = settings, texts
        if resumed:
            state = read_json(resumed / "run.json")
            self.counters |= state["counters"]
            for text in state["texts"]:
                texts.intern(text)
        self.games = [
            Collector(env, number, settings, self._actor, ())
            for number, env in enumerate(settings.games)
        ]
        self._whole_texts = len(texts)  # an interrupted step must not change their numbers

    def learn(self, step: int) -> dict[str, float]:
        """Learn from the step's whole episodes, and return the counters and the metrics."""
        whole, metrics = self._count_collection(step)
        metrics |= self._learn_from(whole, step)
        self._whole_texts = len(self.texts)
        return {**self.counters, **metrics}

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Play the held-out episodes."""
        eval_metrics = self.settings.eval_metrics
        result = evaluate(
            self.games, lambda *_: self._actor(explore=False), eval_metrics=eval_metrics
        )
        self._whole_texts = len(self.texts)
        return result

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes; the run's texts stay as they are."""
        texts, self.texts = self.texts, self.texts.blank()
        try:
            return [
                episode
                for game in self.games
                for episode in game.play_held_out(self._actor(explore=False), numbers)
            ]
        finally:
            self.texts = texts

    def save(self, folder: Path) -> None:
        """Write the counters, the texts and the policy's settings."""
        texts = self.texts.strings()[: self._whole_texts]
        write_json(folder / "run.json", {"counters": self.counters, "texts": texts})
        write_json(folder / "policy/config.json", self.settings.resolved(), indent=1)
        self._record_turn_limit(self.settings, folder / "policy")

    def close(self) -> None:
        """Close the environments."""
        for game in self.games:
            game.close()

    def _actor(self, *, explore: bool, **unused: Any) -> BaseActor:
        """Return who plays the training episodes or, without ``explore``, the held-out ones."""
        raise NotImplementedError

    def _learn_from(self, episodes: list[Played], step: int) -> dict[str, float]:
        """Update the method's own models, and return their metrics."""
        raise NotImplementedError
